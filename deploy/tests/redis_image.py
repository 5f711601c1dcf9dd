"""Runs the image in place of that of Redis: python3 deploy/tests/redis_image.py BINARY"""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

from compose import DEPLOY, PROJECT, build_image, run, succeeds, until


def check_refusals(folder):
    for flags, remedy in [
        ([], "ALLOW_EMPTY_PASSWORD=yes"),
        (["-e", "REDIS_PASSWORD=p", "-e", "REDIS_TLS_ENABLED=yes"], "--tls-port"),
        (["-e", "REDIS_PASSWORD=p", "-v", f"{folder}:/data"], "chown -R 65532"),
    ]:
        words = ["docker", "run", "--rm", "--network=none", *flags, PROJECT]
        done = subprocess.run(words, capture_output=True, text=True, check=False, timeout=60)
        assert done.returncode != 0 and remedy in done.stderr, done


def check_other_users_with_mounted_files(folder: Path) -> None:
    file = folder / "mounted.conf"
    file.write_text("requirepass p\nmaxmemory 64mb\nunixsocket /tmp/s\nlogfile /missing/log\n")
    file.chmod(0o644)
    inside = ["docker", "exec", PROJECT]
    client = [*inside, "redis-cli", "-s", "/tmp/s"]
    for user, name in ("1000:1000", "redis.conf"), ("redis", "overrides.conf"):
        mount = f"--volume={file}:/opt/bitnami/redis/mounted-etc/{name}:ro"
        flags = ["--network=none", f"--user={user}", mount, "--env=ALLOW_EMPTY_PASSWORD=yes"]
        try:
            run("docker", "run", "--detach", "--name", PROJECT, *flags, PROJECT)
            until(f"user {user} saves", lambda: succeeds(*client, "-e", "-a", "p", "save"))
            assert run(*client, "ping").startswith("NOAUTH")
            run(*inside, "grep", "-q", "CERTIFICATE", "/etc/ssl/certs/ca-certificates.crt")
        finally:
            succeeds("docker", "rm", "--force", "--volumes", PROJECT)


def check_resize() -> None:
    """The memory for entries follows the container up and down."""

    def await_limit(mebibytes: int) -> None:
        words = ["docker", "exec", PROJECT, "redis-cli", "config", "get", "maxmemory"]
        expected = str(mebibytes << 20)
        until(f"entries get {mebibytes} MiB", lambda: succeeds(*words) and expected in run(*words))

    # The limits for entries in a container of 1024, 2048, 368 and again 1024 MiB.
    for memory, limits in [
        ([], [512, 1024, 184, 512]),
        (["--env=RINGHOLD_MEMORY=75%"], [768, 1536, 276, 768]),
        (["--env=RINGHOLD_MEMORY=600MiB"], [600, 600, 256, 600]),
    ]:
        flags = ["--network=none", "--memory=1g", "--env=ALLOW_EMPTY_PASSWORD=yes", *memory]
        try:
            run("docker", "run", "--detach", "--name", PROJECT, *flags, PROJECT)
            await_limit(limits[0])
            for size, limit in zip([2048, 368, 1024], limits[1:], strict=True):
                run("docker", "update", f"--memory={size}m", "--memory-swap=2048m", PROJECT)
                await_limit(limit)
        finally:
            succeeds("docker", "rm", "--force", "--volumes", PROJECT)


def check_services(compose):
    for count in "1", "2":
        assert run(*compose, "run", "--rm", "-T", "app").split() == [count] * 3
        client = [*compose, "exec", "-T", "shell", "redis-cli"]
        assert run(*client, "-h", "variables", "-p", "6380", "ping").startswith("NOAUTH")
        assert not succeeds(*client, "-h", "plain", "-p", "7389", "ping")
        run(*compose, "down")


def main(binary):
    commands = [["docker", "compose"], ["docker-compose"]]
    command = next((it for it in commands if succeeds(*it, "version")), None)
    if not command or not succeeds("docker", "info"):
        print("skip: needs a running Docker engine and Compose")
        return
    os.environ["IMAGE"] = PROJECT
    compose = [*command, "-p", PROJECT, "-f", DEPLOY / "tests/redis-compose.yaml"]
    with tempfile.TemporaryDirectory() as work:
        build_image(binary, Path(work))
        try:
            check_refusals(work)
            check_other_users_with_mounted_files(Path(work))
            check_resize()
            check_services(compose)
        except AssertionError:
            print(run(*compose, "logs", "--no-color", "--tail=40"))
            raise
        finally:
            run(*compose, "down", "--volumes", "--timeout=0")
            run("docker", "rmi", PROJECT)
    print("ok   the image replaces that of Redis")


if __name__ == "__main__":
    main(sys.argv[1])

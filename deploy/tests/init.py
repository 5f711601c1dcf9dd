#!/usr/bin/env python3
"""Deploys the files of `ringhold init` on hosts with networks and directories of their own.

    deploy/tests/init.py BINARY

It follows docs/guide/production.md: three secure nodes, a stop and a start of all, a fourth host,
and a crash of all. It needs user namespaces and iproute2.
"""

import contextlib
import json
import os
import signal
import socket
import ssl
import subprocess
import sys
import tempfile
import time
from pathlib import Path

HOSTS = [f"10.0.0.{it}" for it in (1, 2, 3, 4)]
KEYS = [f"session:{it}" for it in range(500)]


def run(*args):
    done = subprocess.run(args, capture_output=True, text=True, stdin=subprocess.DEVNULL, check=False)
    assert done.returncode == 0, (args, done.stdout, done.stderr)
    return done.stdout


def until(what, attempt):
    deadline = time.monotonic() + 120
    while True:
        try:
            return attempt()
        except (AssertionError, OSError) as error:
            assert time.monotonic() < deadline, f"{what}: {error}"
            time.sleep(0.3)


def build_network():
    run("mount", "-t", "tmpfs", "none", "/run")
    lines = ["link set lo up", "link add lan up type bridge", "address add 10.0.0.254/24 dev lan"]
    for number, host in enumerate(HOSTS):
        lines += [f"netns add {host}", f"link add v{number} up master lan type veth peer name eth0 netns {host}"]
        lines += [f"-n {host} {it}" for it in (f"address add {host}/24 dev eth0", "link set eth0 up", "link set lo up")]
    for line in lines:
        run("ip", *line.split())


class Deployment:
    def __init__(self, binary, work):
        self.binary, self.work, self.processes = binary, work, {}
        self.files = work / "ringhold-cluster"
        for name in "etc", "var", *HOSTS:
            (work / name).mkdir()

    def on(self, host, *args):
        """Returns the command that runs `ringhold` on a host, which sees only its own files."""
        script = 'mount --bind "$1" "$2/etc" && mount --bind "$2/$3" "$2/var" && shift 3 && exec "$@"'
        variables = ["env", "-i", f"RINGHOLD_CONFIG={self.work}/etc/ringhold.toml"]
        mounts = ["sh", "-c", script, "sh", self.files / host, self.work, host]
        return ["ip", "netns", "exec", host, *mounts, *variables, self.binary, *args]

    def admin(self, *args):
        return run(self.binary, *args, "--profiles-file", self.files / "profiles.toml", "--profile", "cluster")

    def start(self, hosts):
        for host in hosts:
            with (self.work / f"{host}.log").open("a") as log:
                # The hosts share one machine.
                command = self.on(host, "serve", "--memory", "64MiB", "--threads", "1")
                self.processes[host] = subprocess.Popen(command, stdout=log, stderr=log)

    def stop(self, number):
        for process in self.processes.values():
            process.send_signal(number)
        return [it.wait(120) for it in self.processes.values()]

    def await_health(self, count):
        def check():
            assert f"All {count} nodes are up and every key has 2 replicas." in self.admin("status", "--check")

        until("the cluster is healthy", check)

    def send(self, host, line, name=None):
        """Returns the first line of the reply to the application."""
        context = ssl.create_default_context(cafile=self.files / "ca.crt")
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        password = (self.files / "app.password").read_text().strip()
        with context.wrap_socket(socket.create_connection((host, 7379), 30), server_hostname=name or host) as connection:
            connection.sendall(f"AUTH app {password}\r\n{line}\r\n".encode())
            replies = connection.makefile()
            assert replies.readline().strip() == "+OK"
            return replies.readline().strip()

    def check_keys(self, host):
        assert (reply := self.send(host, f"EXISTS {' '.join(KEYS)}")) == f":{len(KEYS)}", reply


def deploy(it):
    directories = ["--config-dir", it.work / "etc", "--data-dir", it.work / "var"]
    run(it.binary, "init", *HOSTS[:3], "--for", "data", "--server-name", "cache.example", "--dir", it.files, *directories)
    it.start(HOSTS[:3])
    it.await_health(3)
    it.admin("user", "set", "app", "role=read-write", "--new-password-file", it.files / "app.password")
    assert until("the user exists", lambda: it.send(HOSTS[0], f"MSET {' v '.join(KEYS)} v")) == "+OK"
    settings = json.loads(run(*it.on(HOSTS[1], "ns", "get", "default", "--json")))
    assert (settings["eviction"], settings["isolation"]) == (False, "full"), settings
    with socket.create_connection((HOSTS[0], 7379), 30) as plain:
        plain.sendall(b"PING\r\n")
        assert b"PONG" not in plain.recv(99)
    print("ok   three secure nodes serve")

    assert it.stop(signal.SIGTERM) == [0, 0, 0]
    it.start(HOSTS[:3])
    it.await_health(3)
    it.check_keys(HOSTS[2])
    print("ok   a stop and a start of all lose nothing")

    run(it.binary, "init", "--add", HOSTS[3], "--dir", it.files)
    it.start(HOSTS[3:])
    it.await_health(4)
    run(*it.on(HOSTS[3], "node", "safe-to-stop", "--wait", "60"))
    it.check_keys(HOSTS[3])
    print("ok   a fourth host joins")

    context = ["--tls-ca-file", it.files / "ca.crt", "--endpoint", f"https://{HOSTS[0]}:7380"]
    anonymous = subprocess.run([it.binary, "get", KEYS[0], *context], capture_output=True, text=True, check=False)
    assert "Unauthorized" in anonymous.stderr, anonymous
    it.admin("user", "set", "app", "+save")
    assert it.send(HOSTS[0], "SAVE", "cache.example") == "+OK"
    it.stop(signal.SIGKILL)
    it.start(HOSTS)
    until("the backup is restored", lambda: it.check_keys(HOSTS[1]))
    print("ok   the last backup returns after a crash of all")


def main():
    if sys.argv[2:] != ["isolated"]:
        os.execvp("unshare", ["unshare", "--map-root-user", "--net", "--mount", sys.executable, *sys.argv, "isolated"])
    build_network()
    with tempfile.TemporaryDirectory() as work:
        deployment = Deployment(os.path.abspath(sys.argv[1]), Path(work))
        try:
            deploy(deployment)
        except BaseException:
            for log in Path(work).glob("*.log"):
                print(log.name, *log.read_text().splitlines()[-20:], sep="\n")
            raise
        finally:
            with contextlib.suppress(OSError):
                deployment.stop(signal.SIGKILL)


if __name__ == "__main__":
    main()

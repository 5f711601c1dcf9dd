"""Runs real clients over TLS on three nodes, through a certificate reload and a kill."""

import contextlib
import os
import secrets
import signal
import ssl
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import redis
from nodes import Node, spawn

HERE = Path(__file__).resolve().parent
EXE = Path(sys.argv[1]).resolve()
PASSWORD = secrets.token_hex(16)
CURL = "curl -sS --noproxy * --cacert ca.pem -H @authorization"
ACCESS = "--tls-ca-file ca.pem --password-file password"
# Suffixes that spread the keys of each client over the slots.
SUFFIXES = "abcdef"
cleanup = contextlib.ExitStack()


def run(line):
    """Returns the output and the error messages of a command."""
    args = [EXE if word == "ringhold" else word for word in line.split()]
    done = subprocess.run(args, capture_output=True, text=True, timeout=60, check=False)
    output = (done.stdout + done.stderr).strip()
    assert PASSWORD not in output, line
    return output if done.returncode == 0 else f"failed: {output}"


def expect(line, text):
    output = run(line)
    assert text in output, f"{line}: {output}"


def await_result(expected, call, *args):
    deadline = time.monotonic() + 60
    while True:
        try:
            result = call(*args)
        except (redis.RedisError, redis.exceptions.RedisClusterException) as error:
            result = error
        if result == expected:
            return
        assert time.monotonic() < deadline, f"{args}: expected {expected!r}, got {result!r}"
        time.sleep(0.05)


class TlsNode(Node):
    TIMEOUT_SECONDS = 60

    def __init__(self, name, *flags):
        super().__init__(cleanup, name, Path.cwd())
        common = (
            "--threads 1 --log-format json --secret-file secret --password-file password"
            " --tls-cert-file live/cert --tls-key-file live/key"
        )
        self.start(EXE, *common.split(), *flags)
        self.http, self.resp, self.cluster = map(self.port, ("http", "resp", "resp-cluster"))
        assert self.logged('"started"')
        self.url = f"https://127.0.0.1:{self.http}"

    def logged(self, text):
        self.assert_running()
        return text in self.log.read_text()

    def serves(self, name):
        served = ssl.get_server_certificate(("127.0.0.1", self.resp))
        return served == Path(f"{name}.pem").read_text()

    def is_safe_to_stop(self):
        line = f"ringhold node safe-to-stop --endpoint {self.url} {ACCESS}"
        return not run(line).startswith("failed")


def install(name):
    """Replaces the certificate as Kubernetes does, by swapping a link to its directory."""
    Path(name).mkdir()
    Path(name, "cert").symlink_to(f"../{name}.pem")
    Path(name, "key").symlink_to(f"../{name}.key")
    Path("next").symlink_to(name)
    Path("next").replace("live")


# Each of these returns a function that writes a key and one that reads it.


def redis_cli(flags):
    line = f"redis-cli --tls --cacert ca.pem {flags}"
    return lambda k, v: run(f"{line} set {k} {v}") == "OK", lambda k: run(f"{line} get {k}")


def redis_py(kind, port):
    url = f"rediss://127.0.0.1:{port}"
    client = kind.from_url(url, password=PASSWORD, ssl_ca_certs="ca.pem", decode_responses=True)
    return client.set, client.get


def curl(url):
    line = f"{CURL} -f {url}/v1/keys/"
    return lambda k, v: not run(f"{line}{k} -X PUT -d {v}"), lambda k: run(line + k)


def nghttp(url):
    def call(key, *flags, body=""):
        args = ["nghttp", "-H", f"authorization: Bearer {PASSWORD}", *flags, f"{url}/v1/keys/{key}"]
        done = subprocess.run(
            args, input=body, capture_output=True, text=True, timeout=60, check=False
        )
        return done.stdout

    def write(key, value):
        return ":status: 20" in call(key, "-v", "-H", ":method: PUT", "-d", "-", body=value)

    return write, call


def php(mode, port):
    args = ["php", HERE / "client.php", mode, str(port)]
    process = spawn(cleanup, args, text=True, stdin=subprocess.PIPE, stdout=subprocess.PIPE)

    def call(*words):
        print(*words, file=process.stdin, flush=True)
        return process.stdout.readline().strip()

    return lambda k, v: call(k, v) == "1", call


def check_command_line(node):
    for url in node.url, f"rediss://127.0.0.1:{node.resp}":
        flags = f"--endpoint {url} {ACCESS} --user default"
        run(f"ringhold set url {url} {flags}")
        assert run(f"ringhold get url {flags}") == url
        load = "--keys 20 --requests 100 --warmup 0s --connections 4 --pipeline 4 --preload"
        report = run(f"ringhold bench {flags} {load} --value-len 1-70000")
        assert not report.startswith("failed"), report
    expect(f"{CURL} -i --http2 {node.url}/livez", "HTTP/1.1 200")
    expect(f"{CURL} -i --tls-max 1.2 --http1.1 {node.url}/livez", "HTTP/1.1 200")
    expect(f"ringhold get k --endpoint {node.url}", "not signed by a trusted authority")
    expect(f"ringhold get k --endpoint 127.0.0.1:{node.http}", "this port requires TLS")
    assert run(f"ringhold node ready --endpoint 127.0.0.1:{node.http}") == "ready"
    expect(f"ringhold get k --endpoint rediss://:{PASSWORD}@127.0.0.1:{node.resp}", "not signed by")
    expect(f"redis-cli -p {node.resp} ping", "this port requires TLS")


def check_reload(first, second):
    install("expired")
    first.process.send_signal(signal.SIGHUP)
    await_result(True, first.logged, "tls: live/cert: the certificate has expired")
    assert first.serves("node")
    install("renewed")
    await_result(True, second.serves, "renewed")


def is_balanced(node):
    """Returns whether each of the three nodes is the primary of about a third of the slots."""
    client = redis.Redis("127.0.0.1", node.cluster, 0, PASSWORD, ssl=True, ssl_ca_certs="ca.pem")
    counts = {}
    for start, end, primary, *_ in client.execute_command("CLUSTER", "SLOTS"):
        counts[primary[1]] = counts.get(primary[1], 0) + end - start + 1
    return len(counts) == 3 and min(counts.values()) > 5000


def main():
    folder = Path(cleanup.enter_context(tempfile.TemporaryDirectory()), "tls")
    subprocess.run([HERE / "certificates", folder], check=True, capture_output=True)
    os.chdir(folder)
    os.environ.pop("RINGHOLD_EXE", None)
    os.environ["REDISCLI_AUTH"] = PASSWORD
    Path("password").write_text(PASSWORD)
    Path("authorization").write_text(f"authorization: Bearer {PASSWORD}")
    Path("secret").write_text(secrets.token_hex(32))
    install("node")
    victim = TlsNode("a")
    check_command_line(victim)
    node, other = (TlsNode(name, *victim.join_flags()) for name in "bc")
    await_result(True, is_balanced, node)
    clients = {
        "redis-cli": redis_cli(f"-p {node.resp}"),
        "redis-cli-cluster": redis_cli(f"-c -p {node.cluster}"),
        "redis-py": redis_py(redis.Redis, node.resp),
        "redis-py-cluster": redis_py(redis.RedisCluster, node.cluster),
        "curl": curl(node.url),
        "nghttp": nghttp(other.url),
        "php-redis": php("standalone", other.resp),
        "php-redis-cluster": php("cluster", other.cluster),
    }
    cases = [(f"{name}-{end}", *calls) for name, calls in clients.items() for end in SUFFIXES]
    for key, write, _ in cases:
        await_result(True, write, key, "before")
    check_reload(node, other)
    await_result(True, victim.is_safe_to_stop)
    victim.process.kill()
    for key, write, read in cases:
        await_result("before", read, key)
        await_result(True, write, key, "after")
        await_result("after", read, key)
    assert all(PASSWORD not in it.log.read_text() for it in (victim, node, other))
    print("passed over TLS through a reload and a kill:", ", ".join(clients))


with cleanup:
    main()

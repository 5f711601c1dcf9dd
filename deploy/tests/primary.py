#!/usr/bin/env python3
"""Follows the primary of a `single` database through a kill and a stop, with HAProxy and pod labels.

    deploy/tests/primary.py BINARY [haproxy] [labels]

HAProxy has the configuration of docs/guide/connecting.md, and `ringhold node label-pod` talks to a
stub of the Kubernetes API. It needs haproxy and openssl.
"""

import contextlib
import json
import re
import secrets
import socket
import ssl
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import unquote

from nodes import HOST, LISTENERS, Node, Process, free_port, send, spawn, wait_until

GUIDE = Path(__file__).resolve().parents[2] / "docs/guide/connecting.md"
PODS_PATH = "/api/v1/namespaces/apps/pods/"
WRITER_COUNT = 4


class SingleNode(Node):
    COMMAND = ("serve", "--threads", "1", "--single-layout", "default")

    def forwarded_count(self) -> int:
        metrics = self.request("GET", "/metrics")[1].decode()
        [count] = re.findall(r"^ringhold_forwarded_requests_total (\d+)$", metrics, re.MULTILINE)
        return int(count)

    def check_forwarding(self) -> None:
        before = self.forwarded_count()
        assert self.send("SET probe 1") == "+OK\n+OK\n"
        wait_until("the request is counted as forwarded", lambda: self.forwarded_count() > before)


def start_cluster(stack: contextlib.ExitStack, exe: Path, work: Path) -> list[SingleNode]:
    nodes: list[SingleNode] = []
    for name in "abc":
        flags = nodes[0].join_flags() if nodes else []
        nodes.append(SingleNode(stack, name, work).start(exe, *flags))

    def is_healthy() -> bool:
        expected = "All 3 nodes are up and every key has 2 replicas."
        return all(it.is_ready() and expected in it.cli("status", "--check").stdout for it in nodes)

    wait_until("the cluster is healthy", is_healthy, poll_seconds=0.2)
    return nodes


def primary_of(nodes: list[SingleNode]) -> SingleNode:
    """Returns the node that all nodes name as Sentinels, which does not depend on the probe."""

    def agreed() -> SingleNode | None:
        replies = [it.send("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster") for it in nodes]
        named = (it for it in nodes if all(f"\n{it.port('resp')}\n" in reply for reply in replies))
        return next(named, None)

    return wait_until("the nodes agree on a primary", agreed)


def start_haproxy(stack: contextlib.ExitStack, work: Path, nodes: list[SingleNode]) -> int:
    """Changes only the addresses of the guide's configuration, and returns the port for clients."""
    config = "".join(re.findall(r"```text\n(.*?)```", GUIDE.read_text(), re.DOTALL))
    for number, node in enumerate(nodes, 1):
        address = f"{node.address('resp')} port {node.port('http')}"
        config = config.replace(f"10.0.0.{number}:7379", address)
    listener = stack.enter_context(socket.create_server((HOST, 0)))
    config = config.replace("bind :7379", f"bind fd@{listener.fileno()}")
    addresses = re.findall(r"^ *(?:server \S+|bind) (\S+)", config, re.MULTILINE)
    assert all(it.startswith((f"{HOST}:", "fd@")) for it in addresses), config
    (work / "haproxy.cfg").write_text(config)
    log = stack.enter_context((work / "haproxy.log").open("w"))
    command = ["haproxy", "-db", "-n", "100", "-f", f"{work}/haproxy.cfg"]
    with listener:
        spawn(stack, command, stdout=log, stderr=log, pass_fds=[listener.fileno()])
        return int(listener.getsockname()[1])


def await_direct_connections(port: int, nodes: list[SingleNode]) -> None:
    """Waits until new connections are served without forwarding, and only the primary is ready."""

    def is_direct() -> bool:
        before = [it.forwarded_count() for it in nodes]
        is_served = all(send(port, "SET probe 1") == "+OK\n+OK\n" for _ in range(12))
        return is_served and before == [it.forwarded_count() for it in nodes]

    wait_until("new connections reach the primary", is_direct, ignoring=(ConnectionError,))
    primary = primary_of(nodes)
    for node in nodes:
        status, body = node.request("GET", "/readyz?primary=default")
        exit_code = node.cli("node", "ready", "--primary", "default").returncode
        if node is primary:
            assert (status, exit_code) == (200, 0), (status, exit_code, body)
            continue
        assert (status, exit_code) == (503, 1), (status, exit_code, body)
        assert json.loads(body)["code"] == "not-primary", body
        assert node.request("GET", "/readyz?primary=db1")[0] == 200, "db1 is sharded"
        node.check_forwarding()


class Writer:
    """Writes new keys, and resends a write on a new connection if its connection breaks."""

    def __init__(self, name: str, port: int) -> None:
        self.name, self.port = name, port
        self.acknowledged: list[str] = []
        self.errors: list[bytes] = []
        self.done = threading.Event()

    def run(self) -> None:
        while not self.done.wait(0.01):
            with contextlib.suppress(ConnectionError):
                self.write_until_closed()

    def write_until_closed(self) -> None:
        with socket.create_connection((HOST, self.port), 60) as it, it.makefile("rb") as replies:
            while not self.done.is_set():
                key = f"{self.name}:{len(self.acknowledged)}"
                it.sendall(f"SET {key} v\r\n".encode())
                reply = replies.readline()
                if not reply.endswith(b"\n"):
                    return
                if reply == b"+OK\r\n":
                    self.acknowledged.append(key)
                else:
                    self.errors.append(reply)


def await_progress(writers: list[Writer]) -> None:
    goals = [(it, len(it.acknowledged) + 200) for it in writers]
    wait_until("every client writes", lambda: all(len(it.acknowledged) > n for it, n in goals))


@contextlib.contextmanager
def writing(port: int) -> Iterator[None]:
    """Writes before, during and after the block, and then checks the replies and the keys."""
    writers = [Writer(f"w{number}", port) for number in range(WRITER_COUNT)]
    with ThreadPoolExecutor(WRITER_COUNT) as pool:
        runs = [pool.submit(it.run) for it in writers]
        try:
            await_progress(writers)
            yield
            await_progress(writers)
        finally:
            for writer in writers:
                writer.done.set()
            for run in runs:
                run.result()
    for writer in writers:
        assert not writer.errors, writer.errors[:5]
        for start in range(0, len(writer.acknowledged), 1000):
            keys = writer.acknowledged[start : start + 1000]
            reply = send(port, f"EXISTS {' '.join(keys)}")
            assert reply == f":{len(keys)}\n+OK\n", f"of {len(keys)} acknowledged keys: {reply}"


def check_haproxy(exe: Path, work: Path) -> None:
    for event, end in ("kill", Node.kill), ("stop", Node.stop):
        with contextlib.ExitStack() as stack:
            nodes = start_cluster(stack, exe, work)
            port = start_haproxy(stack, work, nodes)
            await_direct_connections(port, nodes)
            with writing(port):
                primary = primary_of(nodes)
                end(primary)
            nodes.remove(primary)
            await_direct_connections(port, nodes)
        print(f"ok   HAProxy follows a {event} of the primary, with no error or loss", flush=True)


def write_certificate(folder: Path, name: str) -> tuple[Path, Path]:
    certificate, key = folder / f"{name}.crt", folder / f"{name}.key"
    request = (
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test "
        f"-addext basicConstraints=CA:FALSE -addext subjectAltName=IP:{HOST}"
    )
    files = ["-out", str(certificate), "-keyout", str(key)]
    subprocess.run([*request.split(), *files], check=True, capture_output=True)
    return certificate, key


class Api(ThreadingHTTPServer):
    """A Kubernetes API that only patches the label of pods, and the files of its service account."""

    def __init__(self, stack: contextlib.ExitStack, work: Path) -> None:
        super().__init__((HOST, 0), PatchHandler)
        self.labels: dict[str, str] = {}
        self.mistakes: list[object] = []
        self.is_failing, self.refused_count = False, 0
        self.account = work / "account"
        self.account.mkdir()
        (self.account / "namespace").write_text("apps")
        self.rotate_token()
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(*write_certificate(self.account, "ca"))
        self.socket = context.wrap_socket(self.socket, server_side=True)
        stack.enter_context(self)
        threading.Thread(target=self.serve_forever).start()
        stack.callback(self.shutdown)

    def rotate_token(self) -> None:
        self.token = secrets.token_hex(16)
        (self.account / "token.next").write_text(self.token)
        (self.account / "token.next").replace(self.account / "token")

    def start_sidecar(self, stack: contextlib.ExitStack, exe: Path, pod: str, port: int) -> Process:
        """Runs the command with the variables that the chart and Kubernetes give it."""
        env = {
            "KUBERNETES_SERVICE_HOST": HOST,
            "KUBERNETES_SERVICE_PORT": str(self.server_port),
            "RINGHOLD_ENDPOINT": f"http://{HOST}:{port}",
            "RINGHOLD_POD": pod,
        }
        flags = ["--primary=default", f"--service-account-dir={self.account}"]
        log = stack.enter_context((self.account.parent / f"{pod}-sidecar.log").open("w"))
        return spawn(stack, [exe, "node", "label-pod", *flags], env=env, stdout=log, stderr=log)

    def await_labels(self, expected: dict[str, str]) -> None:
        def has_labels() -> bool:
            assert not self.mistakes, self.mistakes
            return all(self.labels.get(pod) == value for pod, value in expected.items())

        wait_until(f"the labels are {expected}", has_labels)


class PatchHandler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: Api

    def do_PATCH(self) -> None:
        status = self.patch(self.rfile.read(int(self.headers["Content-Length"])))
        # The real server also sends a pod in chunks.
        body = json.dumps({"kind": "Pod" if status == 200 else "Status", "filler": "x" * 9000})
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Transfer-Encoding", "chunked")
        self.end_headers()
        with contextlib.suppress(OSError):
            self.wfile.write(f"{len(body):x}\r\n{body}\r\n0\r\n\r\n".encode())

    def patch(self, body: bytes) -> int:
        api = self.server
        if api.is_failing or self.headers["Authorization"] != f"Bearer {api.token}":
            api.refused_count += 1
            return 503 if api.is_failing else 401
        is_merge = self.headers["Content-Type"] == "application/merge-patch+json"
        for value in "true", "false":
            expected = {"metadata": {"labels": {"ringhold-primary": value}}}
            if is_merge and self.path.startswith(PODS_PATH) and json.loads(body) == expected:
                api.labels[unquote(self.path.removeprefix(PODS_PATH).partition("?")[0])] = value
                return 200
        api.mistakes.append((self.path, self.headers["Content-Type"], body))
        return 400

    def log_message(self, *_args: object) -> None:
        pass


def check_labels(exe: Path, work: Path) -> None:
    with contextlib.ExitStack() as stack:
        api = Api(stack, work)
        ports = {it: free_port() for it in LISTENERS}
        # As in a pod, the sidecar starts first, and has no settings for the node's TLS.
        sidecar = api.start_sidecar(stack, exe, "lone", ports["http"])
        api.await_labels({"lone": "false"})
        api.is_failing = True
        certificate, key = write_certificate(work, "node")
        tls = [f"--tls-cert-file={certificate}", f"--tls-key-file={key}"]
        SingleNode(stack, "lone", work, ports).start(exe, *tls)
        wait_until("the sidecar retries", lambda: api.refused_count > 1)
        api.rotate_token()
        api.is_failing = False
        api.await_labels({"lone": "true"})
        assert "503" in (work / "lone-sidecar.log").read_text()
        print("ok   the sidecar outlasts API errors and a new token, and detects TLS", flush=True)
        del api.labels["lone"]

        for event, end in ("kill", Node.kill), ("stop", Node.stop):
            with contextlib.ExitStack() as inner:
                nodes = start_cluster(inner, exe, work)
                api.labels.clear()
                sidecars = {
                    it.name: api.start_sidecar(inner, exe, it.name, it.port("http")) for it in nodes
                }
                first = primary_of(nodes)
                api.await_labels({it.name: json.dumps(it is first) for it in nodes})
                if event == "kill":
                    # The whole machine fails, so another pod must remove the label.
                    sidecars[first.name].kill()
                end(first)
                second = primary_of([it for it in nodes if it is not first])
                api.await_labels({it.name: json.dumps(it is second) for it in nodes})
            print(f"ok   the label follows a {event} of the primary", flush=True)

        api.await_labels({"lone": "true"})
        assert (work / "lone.log").read_text().count("plain text") <= 2
        sidecar.terminate()
        assert sidecar.wait(60) == 0
        print("ok   the sidecar restores a deleted label, and ends on SIGTERM")


PARTS = {"haproxy": check_haproxy, "labels": check_labels}


def main(binary: str, *names: str) -> None:
    for name in names or PARTS:
        with tempfile.TemporaryDirectory() as work:
            try:
                PARTS[name](Path(binary).resolve(), Path(work))
            except BaseException:
                for log in Path(work).glob("*.log"):
                    print(log.name, *log.read_text().splitlines()[-20:], sep="\n")
                raise


if __name__ == "__main__":
    main(*sys.argv[1:])

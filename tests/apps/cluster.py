"""Starts Ringhold nodes on loopback, and relays a scenario's requests to one of them."""

import contextlib
import json
import os
import re
import socket
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

HOST = "127.0.0.1"
SLOT_COUNT = 16384
TIMEOUT_SECONDS = 120
ERROR = re.compile(
    r"^-([A-Z]{3,} .*)\r"  # RESP
    r"|^((?:CLIENT_|SERVER_)?ERROR.*)\r"  # memcached text
    r"|\x81(?s:.)\0{5}[^\0\x01\x02\x05](?s:.{16})([ -~]+)",  # memcached binary
    re.MULTILINE,
)


def wait_until(what: str, is_done: Callable[[], bool]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not is_done():
        if time.monotonic() > deadline:
            raise TimeoutError(f"timed out waiting until {what}")
        time.sleep(0.05)


def send(port: int, *commands: str) -> str:
    """Sends inline commands on a new connection, and returns the replies as they arrived."""
    with socket.create_connection((HOST, port), TIMEOUT_SECONDS) as connection:
        connection.sendall("\r\n".join([*commands, "QUIT", ""]).encode())
        return connection.makefile().read()


class Node:
    """A server process. Database 2 has the single layout, and the others are sharded."""

    COMMAND = ("serve", "--single-layout", "db2")

    def __init__(
        self, exe: str, log: Path, flags: list[str], peer_port: int = 0, resp_port: int = 0
    ) -> None:
        self.log = log
        args = [exe, *self.COMMAND, "--node", log.stem, "--memory", "128MiB"]
        args += ["--peer", f"{HOST}:{peer_port}", "--resp", f"{HOST}:{resp_port}"]
        for listener in ("--http", "--resp-cluster", "--memcached"):
            args += [listener, f"{HOST}:0"]
        with log.open("w") as file:
            self.process = subprocess.Popen(args + flags, stdout=file, stderr=file)

    def port(self, label: str) -> int:
        """Returns the port on the line of the startup banner that contains the label."""
        wait_until(
            "the node has started",
            lambda: "try:" in self.log.read_text() or self.process.poll() is not None,
        )
        found = re.search(rf"^(?=.*{label}).*{HOST}:(\d+)", self.log.read_text(), re.MULTILINE)
        if not found:
            raise RuntimeError(f"the node did not start:\n{self.log.read_text()}")
        return int(found[1])

    def send(self, command: str, label: str = "RESP") -> str:
        return send(self.port(label), command)

    def key_count(self) -> int:
        """Returns the number of keys that this node is the primary of."""
        return sum(map(int, re.findall(r"keys=(\d+)", self.send("INFO keyspace", "Redis Cluster"))))

    def status(self) -> Any:
        return self.get("/v1/cluster?slots=false")

    def get(self, path: str) -> Any:
        with contextlib.closing(HTTPConnection(HOST, self.port("HTTP"), TIMEOUT_SECONDS)) as http:
            http.request("GET", path)
            return json.load(http.getresponse())

    def is_settled(self, node_count: int) -> bool:
        """Returns whether the cluster is balanced and can survive the loss of a node."""
        status = self.status()
        alive = [node for node in status.get("nodes", []) if node["alive"]]
        active = [node for node in alive if node["state"] != "standby"]
        shares = [node["primaries"] * node_count / SLOT_COUNT for node in active]
        return (
            len(shares) == node_count
            and min(shares) > 0.9
            # A node does not know the voters if a standby has taken its place among them.
            and len(status["metadata"]["voters"] or alive[1:]) == node_count
            and not status["metadata"]["missing_voters"]
            and (status["replicated"], status["moving"]) == (SLOT_COUNT, 0)
        )

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()


class StandIn(Node):
    """A server process with the defaults of Redis."""

    COMMAND = ("redis-server", "--save", "")


@contextlib.contextmanager
def stand_in(exe: str, flags: list[str]) -> Iterator[Node]:
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        node = StandIn(exe, Path(folder, "a.log"), flags)
        stack.callback(node.kill)
        yield node


@contextlib.contextmanager
def cluster(exe: str, node_count: int) -> Iterator[list[Node]]:
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        nodes: list[Node] = []
        for name in "abc"[:node_count]:
            flags = ["--join", f"{HOST}:{nodes[0].port('  peer')}"] if nodes else []
            nodes.append(Node(exe, Path(folder, f"{name}.log"), flags))
            stack.callback(nodes[-1].kill)
        if node_count > 1:
            wait_until(
                "the cluster has settled",
                lambda: all(node.is_settled(node_count) for node in nodes),
            )
        if settings := os.environ.get("NAMESPACE_FLAGS", "").split():
            endpoint = f"--endpoint=http://{HOST}:{nodes[0].port('HTTP')}"
            for database in "default", "db1", "db2":
                command = [exe, "ns", "update", database, endpoint, *settings]
                subprocess.run(command, check=True, capture_output=True)
        yield nodes


class Relay:
    """Passes traffic to a node and records its error replies, which many libraries swallow."""

    def __init__(self, node: Node, label: str, before_request: Callable[[], None]) -> None:
        self.errors: list[str] = []
        self.before_request = before_request
        self.lock = threading.Lock()
        self.listener = socket.create_server((HOST, 0))
        self.port: int = self.listener.getsockname()[1]
        threading.Thread(target=self.accept, args=[node.port(label)], daemon=True).start()

    def accept(self, port: int) -> None:
        with contextlib.suppress(OSError):
            while True:
                client, server = self.listener.accept()[0], socket.create_connection((HOST, port))
                for args in (
                    (client, server, self.on_request),
                    (server, client, self.on_reply),
                ):
                    threading.Thread(target=copy, args=args, daemon=True).start()

    def on_request(self, _data: bytes) -> None:
        with self.lock:
            self.before_request()

    def on_reply(self, data: bytes) -> None:
        self.errors += ["".join(groups) for groups in ERROR.findall(data.decode("latin1"))]

    def close(self) -> None:
        self.listener.shutdown(socket.SHUT_RDWR)
        self.listener.close()


def copy(source: socket.socket, target: socket.socket, inspect: Callable[[bytes], None]) -> None:
    with contextlib.suppress(OSError):
        target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while data := source.recv(65536):
            inspect(data)
            target.sendall(data)
        target.shutdown(socket.SHUT_WR)

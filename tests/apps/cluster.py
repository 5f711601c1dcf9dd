"""Forms the clusters that applications run on, and relays a scenario's requests to a node."""

import contextlib
import json
import re
import socket
import tempfile
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from nodes import HOST, SLOT_COUNT, Node, send, wait_until

MEMCACHED = ("--memcached", f"{HOST}:0")
ERROR = re.compile(
    r"^-([A-Z]{3,} .*)\r"  # RESP
    r"|^((?:CLIENT_|SERVER_)?ERROR.*)\r"  # memcached text
    r"|\x81(?s:.)\0{5}[^\0\x01\x02\x05](?s:.{16})([ -~]+)",  # memcached binary
    re.MULTILINE,
)


class AppNode(Node):
    """A server process. Database 2 has the single layout, and the others are sharded."""

    COMMAND = ("serve", "--single-layout", "db2", *MEMCACHED)
    MEMORY = "128MiB"

    def key_count(self) -> int:
        """Returns the number of keys that this node is the primary of."""
        keyspace = send(self.port("resp-cluster"), "INFO keyspace")
        return sum(map(int, re.findall(r"keys=(\d+)", keyspace)))

    def get(self, path: str) -> Any:
        return json.loads(self.request("GET", path)[1])

    def is_settled(self, node_count: int) -> bool:
        """Returns whether the cluster is balanced and can survive the loss of a node."""
        status = self.get("/v1/cluster?slots=false")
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


class StandIn(AppNode):
    """A server process with the defaults of Redis."""

    COMMAND = ("redis-server", "--save", "", *MEMCACHED)


@contextlib.contextmanager
def stand_in(exe: str, flags: list[str]) -> Iterator[AppNode]:
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        yield StandIn(stack, "a", Path(folder)).start(exe, *flags)


@contextlib.contextmanager
def cluster(exe: str, node_count: int) -> Iterator[list[AppNode]]:
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        nodes: list[AppNode] = []
        for name in "abc"[:node_count]:
            flags = nodes[0].join_flags() if nodes else []
            nodes.append(AppNode(stack, name, Path(folder)).start(exe, *flags))
        if node_count > 1:
            wait_until(
                "the cluster has settled",
                lambda: all(node.is_settled(node_count) for node in nodes),
            )
        nodes[0].apply_namespace_flags("default", "db1", "db2")
        if node_count > 1:
            nodes[0].apply_placement("default")
            nodes[0].apply_placement("db1")
        yield nodes


class Relay:
    """Passes traffic to a node and records its error replies, which many libraries swallow."""

    def __init__(self, node: Node, listener: str, before_request: Callable[[range], None]) -> None:
        """`before_request` gets the position of each read among all bytes of the requests."""
        self.errors: list[str] = []
        self.request_len = 0
        self.before_request = before_request
        self.lock = threading.Lock()
        self.listener = socket.create_server((HOST, 0))
        self.port: int = self.listener.getsockname()[1]
        threading.Thread(target=self.accept, args=[node.port(listener)], daemon=True).start()

    def accept(self, port: int) -> None:
        with contextlib.suppress(OSError):
            while True:
                client, server = self.listener.accept()[0], socket.create_connection((HOST, port))
                for args in (
                    (client, server, self.on_request),
                    (server, client, self.on_reply),
                ):
                    threading.Thread(target=copy, args=args, daemon=True).start()

    def on_request(self, data: bytes) -> None:
        with self.lock:
            self.before_request(range(self.request_len, self.request_len + len(data)))
            self.request_len += len(data)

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

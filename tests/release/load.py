"""Clients that check every reply while nodes restart. No request is ever sent twice."""

import contextlib
import itertools
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from http.client import HTTPConnection, HTTPException

from harness import ReleaseNode, wait_until

KEY_COUNT = 200


class Load:
    """An HTTP and a RESP client for each node. Each increments and reads its own counters."""

    def __init__(self, nodes: list[ReleaseNode], prefix: str = "") -> None:
        self.nodes, self.prefix = nodes, prefix
        self.counters: Counter[str] = Counter()
        self.rounds: Counter[str] = Counter()
        self.failures: list[str] = []
        self.done = threading.Event()
        self.resp_locks = {node: threading.Lock() for node in nodes}
        clients = {f"resp-{node.name}": partial(self.resp_round, node) for node in nodes}
        for node in nodes:
            clients[f"http-{node.name}"] = partial(self.http_round, node, node.connect_http())
        self.threads = [
            threading.Thread(target=self.repeat, args=[name, client], name=name)
            for name, client in clients.items()
        ]
        for thread in self.threads:
            thread.start()

    def repeat(self, name: str, round_of: Callable[[str, int], None]) -> None:
        for number in itertools.cycle(range(KEY_COUNT)):
            if self.done.wait(0.005):
                return
            key = f"{self.prefix}{name}-{number}"
            try:
                round_of(key, self.counters[key] + 1)
            except (AssertionError, OSError, HTTPException) as error:
                self.failures.append(f"{key}: {error!r}")
                return
            self.counters[key] += 1
            self.rounds[name] += 1

    def resp_round(self, node: ReleaseNode, key: str, expected: int) -> None:
        with self.resp_locks[node]:
            replies = node.resp(f"INCR {key}", f"GET {key}")
        assert replies[::2] == [f":{expected}", str(expected)], (expected, replies)

    def http_round(self, home: ReleaseNode, http: HTTPConnection, key: str, expected: int) -> None:
        for method, path in ("POST", f"/v1/keys/{key}:incr"), ("GET", f"/v1/keys/{key}"):
            # The client stays on a stopping node until that closes the connection.
            for node in [home, *self.nodes]:
                if http.sock is None:
                    http.port = node.ports["http"]
                    with contextlib.suppress(ConnectionRefusedError):
                        http.connect()
            http.request(method, path)
            response = http.getresponse()
            reply = response.status, response.read().decode().strip()
            assert reply == (200, str(expected)), (method, http.port, expected, reply)

    @contextlib.contextmanager
    def restarting(self, node: ReleaseNode) -> Iterator[None]:
        """Pauses the node's own RESP client, because RESP cannot announce a close."""
        with self.resp_locks[node]:
            yield
        self.await_round()

    def await_round(self) -> None:
        goal = {thread.name: self.rounds[thread.name] + KEY_COUNT for thread in self.threads}
        wait_until(
            "every counter has been checked again",
            lambda: self.failures or all(self.rounds[name] > goal[name] for name in goal),
        )
        assert not self.failures, self.failures

    def stop(self) -> None:
        self.done.set()
        for thread in self.threads:
            thread.join()

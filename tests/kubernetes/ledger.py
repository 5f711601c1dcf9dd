"""Redis clients that record every acknowledged write and check every read against the record."""

import contextlib
import itertools
import socket
import ssl
import threading
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Any

from cluster import AUTHORITY, PASSWORD, SERVICE

VALUE_LEN = 2000
BATCH_COUNT = 50
# Longer than the failover timeout, during which a node holds a request back.
REPLY_SECONDS = 30
ROUNDS_PER_CONNECTION = 5


class ErrorReply(Exception):
    pass


class Connection:
    """An authenticated RESP connection."""

    def __init__(self, host: str = SERVICE, port: int = 7379, *, is_tls: bool = False) -> None:
        self.socket = socket.create_connection((host, port), REPLY_SECONDS)
        if is_tls:
            context = ssl.create_default_context(cafile=AUTHORITY)
            self.socket = context.wrap_socket(self.socket, server_hostname=host)
        self.replies = self.socket.makefile("rb")
        self.send(f"AUTH {PASSWORD}")

    def send(self, *commands: str) -> list[Any]:
        self.socket.sendall("".join(f"{it}\r\n" for it in commands).encode())
        return [self.read() for _ in commands]

    def read(self) -> Any:
        line = self.replies.readline().decode(errors="replace")
        if not line.endswith("\r\n"):
            raise ConnectionResetError("the node closed the connection")
        kind, text = line[0], line[1:-2]
        if kind == "-":
            raise ErrorReply(text)
        if kind == "*":
            return [self.read() for _ in range(int(text))]
        if kind != "$":
            return text
        if text == "-1":
            return None
        data = self.replies.read(int(text) + 2)
        if len(data) < int(text) + 2:
            raise ConnectionResetError("the node closed the connection")
        return data[:-2].decode()

    def close(self) -> None:
        self.replies.close()
        self.socket.close()


def batches(keys: Sequence[str]) -> Iterator[Sequence[str]]:
    return (keys[start : start + BATCH_COUNT] for start in range(0, len(keys), BATCH_COUNT))


class Ledger:
    """The values that each key may have: the last acknowledged one, and later ones in doubt."""

    def __init__(self) -> None:
        self.values: dict[str, set[str]] = {}
        self.is_tls = False
        self.versions = itertools.count()

    def connect(self) -> contextlib.closing[Connection]:
        return contextlib.closing(Connection(is_tls=self.is_tls))

    def write(self, connection: Connection, keys: Sequence[str]) -> None:
        values = {key: f"{next(self.versions):020}" * (VALUE_LEN // 20) for key in keys}
        for key, value in values.items():
            self.values.setdefault(key, set()).add(value)
        connection.send(*(f"SET {key} {value}" for key, value in values.items()))
        self.values.update({key: {value} for key, value in values.items()})

    def wrong(self, connection: Connection, keys: Sequence[str]) -> list[str]:
        """Returns the keys that are missing or have an outdated value."""
        found = connection.send(*(f"GET {key}" for key in keys))
        return [key for key, value in zip(keys, found) if value not in self.values[key]]

    def add(self, count: int) -> None:
        keys = [f"key-{next(self.versions)}" for _ in range(count)]
        with self.connect() as connection:
            for batch in batches(keys):
                self.write(connection, batch)

    def all_wrong(self) -> list[str]:
        with self.connect() as connection:
            return [key for it in batches(list(self.values)) for key in self.wrong(connection, it)]

    def verify(self) -> None:
        wrong = self.all_wrong()
        assert not wrong, f"{len(wrong)} of {len(self.values)} keys are lost, such as {wrong[:5]}"


class Load(threading.Thread):
    """Reads and then overwrites one key after another, on short connections to the service."""

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(daemon=True)
        self.ledger = ledger
        self.keys = itertools.cycle(list(ledger.values))
        self.done = threading.Event()
        self.write_count = 0
        self.wrong: list[str] = []
        self.errors: Counter[str] = Counter()
        # While TLS is being turned on, a connection may reach either kind of pod.
        self.tries_both = False

    def run(self) -> None:
        while not self.done.wait(0.02):
            try:
                self.use_connection()
            except (OSError, ErrorReply) as error:
                is_reply = isinstance(error, ErrorReply)
                self.errors[str(error).split()[0] if is_reply else type(error).__name__] += 1
                self.ledger.is_tls ^= self.tries_both

    def use_connection(self) -> None:
        with self.ledger.connect() as connection:
            for key in itertools.islice(self.keys, ROUNDS_PER_CONNECTION):
                self.wrong += self.ledger.wrong(connection, [key])
                self.ledger.write(connection, [key])
                self.write_count += 1
                self.done.wait(0.02)


@contextlib.contextmanager
def under_load(ledger: Ledger) -> Iterator[Load]:
    load = Load(ledger)
    load.start()
    try:
        yield load
        assert load.is_alive(), "the client has crashed"
    finally:
        load.done.set()
        load.join()
        print(f"     {load.write_count} writes, failed requests: {dict(load.errors) or 'none'}")
    assert not load.wrong, f"{len(load.wrong)} reads were wrong, such as {load.wrong[:5]}"
    assert load.write_count, "no write was acknowledged"

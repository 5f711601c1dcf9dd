#!/usr/bin/env python3
"""Compares the hit ratio with Valkey's when the workload shifts, under the same policy and limit.

It needs valkey-server in PATH, and uses only loopback."""

import argparse
import contextlib
import os
import random
import socket
import tempfile
import time
from collections.abc import Callable, Iterable, Sequence

from nodes import HOST, TIMEOUT_SECONDS, free_port, send, wait_until
from resync import start

MEMORY_LEN = 64 << 20
VALUE = "v" * 1700
# About the number of such entries that fill the memory.
CAPACITY = MEMORY_LEN // 1850
BATCH_LEN = 200
Command = Sequence[object]


class Cache:
    """A client that writes each key that it has missed."""

    def __init__(self, connection: socket.socket) -> None:
        self.file, self.random = connection.makefile("rwb"), random.Random(1)
        self.hit_count = self.read_count = 0

    def run(self, commands: Iterable[Command]) -> list[bool]:
        """Returns for each command whether its reply is other than null."""
        count = 0
        for command in commands:
            words = "".join(f"${len(it)}\r\n{it}\r\n" for it in map(str, command))
            self.file.write(f"*{len(command)}\r\n{words}".encode())
            count += 1
        self.file.flush()
        return [self.read_reply() for _ in range(count)]

    def read_reply(self) -> bool:
        line = self.file.readline()
        assert line and not line.startswith(b"-"), line
        if line.startswith(b"$-1"):
            return False
        if line.startswith(b"$"):
            self.file.read(int(line[1:]) + 2)
        return True

    def read(self, prefix: str, numbers: Sequence[int]) -> None:
        for at in range(0, len(numbers), BATCH_LEN):
            keys = [f"{prefix}:{it}" for it in numbers[at : at + BATCH_LEN]]
            hits = self.run(("GET", key) for key in keys)
            self.run(("SET", key, VALUE, "EX", 86400) for key, hit in zip(keys, hits, strict=True) if not hit)
            self.hit_count, self.read_count = self.hit_count + sum(hits), self.read_count + len(keys)

    def read_any(self, prefix: str, key_count: int, read_count: int) -> None:
        self.read(prefix, self.random.choices(range(key_count), k=read_count))

    def shift(self) -> None:
        """Starts the count, after a pause: the clock of Valkey's LRU counts seconds."""
        time.sleep(2)
        self.hit_count = self.read_count = 0


def deploy(cache: Cache) -> None:
    """Popular keys are replaced by new ones, which take two thirds of the memory."""
    cache.read_any("old", CAPACITY, 4 * CAPACITY)
    cache.shift()
    cache.read_any("new", CAPACITY * 2 // 3, 6 * CAPACITY)


def abandoned_databases(cache: Cache) -> None:
    """Three databases fill the memory. Then only a fourth is used, with half as much."""
    for database in 1, 2, 3:
        cache.run([("SELECT", database)])
        cache.read("old", range(CAPACITY // 3))
    cache.run([("SELECT", 0)])
    cache.shift()
    cache.read_any("new", CAPACITY // 2, 6 * CAPACITY)


def small_databases(cache: Cache) -> None:
    """Fifteen databases get a few entries with many TTLs, beside keys for 80% of the memory."""
    for database in range(15, -1, -1):
        cache.run([("SELECT", database)])
        cache.run(("SET", it, "v" * 100, "EX", 400 * 4 ** (it % 6)) for it in range(500))
    cache.shift()
    cache.read_any("new", CAPACITY * 4 // 5, 6 * CAPACITY)


def growing_tag_set(cache: Cache) -> None:
    """One set grows to a tenth of the memory, while recent entries are read again."""
    for first in range(0, 180_000, 1000):
        numbers = range(first, first + 1000)
        cache.read("page", numbers)
        cache.run([("SADD", "tag", *(f"shop:product-list:{it}" for it in numbers))])
        cache.read("page", range(max(first - 5000, 0), max(first - 4000, 0)))


def sessions(cache: Cache) -> None:
    """Each session is read six times while the cache turns over by a third, and never again."""
    step = CAPACITY // 18
    for first in range(0, 4 * CAPACITY, step):
        cache.read("session", range(max(first - 5 * step, 0), first + step))
        time.sleep(0.2)


SHIFTS = [deploy, abandoned_databases, small_databases, growing_tag_set, sessions]


def measure(server: str, policy: str, shift: Callable[[Cache], None]) -> float:
    """Returns the percentage of reads that hit."""
    with contextlib.ExitStack() as stack:
        folder, port = stack.enter_context(tempfile.TemporaryDirectory()), free_port()
        memory = f"--maxmemory {MEMORY_LEN} --maxmemory-policy {policy}"
        start(stack, f"{server} --bind {HOST} --port {port} --dir {folder} {memory}")
        wait_until("the server responds", lambda: "PONG" in send(port, "PING"), ignoring=(OSError,))
        cache = Cache(stack.enter_context(socket.create_connection((HOST, port), TIMEOUT_SECONDS)))
        shift(cache)
        return 100 * cache.hit_count / cache.read_count


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("ringhold", help="path of a release build")
    servers = f"{os.path.abspath(parser.parse_args().ringhold)} redis-server --threads 1", "valkey-server"
    for shift in SHIFTS:
        ratios = [measure(it, policy, shift) for policy in ("allkeys-lru", "allkeys-lfu") for it in servers]
        print(f"| {shift.__name__} | {' | '.join(f'{it:.1f}' for it in ratios)} |", flush=True)


if __name__ == "__main__":
    main()

#!/usr/bin/env python3
"""Measures compression, nearest reads and early refresh, beside Valkey.

It needs Valkey's programs in PATH, and the Python packages redis and Django."""

import argparse
import contextlib
import importlib
import itertools
import json
import pickle
import random
import re
import socket
import subprocess
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from resync import HTTP_PORT, RESP_PORT, start, start_node, wait_for

RANDOM = random.Random(1)
WORDS = ["".join(RANDOM.choices("etaoinshrdlucm", k=RANDOM.randint(3, 9))) for _ in range(500)]
Command = tuple[bytes, ...]


def product() -> dict[str, object]:
    return {
        "id": RANDOM.randrange(10**7),
        "title": " ".join(RANDOM.choices(WORDS, k=4)),
        "description": " ".join(RANDOM.choices(WORDS, k=12)),
        "price": {"amount": RANDOM.randrange(10**5), "currency": RANDOM.choice(["EUR", "USD"])},
        "image_url": f"https://cdn.example/products/{RANDOM.randbytes(8).hex()}/large.jpg",
        "availability": RANDOM.choice(["in_stock", "back_order", "discontinued"]),
        "updated_at": time.strftime("%FT%TZ", time.gmtime(17e8 + RANDOM.randrange(10**8))),
    }


def session() -> dict[str, object]:
    return {
        "_token": RANDOM.randbytes(20).hex(),
        "_auth_user_id": RANDOM.randrange(10**7),
        "_auth_user_backend": "django.contrib.auth.backends.ModelBackend",
        "_previous": {"url": "https://shop.example/" + "/".join(RANDOM.choices(WORDS, k=2))},
        "recently_viewed": [{"product_id": RANDOM.randrange(10**5)} for _ in range(4)],
        "language": RANDOM.choice(["en-us", "de", "pt-br"]),
    }


CARD = (
    '<li class="card {availability}"><a href="/products/{id}"><img src="{image_url}" alt="{title}">'
    '</a><h3 class="card-title">{title}</h3><p class="card-text">{description}</p></li>\n'
)
KINDS: dict[str, Callable[[], bytes]] = {
    "sessions": lambda: json.dumps(session()).encode(),
    "JSON": lambda: json.dumps(product()).encode(),
    "pickles": lambda: pickle.dumps(product()),
    "HTML": lambda: "".join(CARD.format(**product()) for _ in range(6)).encode(),
    "random": lambda: RANDOM.randbytes(400),
}


def fetch(node: int, path: str, body: object = None) -> str:
    url, data = f"http://127.0.0.1:{HTTP_PORT + node}{path}", json.dumps(body).encode()
    put = urllib.request.Request(url, data, {"Content-Type": "application/json"}, method="PUT")
    with urllib.request.urlopen(put if body else url) as response:
        return str(response.read().decode())


def is_settled(count: int) -> bool:
    status = json.loads(fetch(0, "/v1/cluster?slots=false"))
    shares = [it["primaries"] * count / 16384 for it in status["nodes"]]
    return len(shares) == count and min(shares) > 0.8 and status["degraded"] + status["moving"] == 0


def configure(**settings: object) -> None:
    fetch(0, "/v1/ns/default", settings)
    time.sleep(1)


def send(commands: Sequence[Command], depth: int = 200, node: int = 0) -> list[bytes]:
    """Returns the values that were read, which are empty for a miss."""
    values = []
    with socket.create_connection(("127.0.0.1", RESP_PORT + node)) as conn, conn.makefile("rb") as replies:
        for at in range(0, len(commands), depth):
            batch = commands[at : at + depth]
            heads = (b"*%d\r\n" % len(it) for it in batch)
            bodies = (b"".join(b"$%d\r\n%s\r\n" % (len(arg), arg) for arg in it) for it in batch)
            conn.sendall(b"".join(map(bytes.__add__, heads, bodies)))
            for line in (replies.readline() for _ in batch):
                assert line[:1] in (b"+", b"$"), line
                if line[:1] == b"$":
                    values.append(b"" if line == b"$-1\r\n" else replies.read(int(line[1:]) + 2)[:-2])
    return values


@dataclass
class Servers:
    pids: list[int]

    def resident_pages(self) -> int:
        time.sleep(3)
        return sum(int(Path(f"/proc/{it}/statm").read_text().split()[1]) for it in self.pids)

    def cpu_ns(self) -> int:
        # These are the ids of clock_getcpuclockid(3), whose clocks include threads that have ended.
        return sum(time.clock_gettime_ns(~pid << 3 | 2) for pid in self.pids)

    def bytes_across_zones(self) -> int:
        time.sleep(0.3)
        text = "".join(fetch(it, "/metrics") for it in range(len(self.pids)))
        rows = re.findall(r'sent_bytes_total{from_zone="(.*)",to_zone="(.*)"} (\d+)', text)
        return sum(int(count) for source, target, count in rows if source != target)


@contextlib.contextmanager
def valkey() -> Iterator[Servers]:
    with contextlib.ExitStack() as stack:
        process = start(stack, f"valkey-server --port {RESP_PORT} --bind 127.0.0.1 --save 9999 9")
        wait_for(lambda: not send([(b"PING",)]))
        yield Servers([process.pid])


@contextlib.contextmanager
def ringhold(exe: str, count: int, replicas: int = 2, memory: str = "512MiB") -> Iterator[Servers]:
    with contextlib.ExitStack() as stack:
        nodes = []
        for idx in range(count):
            flags = f"--zone z{idx % 3} --memory {memory}" + f" --replicas {replicas}" * (idx == 0)
            nodes.append(start_node(stack, exe, idx, flags))
        wait_for(lambda: all(fetch(it, "/readyz") for it in range(count)))
        wait_for(lambda: count == 1 or is_settled(count))
        nodes[0].cli("balancer", "pause").check_returncode()
        yield Servers([node.process.pid for node in nodes])


def writes(values: Sequence[bytes]) -> list[Command]:
    return [(b"SET", b"key:%012d" % idx, it, b"EX", b"9000") for idx, it in enumerate(values)]


def pages_for(servers: Servers, commands: list[Command]) -> int:
    send(commands)
    assert send([(b"GET", it[1]) for it in commands[::50]]) == [it[2] for it in commands[::50]]
    return servers.resident_pages()


def memory(exe: str) -> None:
    for kind, make in list(KINDS.items())[:-1]:
        commands = writes([make() for _ in range(200_000_000 // len(make()))])
        with valkey() as servers:
            theirs = pages_for(servers, commands)
        with ringhold(exe, 1) as servers:
            configure(compression="zstd")
            ratio = theirs / pages_for(servers, commands)
        print(f"{kind}, {len(commands[0][2])} B: {ratio:.2f} times Valkey's entries", flush=True)


def cpu(exe: str) -> None:
    """Alternates between a compressed and a raw database, with as many reads as writes."""
    with ringhold(exe, 3) as servers:
        configure(compression="zstd")
        for kind, make in KINDS.items():
            sets = writes([make() for _ in range(8000)])
            send([(b"FLUSHALL",), *sets, (b"SELECT", b"1"), *sets])
            time.sleep(4)
            for depth in 1, 64:
                used = [0, 0]
                for turn, database in itertools.product(range(64), (0, 1)):
                    chosen = sets[turn :: 64 if depth == 1 else 16]
                    before = servers.cpu_ns()
                    send([(b"SELECT", b"%d" % database), *chosen, *((b"GET", it[1]) for it in chosen)], depth)
                    used[database] += servers.cpu_ns() - before
                print(f"{kind}, pipeline {depth}: {used[0] / used[1] - 1:+.0%} CPU time", flush=True)


def zipf(commands: list[Command], count: int) -> list[Command]:
    weights = [1 / (rank + 1) ** 0.99 for rank in range(len(commands))]
    return random.Random(2).choices(commands, weights, k=count)


def pipelined_get_ns(servers: Servers, key_count: int) -> float:
    before, count = servers.cpu_ns(), 1_000_000
    flags = f"-p {RESP_PORT} -t get -c 16 -P 16 -r {key_count} -n {count}"
    subprocess.run(["valkey-benchmark", *flags.split()], check=True, capture_output=True)
    return (servers.cpu_ns() - before) / count


def reads(exe: str) -> None:
    sets = writes([RANDOM.randbytes(400) for _ in range(50_000)])
    mixed = [(b"GET", it[1]) if idx % 20 else it for idx, it in enumerate(zipf(sets, 60_000))]
    with valkey() as servers:
        send(sets)
        theirs = pipelined_get_ns(servers, len(sets))
    for count in 3, 6:
        with ringhold(exe, count, replicas=3) as servers:
            send(sets)
            for setting in "primary", "nearest":
                configure(reads=setting)
                cost, crossed = pipelined_get_ns(servers, len(sets)) / theirs, []
                for commands in mixed[::20], mixed:
                    before = servers.bytes_across_zones()
                    read_len = sum(map(len, send(commands, 16 * len(commands) // len(mixed) or 1)))
                    crossed.append(servers.bytes_across_zones() - before)
                share = (crossed[1] - crossed[0]) / read_len
                print(f"{count} nodes, {setting}: {share:.1%} across zones, {cost:.2f} times Valkey's CPU")


def hits(exe: str) -> None:
    trace = zipf(writes([bytes(1000)] * 300_000), 300_000)
    for setting in "primary", "nearest":
        with ringhold(exe, 3, replicas=3, memory="32MiB"):
            configure(reads=setting)
            miss_count = 0
            for at in range(0, len(trace), 200):
                batch = trace[at : at + 200]
                found = send([(b"GET", it[1]) for it in batch])
                send([it for it, value in zip(batch, found, strict=True) if not value])
                miss_count += found.count(b"") * (at >= len(trace) // 2)
            print(f"{setting}: hit ratio {1 - 2 * miss_count / len(trace):.1%}", flush=True)


def loads_per_expiry() -> float:
    """100 Django clients each read one entry ten times a second. Its TTL is 3 s."""
    backend = importlib.import_module("django.core.cache.backends.redis").RedisCache
    caches = [backend(f"redis://127.0.0.1:{RESP_PORT}", {}) for _ in range(100)]
    for cache in caches:
        cache.set("page:home", "text", 3)
    loads, end = [], time.monotonic() + 14

    def browse(idx: int) -> None:
        while time.monotonic() < end:
            time.sleep(random.uniform(0, 0.2))
            if caches[idx].get("page:home") is None:
                loads.append(time.monotonic())
                time.sleep(0.2)
                caches[idx].set("page:home", "text", 3)

    threads = [threading.Thread(target=browse, args=(it,)) for it in range(len(caches))]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    return len(loads) / (1 + sum(later - it > 1 for it, later in itertools.pairwise(loads)))


def stampede(exe: str) -> None:
    with valkey():
        print(f"Valkey: {loads_per_expiry():.1f} loads per expiry")
    with ringhold(exe, 3):
        configure(early_refresh=[":1:page:"])
        print(f"Ringhold: {loads_per_expiry():.1f} loads per expiry")


if __name__ == "__main__":
    parts = {it.__name__: it for it in (memory, cpu, reads, hits, stampede)}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("ringhold", help="path of the ringhold binary")
    parser.add_argument("--part", action="append", choices=parts, help="default: all")
    arguments = parser.parse_args()
    for name in arguments.part or parts:
        parts[name](arguments.ringhold)

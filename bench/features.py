#!/usr/bin/env python3
"""Measures each family of commands and each interface, on small and large inputs, beside Valkey.

A figure is Valkey's CPU time divided by Ringhold's, so Valkey wins below 1. Valkey gets the same
work over RESP. Its replies must be as long as Ringhold's. It needs valkey-server in PATH."""

import argparse
import contextlib
import json
import random
import re
import socket
import statistics
import time
from collections.abc import Callable, Iterator
from typing import NamedTuple

from deployments import Servers, gather, start_nodes, start_valkey, through
from nodes import HOST

SIZES = {"small": 10, "large": 50_000}
ROUND_COUNT = 3
ROUND_SECONDS = 0.1
# The number of different requests of a row, and of operations in a pipeline over RESP.
VARIETY = 16
DEPTH = 16
END = b"$3\r\nend\r\n"

# For each family: the command that adds element {i}, and the commands to measure. {i} is then a
# random element, {n} the number of elements, and {text} a value of twenty bytes for each.
FAMILIES = {
    "keys": ("SET k{i} v", ["GET k{i}", "SET k{i} w EX 999", "MSET k{i} a k0 b", "INCR c{i}", "KEYS k1", "RANDOMKEY"]),
    "strings": ("APPEND s 01234567890123456789", ["GET s", "SET t {text}", "SETRANGE s {i} x"]),
    "bitmaps": ("APPEND s 01234567890123456789", ["SETBIT s {i} 1", "BITCOUNT s", "BITOP XOR t s s"]),
    "hashes": ("HSET h f{i} v", ["HGET h f{i}", "HINCRBY h n 1", "HEXPIRE h 999 FIELDS 1 f{i}", "HGETALL h"]),
    "lists": ("RPUSH l e{i}", ["LMOVE l l LEFT RIGHT", "RPUSH l e; BLPOP l 1", "LINDEX l {i}", "LRANGE l 0 -1"]),
    "sets": ("SADD s e{i}", ["SADD s x; SREM s x", "SMEMBERS s", "SINTERSTORE t s s", "SORT s ALPHA LIMIT 0 9"]),
    "sorted sets": ("ZADD z {i} e{i}", ["ZINCRBY z 1 e{i}", "ZRANK z e{i}", "ZRANGE z 0 -1 WITHSCORES"]),
    "streams": ("XADD x {i}-1 f v", ["XADD x MAXLEN {n} * f v", "XRANGE x - + COUNT 9", "XREVRANGE x + -"]),
    "geo": ("GEOADD g 9.{i} 48.{i} e{i}", ["GEOPOS g e{i}", "GEOSEARCH g FROMMEMBER e{i} BYRADIUS 1 km"]),
    "sketches": ("PFADD p e{i}", ["PFADD p e{i}", "PFCOUNT p q", "PFMERGE q p"]),
    "scripts": ("RPUSH l e{i}", ["EVAL return(#redis.call('LRANGE',KEYS[1],0,-1)) 1 l"]),
    "transactions": ("SET k{i} v", ["WATCH k{i}; MULTI; SET k{i} w; INCR c; EXEC", "PUBLISH news k{i}"]),
}

Command = list[str]


class Request(NamedTuple):
    listener: str
    data: bytes


def as_resp(commands: list[Command]) -> Request:
    parts = []
    for command in [*commands, ["ECHO", "end"]]:
        parts.append(f"*{len(command)}\r\n")
        parts += [f"${len(word)}\r\n{word}\r\n" for word in command]
    return Request("resp", "".join(parts).encode())


def as_http(line: str, body: str = "") -> Request:
    return Request("http", f"{line} HTTP/1.1\r\nHost: {HOST}\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode())


def as_key_request(command: Command) -> Request:
    return as_http(f"{'GET' if command[0] == 'GET' else 'PUT'} /v1/keys/{command[1]}", "".join(command[2:]))


def as_memcached(command: Command) -> Request:
    value = "".join(command[2:])
    text = f"set {command[1]} 0 0 {len(value)}\r\n{value}" if value else f"get {command[1]}"
    return Request("memcached", f"{text}\r\nmn\r\n".encode())


# The other interfaces, which get one command at a time on the data of the family `strings`.
INTERFACES: dict[str, Callable[[Command], Request]] = {
    "HTTP": as_key_request,
    "/v1/commands": lambda command: as_http("POST /v1/commands", json.dumps({"command": command})),
    "/v1/upstash": lambda command: as_http("POST /v1/upstash", json.dumps(command)),
    "memcached": as_memcached,
}


def is_complete(listener: str, reply: bytearray) -> bool:
    if listener != "http":
        return reply.endswith(END if listener == "resp" else b"MN\r\n")
    head_len = reply.find(b"\r\n\r\n") + 4
    length = re.search(rb"(?i)content-length: (\d+)", reply[:head_len])
    return head_len >= 4 and len(reply) == head_len + (int(length[1]) if length else 0)


def exchange(connection: socket.socket, request: Request) -> int:
    """Returns the length of the reply, which must be no error."""
    connection.sendall(request.data)
    reply = bytearray()
    while not is_complete(request.listener, reply):
        received = connection.recv(1 << 20)
        assert received, "the server has closed the connection"
        reply += received
    assert not re.search(rb"(?m)^(-[A-Z]|\w*ERROR|HTTP/1.1 [45])", reply[:4096]), bytes(reply[:200])
    return len(reply)


def commands_of(template: str, idx: int, size: int) -> list[Command]:
    text = "t" * 20 * size if "{text}" in template else ""
    return [command.split() for command in template.format(i=idx, n=size, text=text).split("; ")]


def fill(servers: Servers, template: str, size: int) -> None:
    with socket.create_connection((HOST, servers.ports["resp"])) as connection:
        exchange(connection, as_resp([["FLUSHALL"]]))
        for first in range(0, size, 1000):
            idxs = range(first, min(first + 1000, size))
            exchange(connection, as_resp([commands_of(template, idx, size)[0] for idx in idxs]))


def measure(servers: Servers, requests: list[Request]) -> tuple[float, int]:
    """Returns the CPU time for one request, and the length of the first reply."""
    with socket.create_connection((HOST, servers.ports[requests[0].listener])) as connection:
        reply_len = exchange(connection, requests[0])
        before, end, count = servers.cpu_ns(), time.monotonic() + ROUND_SECONDS, 0
        while count == 0 or time.monotonic() < end:
            exchange(connection, requests[count % len(requests)])
            count += 1
        return (servers.cpu_ns() - before) / count, reply_len


def ratio(ours: Servers, theirs: Servers, requests: list[Request], over_resp: list[Request]) -> float:
    rounds = [(measure(ours, requests), measure(theirs, over_resp)) for _ in range(ROUND_COUNT)]
    (_, own_len), (_, other_len) = rounds[0]
    assert requests != over_resp or 0.7 < own_len / other_len < 1.4, (requests[0].data[:99], own_len, other_len)
    return statistics.median(other[0] / own[0] for own, other in rounds)


def rows(ours: Servers, theirs: Servers, size: int) -> Iterator[tuple[str, float]]:
    for family, (element, templates) in FAMILIES.items():
        for servers in ours, theirs:
            fill(servers, element, size)
        for template in templates:
            # A pipeline of operations on all elements would only take long.
            depth = DEPTH if "{i}" in template or size <= SIZES["small"] else 1
            draws = [random.choices(range(size), k=depth) for _ in range(VARIETY)]
            requests = [as_resp([it for idx in idxs for it in commands_of(template, idx, size)]) for idxs in draws]
            yield f"{family}: {template}", ratio(ours, theirs, requests, requests)
        for interface, encode in INTERFACES.items() if family == "strings" else ():
            for template in "GET s", "SET t {text}":
                commands = commands_of(template, 0, size)
                yield f"{interface}: {template}", ratio(ours, theirs, [encode(commands[0])], [as_resp(commands)])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("ringhold", help="path of the ringhold binary")
    parser.add_argument("--nodes", type=int, default=1, help="several are compared with a Valkey and its replica")
    parser.add_argument("--logged", action="store_true", help="use the write log, and Valkey's append-only file")
    parser.add_argument("--seed", type=int, default=1)
    args = parser.parse_args()
    random.seed(args.seed)
    ratios = {}
    with contextlib.ExitStack() as stack:
        nodes = start_nodes(stack, args.ringhold, args.nodes, args.logged)
        ours = through(gather(nodes), nodes)
        theirs = start_valkey(stack, args.nodes, args.logged)
        for size_name, size in SIZES.items():
            for name, figure in rows(ours, theirs, round(size * random.uniform(0.85, 1.0))):
                ratios[f"{name}, {size_name}"] = figure
                print(f"{figure:6.2f}  {name}, {size_name}", flush=True)
    worst = min(ratios, key=ratios.__getitem__)
    print(f"geometric mean {statistics.geometric_mean(ratios.values()):.2f}, worst {ratios[worst]:.2f} ({worst})")


if __name__ == "__main__":
    main()

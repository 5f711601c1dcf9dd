#!/usr/bin/env python3
"""Runs commands on very large collections, and compares their replies and times with Valkey's.

A reply is compared by its first line and its length, because the order of elements may differ.
"""

import argparse
import statistics
import sys
import time

from run import Client, Servers

FILL = """for first = ARGV[2], ARGV[3] - 1, 1000 do
  local args = {}
  for n = first, first + 999 do
    if ARGV[1] == 'HSET' or ARGV[1] == 'ZADD' then args[#args + 1] = n end
    if ARGV[1] == 'XADD' then redis.call('XADD', KEYS[1], n + 1, 'f', 'v') else args[#args + 1] = 1e9 + n end
  end
  if args[1] then redis.call(ARGV[1], KEYS[1], unpack(args)) end
end"""
SCRIPT = "for n = 1, ARGV[1] do redis.call('ZADD', KEYS[1], n, n) end return redis.call('ZCARD', KEYS[1])"
# HALF is half the number of elements. The keys without a hash tag are likely on other nodes.
STEPS = {
    "HSET": "HGETALL k; COPY k {k}2; RENAME {k}2 {k}3; RENAME {k}3 a; RENAME a b; RENAME b c",
    "SADD": "SMEMBERS k; SUNIONSTORE {k}2 k; SINTERCARD 2 k {k}2; SUNIONSTORE a k b; SPOP k HALF",
    "ZADD": "ZRANGE k 0 -1; ZUNIONSTORE {k}2 1 k; ZREMRANGEBYSCORE k 0 HALF; ZPOPMIN {k}2 HALF",
    "RPUSH": "LRANGE k 0 -1; LREM k 0 none; SORT k LIMIT 0 10; SORT k DESC STORE {k}2",
    "XADD": "XRANGE k - +; XGROUP CREATE k g 0; XREADGROUP GROUP g c COUNT 500000 STREAMS k >; "
    "XGROUP DELCONSUMER k g c; XTRIM k MAXLEN HALF",
}
END = b"$3\r\nend\r\n"
CHUNK = 100_000


def timed(client: Client, words: list[str]) -> tuple[tuple[bytes, int], float]:
    """Returns the first line and the length of a command's reply, and the seconds that it took."""
    text = f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words)
    start = time.monotonic()
    client.socket.sendall(f"{text}ECHO end\r\n".encode())
    first, length, tail = client.file.readline(), 0, b""
    while not tail.endswith(END):
        data = client.file.read1(1 << 20)
        if not data:
            sys.exit(f"{words[0]}: the connection was closed after {first!r}")
        length, tail = length + len(data), tail[-len(END) :] + data
    return (first, length), time.monotonic() - start


def measure(client: Client, count: int) -> dict[str, tuple[tuple[bytes, int], float]]:
    client.socket.settimeout(300)
    results = {}
    for add, commands in STEPS.items():
        for first in range(0, count, CHUNK):
            fill = ["EVAL", FILL, "1", "k", add, str(first), str(min(first + CHUNK, count))]
            assert (reply := client.pipeline([fill])) == [("$", "-1")], reply
        for command in commands.split("; "):
            results[command] = timed(client, command.replace("HALF", str(count // 2)).split())
        client.pipeline([["FLUSHALL"]])
    results["a script with one ZADD each"] = timed(client, ["EVAL", SCRIPT, "1", "k", str(count)])
    return results


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("ringhold", help="path of the ringhold binary")
    parser.add_argument("--elements", type=int, default=1_000_000, help="a multiple of 1000")
    parser.add_argument("--nodes", type=int, action="append", help="default: 1 and 3")
    args = parser.parse_args()
    memory, passed, failed = f"{max(256, args.elements // 3900)}MiB", 0, 0
    with Servers() as servers:
        expected = measure(servers.valkey("valkey-server"), args.elements)
    for node_count in args.nodes or (1, 3):
        with Servers() as servers:
            limit = "--script-timeout=60"
            client, peer = servers.ringhold(args.ringhold, "n0", limit, memory=memory)
            for number in range(1, node_count):
                servers.ringhold(args.ringhold, f"n{number}", limit, "--join", peer, memory=memory)
            actual = measure(client, args.elements)
        ratios = []
        for command, (reply, seconds) in actual.items():
            wanted, reference = expected[command]
            problem = "" if reply == wanted else f"{reply} instead of {wanted}"
            print(f"{node_count} node(s)  {command:28} {seconds:6.2f} s, Valkey {reference:6.2f} s {problem}")
            passed, failed = passed + (not problem), failed + bool(problem)
            ratios.append(seconds / reference)
        print(f"{node_count} node(s): median {statistics.median(ratios):.2f} times Valkey's time")
    print(f"large: {passed} passed, {failed} failed")
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main())

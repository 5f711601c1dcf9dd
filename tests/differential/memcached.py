"""Sends the same random requests to memcached and to Ringhold, on one node and on three, and
compares the replies. Start it through .ci/memcached.

CAS values, the wording of errors and the passing of time are masked. The deliberate differences in
docs/guide/memcached.md are not generated."""

import argparse
import contextlib
import random
import re
import socket
import struct
import sys
import tempfile
from pathlib import Path

from cluster import cluster
from memcached_grammar import FAMILIES, HEADER, NOOP, Generator, packet
from nodes import HOST, TIMEOUT_SECONDS, spawn, wait_until

FAULT = re.compile("TRYAGAIN|INDOUBT|CLUSTERDOWN")
GET, FLUSH = 0x00, 0x08
# The opaque value of the no-op that follows each binary request.
FENCE = 0xFFFFFFFF


class TextClient:
    flush, fence = "flush_all\r\n", "mn\r\n"

    def __init__(self, connection):
        self.connection, self.input = connection, connection.makefile("rb")

    def pipeline(self, requests):
        """Returns the replies to each request. A no-op separates them, since some are quiet."""
        self.connection.sendall(
            "".join(it + self.fence for it in requests).encode("latin1")
        )
        return [list(iter(self.reply, None)) for _ in requests]

    def reply(self):
        line = self.input.readline().decode("latin1")
        if not line:
            raise EOFError("the server closed the connection")
        length = re.match(r"(?:VALUE \S+ \d+|VA) (\d+)", line)
        value = self.input.read(int(length[1]) + 2) if length else b""
        return None if line == "MN\r\n" else (line, value)

    def cas_of(self, key):
        line = self.pipeline([f"gets {key}\r\n"])[0][0][0]
        return int(line.split()[4]) if line.startswith("VALUE") else 1

    @staticmethod
    def masked(line, value):
        line = re.sub(r"^(CLIENT_ERROR) (?!cannot increment).*", r"\1", line)
        line = re.sub(r"(^VALUE \S+ \d+ \d+ | c)[1-9]\d*\b", r"\1#", line)
        return re.sub(
            r" t(\d+)\b", lambda ttl: f" t{round(int(ttl[1]), -3)}", line
        ), value


class BinaryClient(TextClient):
    flush, fence = packet(FLUSH), packet(NOOP, opaque=FENCE)

    def reply(self):
        *fields, status, length, opaque, cas = struct.unpack(
            HEADER, self.input.read(24)
        )
        body = self.input.read(length)
        return None if opaque == FENCE else (cas, status, fields, opaque, body)

    def cas_of(self, key):
        return self.pipeline([packet(GET, key)])[0][0][0] or 1

    @staticmethod
    def masked(cas, status, fields, opaque, body):
        key_length = fields[2]
        return cas > 0, status, fields, opaque, body[:key_length] if status else body


def run(family, seed, address):
    """Returns each request of a sequence with its raw and masked replies."""
    with socket.socket(
        socket.AF_UNIX if isinstance(address, str) else socket.AF_INET
    ) as connection:
        connection.settimeout(TIMEOUT_SECONDS)
        connection.connect(address)
        client = (BinaryClient if family == "binary" else TextClient)(connection)
        requests, replies = [], []

        def cas_of(key):
            replies.extend(client.pipeline(requests[len(replies) :]))
            return client.cas_of(key)

        generator = Generator(
            random.Random(f"{family} {seed}"), f"{family}{seed}", cas_of
        )
        for number in range(150):
            is_flush = number == 100 and seed % 4 == 0
            requests.append(client.flush if is_flush else getattr(generator, family)())
        replies.extend(client.pipeline(requests[len(replies) :]))
        client.input.close()
    return (
        requests,
        replies,
        [[client.masked(*it) for it in reply] for reply in replies],
    )


def difference(family, seed, reference, node):
    requests, _, expected = run(family, seed, reference)
    for _ in range(5):
        _, raw, actual = run(family, seed, (HOST, node.port("memcached")))
        # A stalled host can cause a failover, and these replies then are correct.
        if not FAULT.search(str(raw)):
            break
        wait_until("the keys are gone", lambda: node.send("FLUSHALL").startswith("+OK"))
    for request, one, other in zip(requests, expected, actual, strict=True):
        if one != other:
            lines = [
                f"{family} {seed}: {request!r}",
                f"  memcached {one}",
                f"  ringhold  {other}",
            ]
            return "\n".join(re.sub(r"(.)\1{9,}", r"\1…", line)[:300] for line in lines)
    return None


@contextlib.contextmanager
def memcached():
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        path = Path(folder, "socket")
        # The LRU thread makes the result of `ma` with T vary between runs.
        flags = ["-u", "root", "-m", "1024", "-o", "no_lru_maintainer", "-s", path]
        spawn(stack, ["memcached", *flags])
        wait_until("memcached listens", path.exists)
        yield str(path)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("ringhold", help="path of the ringhold binary")
    parser.add_argument("--seeds", type=int, default=15, help="sequences per family")
    parser.add_argument("--first-seed", type=int, default=0)
    args = parser.parse_args()
    seeds, results = range(args.first_seed, args.first_seed + args.seeds), []
    for count in (1, 3):
        with memcached() as reference, cluster(args.ringhold, count) as nodes:
            nodes[0].port("memcached")
            for family in FAMILIES:
                found = [
                    difference(family, it, reference, nodes[it % count]) for it in seeds
                ]
                for text in list(filter(None, found))[:5]:
                    print(f"{count} node(s), {text}", flush=True)
                results += found
    passed = results.count(None)
    print(f"memcached differential: {passed} passed, {len(results) - passed} failed")
    return int(passed < len(results))


if __name__ == "__main__":
    sys.exit(main())

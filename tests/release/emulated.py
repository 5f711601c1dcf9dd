"""A smoke test of a build for another CPU: one node serves, evicts, and restarts from a snapshot.

Usage: emulated.py EMULATOR BINARY
"""

import contextlib
import shlex
import sys
import tempfile
from pathlib import Path

from harness import ReleaseNode, free_ports

EXCHANGES = {
    "SET greeting hello": "+OK",
    "HSET hash a 1 b 2": ":2",
    "ZADD board 1.5 a 2.5 b": ":2",
    "PFADD sketch a b c": ":1",
    "PFCOUNT sketch": ":3",
    "EVAL \"return #cjson.encode({1, 2}) + redis.call('HLEN', KEYS[1])\" 1 hash": ":7",
    # An error unwinds through the C code of Lua.
    'EVAL "return pcall(error) and 1 or 0" 0': ":0",
}


def smoke_test(node: ReleaseNode, exe: Path) -> None:
    node.start(exe, "--snapshot-dir", "data", "--maxmemory-policy", "allkeys-lfu")
    for batch in range(20):
        writes = [f"SETRANGE large{batch}-{it} 100000 x" for it in range(50)]
        assert node.resp(*writes) == [":100001"] * len(writes)
    assert "evicted_keys:0" not in node.resp("INFO stats")
    replies = node.resp("FLUSHALL", *EXCHANGES)
    assert replies == ["+OK", *EXCHANGES.values()], replies
    node.stop()
    node.start(exe, "--snapshot-dir", "data")
    assert node.request("GET", "/v1/keys/greeting") == (200, b"hello")
    assert node.resp("ZSCORE board b", "DBSIZE") == ["$3", "2.5", ":4"]
    node.stop()


def main() -> None:
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        exe, command = Path(folder, "ringhold"), [sys.argv[1], str(Path(sys.argv[2]).resolve())]
        exe.write_text(f'#!/bin/sh\nexec {shlex.join(command)} "$@"\n')
        exe.chmod(0o755)
        node = ReleaseNode(stack, "a", Path(folder), free_ports(26000))
        smoke_test(node, exe)
    print("the emulated node serves, evicts and restarts", flush=True)


if __name__ == "__main__":
    main()

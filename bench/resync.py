#!/usr/bin/env python3
"""Measures what one of three nodes receives when it returns, beside a Valkey replica.

It counts all bytes on the loopback device, so run it in a network namespace of its own:
`unshare -rn sh -c 'ip link set lo up; bench/resync.py target/dist/ringhold'`. It needs Valkey's
programs in PATH."""

import argparse
import contextlib
import json
import os
import signal
import socket
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Callable
from pathlib import Path

from nodes import HOST, Node, Process, spawn, wait_until

VALUE_LEN = 1000
PIPELINE = 200
STALL_SECONDS = 1.5
RESP_PORT, HTTP_PORT, PEER_PORT = 7000, 7100, 7200


def start(stack: contextlib.ExitStack, command: str) -> Process:
    return spawn(stack, command.split(), stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)


def start_node(stack: contextlib.ExitStack, program: str, idx: int, flags: str) -> Node:
    """Starts a node with one thread on the fixed ports plus `idx`. Later nodes join node 0."""
    folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
    ports = {"resp": RESP_PORT + idx, "http": HTTP_PORT + idx, "peer": PEER_PORT + idx}
    flags += f" --join {HOST}:{PEER_PORT}" * (idx > 0)
    return Node(stack, f"n{idx}", folder, ports).start(program, "--threads", "1", *flags.split())


def wait_for(condition: Callable[[], bool]) -> None:
    wait_until(condition.__name__, condition, seconds=300, poll_seconds=0.1, ignoring=(OSError, KeyError))


def loopback_bytes() -> int:
    return int(Path("/proc/net/dev").read_text().split("lo:")[1].split()[0])


def write(keys: range) -> None:
    command = b"*3\r\n$3\r\nSET\r\n$9\r\n%09d\r\n$%d\r\n%s\r\n"
    with socket.create_connection(("127.0.0.1", RESP_PORT)) as conn, conn.makefile("rb") as replies:
        for at in range(0, len(keys), PIPELINE):
            batch = keys[at : at + PIPELINE]
            conn.sendall(b"".join(command % (key, VALUE_LEN, os.urandom(VALUE_LEN)) for key in batch))
            assert all(replies.readline() == b"+OK\r\n" for _ in batch)


def report(name: str, held_count: int, is_synced: Callable[[], bool]) -> None:
    """Prints the time and the traffic from now until the replicas are in sync."""
    began, before = time.monotonic(), loopback_bytes()
    wait_for(is_synced)
    share = (loopback_bytes() - before) / (held_count * VALUE_LEN)
    print(f"{name}: {time.monotonic() - began:.1f} s, {share:.1%} of its bytes", flush=True)


def is_replicated() -> bool:
    with urllib.request.urlopen(f"http://127.0.0.1:{HTTP_PORT}/v1/cluster?slots=false") as response:
        cluster = json.load(response)
    with urllib.request.urlopen(f"http://127.0.0.1:{HTTP_PORT + 2}/readyz"):
        return bool(cluster["degraded"] == 0)


def is_valkey_synced() -> bool:
    def info(port: int) -> str:
        words = ["valkey-cli", "-p", str(port), "INFO", "replication"]
        return subprocess.run(words, capture_output=True, text=True, check=False).stdout

    replica, primary = info(RESP_PORT + 1), info(RESP_PORT)
    offsets = [line for line in primary.split() if line.startswith("master_repl_offset")]
    return "master_link_status:up" in replica and any(line in replica.split() for line in offsets)


def ringhold(stack: contextlib.ExitStack, folder: str, program: str, held_count: int) -> None:
    def node(idx: int) -> Process:
        flags = f"--memory {2 * held_count * VALUE_LEN} --snapshot-dir {folder}/{idx} --fast-drain"
        return start_node(stack, program, idx, flags).process

    *_, last = map(node, range(3))
    keys = range(held_count * 3 // 2)
    wait_for(is_replicated)
    write(keys)
    wait_for(is_replicated)
    last.send_signal(signal.SIGSTOP)
    resume_at = time.monotonic() + STALL_SECONDS
    write(keys[::100])
    time.sleep(max(0, resume_at - time.monotonic()))
    last.send_signal(signal.SIGCONT)
    report("Ringhold, stall, 1% changed", held_count, is_replicated)
    for percent in 1, 20:
        last.terminate()
        last.wait()
        write(keys[:: 100 // percent])
        last = node(2)
        report(f"Ringhold, restart, {percent}% changed", held_count, is_replicated)


def valkey(stack: contextlib.ExitStack, folder: str, held_count: int) -> None:
    server = f"valkey-server --bind 127.0.0.1 --dir {folder} --repl-diskless-sync-delay 0"
    start(stack, f"{server} --port {RESP_PORT} --dbfilename primary.rdb")
    follow = f"{server} --port {RESP_PORT + 1} --replicaof 127.0.0.1 {RESP_PORT}"
    replica, keys = start(stack, follow), range(held_count)
    wait_for(is_valkey_synced)
    write(keys)
    wait_for(is_valkey_synced)
    for percent in 1, 20:
        replica.terminate()
        replica.wait()
        write(keys[:: 100 // percent])
        replica = start(stack, follow)
        report(f"Valkey, restart, {percent}% changed", held_count, is_valkey_synced)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", help="the ringhold binary")
    parser.add_argument("--mib", type=int, default=1024, help="MiB of values on each node")
    args = parser.parse_args()
    held_count = (args.mib << 20) // VALUE_LEN
    with tempfile.TemporaryDirectory() as folder:
        with contextlib.ExitStack() as stack:
            ringhold(stack, folder, args.program, held_count)
        with contextlib.ExitStack() as stack:
            valkey(stack, folder, held_count)


if __name__ == "__main__":
    main()

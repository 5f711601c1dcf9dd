#!/usr/bin/env python3
"""Measures what a backup of a full cache costs under steady writes, beside Valkey's BGSAVE.

It needs Valkey's programs in PATH, and the ports from 7000 to 7202."""

import argparse
import contextlib
import socket
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable
from pathlib import Path

from nodes import Process
from resync import (
    HTTP_PORT,
    RESP_PORT,
    VALUE_LEN,
    is_replicated,
    start,
    start_node,
    wait_for,
)

CONTROL_SECONDS = 5


def cli(command: str) -> str:
    words = ["valkey-cli", "-p", str(RESP_PORT), *command.split()]
    return subprocess.run(words, capture_output=True, text=True, check=False).stdout


def memory_kib(server: Process) -> int:
    """Returns the resident memory of a process, and what only its children hold."""

    def field(path: str, name: str) -> int:
        return int(Path(path).read_text().split(name)[1].split()[0])

    total = field(f"/proc/{server.pid}/status", "VmRSS:")
    for child in Path(f"/proc/{server.pid}/task/{server.pid}/children").read_text().split():
        with contextlib.suppress(OSError, IndexError):
            total += field(f"/proc/{child}/smaps_rollup", "Private_Dirty:")
    return total


def measure(name: str, servers: list[Process], work: Callable[[], object]) -> None:
    """Prints the time that `work` takes, the slowest write meanwhile, and the growth of memory."""
    done, waits, samples = threading.Event(), [0.0], [list(map(memory_kib, servers))]

    def probe() -> None:
        with socket.create_connection(("127.0.0.1", RESP_PORT)) as conn:
            while not done.wait(0.002):
                sent = time.monotonic()
                conn.sendall(b"SET probe%d v\r\n" % len(waits))
                conn.recv(1000)
                waits.append(time.monotonic() - sent)

    def sample() -> None:
        while not done.wait(0.2):
            samples.append(list(map(memory_kib, servers)))

    threading.Thread(target=probe).start()
    threading.Thread(target=sample).start()
    began = time.monotonic()
    try:
        work()
    finally:
        done.set()
    took, growth = time.monotonic() - began, max(max(it) / it[0] - 1 for it in zip(*samples, strict=True))
    print(f"{name}: {took:.1f} s, slowest write {1000 * max(waits):.0f} ms, memory {growth:+.1%}", flush=True)


def run(name: str, servers: list[Process], key_count: int, save: Callable[[], object]) -> None:
    load = f"valkey-benchmark -p {RESP_PORT} -t set -d {VALUE_LEN} -r {4 * key_count} -c 8"
    with contextlib.ExitStack() as stack:
        start(stack, f"{load} -P 32 -n {3 * key_count // 2}").wait()
        writer = start(stack, f"{load} -P 4 -n {2**31 - 1}")
        measure(f"{name}, no backup", servers, lambda: time.sleep(CONTROL_SECONDS))
        measure(name, servers, save)
        assert writer.poll() is None, "a write has failed"


def ringhold(stack: contextlib.ExitStack, folder: str, program: str, memory: int, count: int) -> None:
    flags = f"--memory {memory} --maxmemory-policy allkeys-lfu"
    nodes = [start_node(stack, program, idx, flags).process for idx in range(count)]
    wait_for(is_replicated if count > 1 else lambda: "PONG" in cli("PING"))
    backup = [program, "backup", f"{folder}/backup", "--endpoint", f"http://127.0.0.1:{HTTP_PORT}"]
    key_count = memory * count // min(count, 2) // VALUE_LEN
    run(f"Ringhold, nodes: {count}", nodes, key_count, lambda: subprocess.run(backup, check=True))


def valkey(stack: contextlib.ExitStack, folder: str, memory: int) -> None:
    def save() -> None:
        assert "started" in cli("BGSAVE")
        wait_for(lambda: "rdb_bgsave_in_progress:0" in cli("INFO persistence"))

    flags = f"--maxmemory {memory} --maxmemory-policy allkeys-lru --rdbcompression no --save 99999 1"
    server = start(stack, f"valkey-server --bind 127.0.0.1 --port {RESP_PORT} --dir {folder} {flags}")
    wait_for(lambda: "PONG" in cli("PING"))
    run("Valkey", [server], memory // VALUE_LEN, save)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", help="the ringhold binary")
    parser.add_argument("--mib", type=int, default=1024, help="MiB of memory on each node")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        for count in 1, 3:
            with contextlib.ExitStack() as stack:
                ringhold(stack, folder, args.program, args.mib << 20, count)
        with contextlib.ExitStack() as stack:
            valkey(stack, folder, args.mib << 20)


if __name__ == "__main__":
    main()

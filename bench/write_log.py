#!/usr/bin/env python3
"""Measures the write log of one node beside Valkey's append-only file with `appendfsync everysec`.

It needs Valkey's programs in PATH."""

import argparse
import contextlib
import socket
import statistics
import subprocess
import tempfile
import time
from pathlib import Path

from backup import memory_kib
from nodes import HOST, Process, free_port, send, spawn, wait_until

KEY_COUNT = 200_000
WRITE_COUNT = 1_000_000
LOAD_VALUE_LEN = 1000
COMPACTED_KEY_COUNT = 500_000
COMPACTION_COUNT = 3


class Server:
    """Ringhold or Valkey in a directory of its own."""

    def __init__(self, stack: contextlib.ExitStack, program: list[str], appendonly: str) -> None:
        self.stack, self.port = stack, free_port()
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        flags = f"--port {self.port} --maxmemory 4gb --io-threads 1 --appendonly {appendonly}"
        self.args = [*program, *flags.split(), "--save", ""]
        self.process = self.start()

    def start(self) -> Process:
        quiet = subprocess.DEVNULL
        process = spawn(self.stack, self.args, cwd=self.folder, stdout=quiet, stderr=quiet)
        wait_until(
            "the server has loaded its keys",
            lambda: send(self.port, "DBSIZE").startswith(":"),
            poll_seconds=0.01,
            ignoring=(OSError,),
        )
        return process

    def cpu_seconds(self) -> float:
        """Returns the CPU time of all threads, and of the children that have ended."""
        fields = Path(f"/proc/{self.process.pid}/stat").read_text().rpartition(")")[2].split()
        return sum(map(int, fields[11:15])) / 100

    def write(self, count: int, key_count: int, value_len: int, *more: str) -> None:
        flags = f"-p {self.port} -t set -P 16 -n {count} -r {key_count} -d {value_len} -q"
        subprocess.run(["valkey-benchmark", *flags.split(), *more], check=True, capture_output=True)

    def files_len(self) -> int:
        return sum(path.stat().st_size for path in self.folder.rglob("*") if path.is_file())


def write_cost_ns(program: list[str], appendonly: str) -> float:
    with contextlib.ExitStack() as stack:
        server = Server(stack, program, appendonly)
        server.write(2 * KEY_COUNT, KEY_COUNT, 100)
        before = server.cpu_seconds()
        server.write(WRITE_COUNT, KEY_COUNT, 100)
        return (server.cpu_seconds() - before) * 1e9 / WRITE_COUNT


def report_load(name: str, program: list[str], size_mib: int) -> None:
    with contextlib.ExitStack() as stack:
        server, count = Server(stack, program, "yes"), (size_mib << 20) // LOAD_VALUE_LEN
        server.write(count, count, LOAD_VALUE_LEN, "--sequential")
        time.sleep(2)
        keys = send(server.port, "DBSIZE")
        server.process.kill()
        server.process.wait()
        files_mib, began = server.files_len() >> 20, time.monotonic()
        server.process = server.start()
        took = time.monotonic() - began
        assert send(server.port, "DBSIZE") == keys, "keys are missing"
        print(f"{name}: {size_mib} MiB take {files_mib} MiB of files, and load in {took:.2f} s")


def probe_compaction(server: Server) -> tuple[list[float], int, int]:
    """Returns the waits of single writes during the next compaction, and the most memory in KiB
    and the most bytes of files meanwhile."""

    def is_compacting() -> bool:
        return "aof_rewrite_in_progress:1" in send(server.port, "INFO persistence")

    wait_until("a compaction begins", is_compacting, poll_seconds=0.05)
    waits, peak_kib, peak_len = [], 0, 0
    with socket.create_connection((HOST, server.port)) as conn:
        while is_compacting():
            peak_kib = max(peak_kib, memory_kib(server.process))
            with contextlib.suppress(FileNotFoundError):
                peak_len = max(peak_len, server.files_len())
            for _ in range(100):
                time.sleep(0.001)
                sent = time.monotonic()
                conn.sendall(b"SET probe v\r\n")
                assert conn.recv(100) == b"+OK\r\n"
                waits.append(time.monotonic() - sent)
    return waits, peak_kib, peak_len


def report_compaction(name: str, program: list[str]) -> None:
    with contextlib.ExitStack() as stack:
        server, count = Server(stack, program, "yes"), COMPACTED_KEY_COUNT
        server.write(count, count, LOAD_VALUE_LEN, "--sequential")
        wait_until("no compaction runs", lambda: "progress:1" not in send(server.port, "INFO persistence"))
        resting_kib, data_len = memory_kib(server.process), count * LOAD_VALUE_LEN
        flags = f"-p {server.port} -t set -c 8 -P 4 -n {2**31 - 1} -r {count} -d {LOAD_VALUE_LEN}"
        spawn(stack, ["valkey-benchmark", *flags.split()], stdout=subprocess.DEVNULL)
        rounds = [probe_compaction(server) for _ in range(COMPACTION_COUNT)]
        waits = [wait for waits, _, _ in rounds for wait in waits]
        extra = (max(kib for _, kib, _ in rounds) - resting_kib) * 1024 / data_len
        files = max(files_len for _, _, files_len in rounds) / data_len
        p99_ms, max_ms = 1000 * statistics.quantiles(waits, n=100)[-1], 1000 * max(waits)
        print(
            f"{name}: during a compaction, p99 is {p99_ms:.1f} ms and the slowest write {max_ms:.0f} ms, "
            f"with extra memory of {extra:.0%} and files of {files:.1f} times the data"
        )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("exe", type=Path, help="the Ringhold binary")
    parser.add_argument("--rounds", type=int, default=3)
    args = parser.parse_args()
    programs = {"Ringhold": [str(args.exe.absolute()), "redis-server"], "Valkey": ["valkey-server"]}
    costs: dict[tuple[str, str], list[float]] = {}
    for _ in range(args.rounds):
        for name, program in programs.items():
            for appendonly in "no", "yes":
                costs.setdefault((name, appendonly), []).append(write_cost_ns(program, appendonly))
    for name in programs:
        without, logged = (statistics.median(costs[name, mode]) for mode in ("no", "yes"))
        print(f"{name}: a SET takes {without:.0f} ns of CPU time, and {logged:.0f} ns with the log")
    for name, program in programs.items():
        report_compaction(name, program)
    for size_mib in 100, 1024:
        for name, program in programs.items():
            report_load(name, program, size_mib)


if __name__ == "__main__":
    main()

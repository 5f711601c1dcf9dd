#!/usr/bin/env python3
"""Compares the rate at which `ringhold import --follow` applies writes with the highest rate at
which its source takes them. It needs Valkey's programs in PATH, and uses only loopback."""

import argparse
import contextlib
import os
import re
import signal
import socket
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator

WORKLOADS = {
    "SET": "SET k:__rand_int__ " + "v" * 100,
    "SET with a TTL": "SET k:__rand_int__ " + "v" * 100 + " EX 3600",
    "HINCRBY": "HINCRBY h:__rand_int__ f 1",
}
REQUESTS = 500_000


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return int(listener.getsockname()[1])


@contextlib.contextmanager
def running(command: str, folder: str) -> Iterator[subprocess.Popen[bytes]]:
    quiet = subprocess.DEVNULL
    with subprocess.Popen(command.split(), stdout=quiet, stderr=quiet, cwd=folder) as process:
        try:
            yield process
        finally:
            process.kill()


def await_reply(port: int, command: str, pattern: str) -> None:
    for _ in range(600):
        words = f"valkey-cli -p {port} {command}".split()
        if re.search(pattern, subprocess.run(words, capture_output=True, text=True, check=False).stdout):
            return
        time.sleep(0.1)
    raise TimeoutError(command)


def measure(program: str, node_count: int, command: str) -> tuple[float, float, int]:
    """Returns the writes per second of the source and of the follower, and the latter's peak MiB."""
    with contextlib.ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory())
        source, target, peer = free_port(), free_port(), free_port()
        stack.enter_context(running(f"valkey-server --port {source} --bind 127.0.0.1", folder))
        for idx in range(node_count):
            own = f"--resp 127.0.0.1:{target} --peer 127.0.0.1:{peer}"
            joining = f"--resp 127.0.0.1:0 --peer 127.0.0.1:0 --join 127.0.0.1:{peer}"
            flags = f"--node n{idx} --threads 1 --memory 1GiB --http 127.0.0.1:0 --resp-cluster 127.0.0.1:0"
            stack.enter_context(running(f"{program} serve {flags} {joining if idx else own}", folder))
        await_reply(target, "INFO cluster", f"nodes_alive:{node_count}")
        await_reply(source, "CONFIG SET repl-diskless-sync-delay 0", "OK")
        time.sleep(3)
        urls = f"redis://127.0.0.1:{source} --endpoint redis://127.0.0.1:{target}"
        follower = stack.enter_context(running(f"{program} import --follow {urls}", folder))
        await_reply(source, "WAIT 1 100", "1")
        await_reply(source, "INFO replication", "state=online")
        # The two sides take turns, so that each has the whole machine.
        follower.send_signal(signal.SIGSTOP)
        load = f"valkey-benchmark -p {source} -q -P 32 -c 20 -r 100000 -n {REQUESTS} {command}"
        report = subprocess.run(load.split(), capture_output=True, text=True, check=True).stdout
        start = time.monotonic()
        follower.send_signal(signal.SIGCONT)
        follower.send_signal(signal.SIGINT)
        _, status, usage = os.wait4(follower.pid, 0)
        seconds = time.monotonic() - start
        assert status == 0, "the follower failed"
        subprocess.run(f"{program} import --verify {urls}".split(), capture_output=True, check=True)
        return float(re.findall(r"([\d.]+) requests per", report)[-1]), REQUESTS / seconds, usage.ru_maxrss >> 10


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("ringhold", help="path of a release build")
    parser.add_argument("--rounds", type=int, default=3)
    args = parser.parse_args()
    for name, command in WORKLOADS.items():
        for count in 1, 3:
            runs = [measure(os.path.abspath(args.ringhold), count, command) for _ in range(args.rounds)]
            source, follower, peak = (statistics.median(it) for it in zip(*runs, strict=True))
            ratios = sorted(it[1] / it[0] for it in runs)
            spread = f"{statistics.median(ratios):.2f} ({ratios[0]:.2f}–{ratios[-1]:.2f})"
            print(f"| {name} | {count} | {source:,.0f} | {follower:,.0f} | {spread} | {peak} |", flush=True)


if __name__ == "__main__":
    main()

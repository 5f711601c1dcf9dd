#!/usr/bin/env python3
"""Compares the rate at which `ringhold import --follow` applies writes with the highest rate at
which its source takes them. It needs Valkey's programs in PATH, and uses only loopback."""

import argparse
import contextlib
import os
import re
import signal
import statistics
import subprocess
import tempfile
import time
from pathlib import Path

from nodes import Node, free_port, send, wait_until
from resync import start

WORKLOADS = {
    "SET": "SET k:__rand_int__ " + "v" * 100,
    "SET with a TTL": "SET k:__rand_int__ " + "v" * 100 + " EX 3600",
    "HINCRBY": "HINCRBY h:__rand_int__ f 1",
}
REQUESTS = 500_000


def await_reply(port: int, command: str, text: str) -> None:
    # The last reply is that of QUIT.
    def has_text() -> bool:
        return text in send(port, command).removesuffix("+OK\n")

    wait_until(text, has_text, seconds=60, ignoring=(OSError,))


def measure(program: str, node_count: int, command: str) -> tuple[float, float, int]:
    """Returns the writes per second of the source and of the follower, and the latter's peak MiB."""
    with contextlib.ExitStack() as stack:
        folder, source = Path(stack.enter_context(tempfile.TemporaryDirectory())), free_port()
        start(stack, f"valkey-server --port {source} --bind 127.0.0.1 --dir {folder}")
        flags = "--threads", "1", "--memory", "1GiB"
        first = Node(stack, "n0", folder).start(program, *flags)
        for idx in range(1, node_count):
            Node(stack, f"n{idx}", folder).start(program, *flags, *first.join_flags())
        target = first.port("resp")
        await_reply(target, "INFO cluster", f"nodes_alive:{node_count}")
        await_reply(source, "CONFIG SET repl-diskless-sync-delay 0", "+OK")
        time.sleep(3)
        urls = f"redis://127.0.0.1:{source} --endpoint redis://127.0.0.1:{target}"
        follower = start(stack, f"{program} import --follow {urls}")
        await_reply(source, "WAIT 1 100", ":1")
        await_reply(source, "INFO replication", "state=online")
        # The two sides take turns, so that each has the whole machine.
        follower.send_signal(signal.SIGSTOP)
        load = f"valkey-benchmark -p {source} -q -P 32 -c 20 -r 100000 -n {REQUESTS} {command}"
        report = subprocess.run(load.split(), capture_output=True, text=True, check=True).stdout
        began = time.monotonic()
        follower.send_signal(signal.SIGCONT)
        follower.send_signal(signal.SIGINT)
        _, status, usage = os.wait4(follower.pid, 0)
        seconds = time.monotonic() - began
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

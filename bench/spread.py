#!/usr/bin/env python3
"""Measures a MULTI of ten keys on three nodes, spread and colocated, beside a Valkey with a replica.

It needs Valkey's programs in PATH."""

import argparse
import contextlib
import json
import statistics
import subprocess

from caching import Servers, configure, fetch, ringhold
from resync import RESP_PORT, start, wait_for

VALKEY_PORT = RESP_PORT + 10
ROUND_COUNT = 5
TRANSACTION = "MULTI ; " + f"SET s:__rand_int__ {'x' * 100} ; " * 10 + "EXEC"


def replicated_valkey(stack: contextlib.ExitStack) -> Servers:
    server = "valkey-server --bind 127.0.0.1 --save 9999 9 --repl-diskless-load on-empty-db"
    primary = start(stack, f"{server} --port {VALKEY_PORT} --repl-diskless-sync-delay 0")
    replica = start(stack, f"{server} --port {VALKEY_PORT + 1} --replicaof 127.0.0.1 {VALKEY_PORT}")
    wait_for(lambda: subprocess.getoutput(f"valkey-cli -p {VALKEY_PORT} wait 1 100") == "1")
    return Servers([primary.pid, replica.pid])


def round_ns(servers: Servers, port: int) -> int:
    before = servers.cpu_ns()
    flags = f"-p {port} -c 16 -n 60000 -P 12 -r 10000 -- {TRANSACTION}"
    subprocess.run(["valkey-benchmark", *flags.split()], check=True, capture_output=True)
    return servers.cpu_ns() - before


def compare(name: str, ours: Servers, theirs: Servers) -> None:
    ratios = [round_ns(ours, RESP_PORT) / round_ns(theirs, VALKEY_PORT) for _ in range(ROUND_COUNT)]
    figure = f"{statistics.median(ratios):.1f} ({min(ratios):.1f} to {max(ratios):.1f})"
    homes = json.loads(fetch(0, "/v1/cluster/colocation"))["namespaces"]
    print(f"{name}: {figure} times Valkey's CPU time, with the homes {homes}", flush=True)


def main(exe: str) -> None:
    with ringhold(exe, 3) as ours, contextlib.ExitStack() as stack:
        theirs = replicated_valkey(stack)
        configure(colocation={"learning": False})
        compare("learning off", ours, theirs)
        configure(colocation={"learning": True})
        compare("learning on", ours, theirs)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("ringhold", help="path of the ringhold binary")
    main(parser.parse_args().ringhold)

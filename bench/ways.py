#!/usr/bin/env python3
"""Measures the three ways to connect to three nodes, beside a Valkey with a replica.

It needs Valkey's programs in PATH."""

import argparse
import contextlib
import json
import statistics
import subprocess

from caching import Servers, fetch, is_settled
from resync import RESP_PORT, start_node, wait_for
from spread import VALKEY_PORT, replicated_valkey

CLUSTER_PORT = RESP_PORT + 20
NODE_COUNT = 3
ROUND_COUNT = 3
SET = f"SET s:__rand_int__ {'x' * 100} EX 3600"
GET = "GET s:__rand_int__"
# The arguments of valkey-benchmark. The reads come second, so that they hit.
SHAPES = {
    "SET": f"-n 20000 -- {SET}",
    "GET": f"-n 20000 -- {GET}",
    "SET, pipeline 16": f"-n 96000 -P 16 -- {SET}",
    "GET, pipeline 16": f"-n 192000 -P 16 -- {GET}",
}


def start_cluster(stack: contextlib.ExitStack, exe: str, flags: str) -> Servers:
    pids = []
    for idx in range(NODE_COUNT):
        own = f"{flags} --resp-cluster 127.0.0.1:{CLUSTER_PORT + idx}"
        pids.append(start_node(stack, exe, idx, own).process.pid)
        wait_for(lambda: is_settled(len(pids)))
    return Servers(pids)


def round_ns(servers: Servers, flags: str) -> int:
    before = servers.cpu_ns()
    command = f"valkey-benchmark -c 18 -r 10000 {flags}"
    subprocess.run(command.split(), check=True, capture_output=True)
    return servers.cpu_ns() - before


def compare(way: str, ours: Servers, theirs: Servers, target: str) -> None:
    for name, shape in SHAPES.items():
        # The benchmark's cluster mode replaces this tag by one of the node that it sends to.
        own = shape.replace("s:", "s:{tag}") if "--cluster" in target else shape
        ratios = [
            round_ns(theirs, f"-p {VALKEY_PORT} {shape}") / round_ns(ours, f"{target} {own}")
            for _ in range(ROUND_COUNT)
        ]
        print(f"{way}, {name}: {statistics.median(ratios):.2f}", flush=True)


def main(exe: str) -> None:
    with contextlib.ExitStack() as valkey:
        theirs = replicated_valkey(valkey)
        with contextlib.ExitStack() as stack:
            ours = start_cluster(stack, exe, "")
            compare("plain clients", ours, theirs, f"-p {RESP_PORT}")
            compare("cluster clients", ours, theirs, f"--cluster -p {CLUSTER_PORT}")
        with contextlib.ExitStack() as stack:
            ours = start_cluster(stack, exe, "--single-layout default")
            primary = json.loads(fetch(0, "/v1/cluster/locate/s"))["primary"]
            idx = int(primary["name"].removeprefix("n"))
            compare("on the primary", ours, theirs, f"-p {RESP_PORT + idx}")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("ringhold", help="path of the ringhold binary")
    main(parser.parse_args().ringhold)

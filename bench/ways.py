#!/usr/bin/env python3
"""Measures the ways to connect to three nodes, and their idle time, beside Valkey.

A figure is Valkey's CPU time divided by Ringhold's. It needs Valkey's programs in PATH."""

import argparse
import contextlib
import csv
import statistics
import subprocess
import time
from typing import NamedTuple

from deployments import (
    Servers,
    gather,
    start_nodes,
    start_valkey,
    start_valkey_server,
    through,
)
from nodes import HOST, free_port, send, wait_until

NODE_COUNT = 3
ROUND_COUNT = 3
IDLE_SECONDS = 5
SET = f"SET s:__rand_int__ {'x' * 100} EX 3600"
GET = "GET s:__rand_int__"
# The arguments of valkey-benchmark. The reads come second, so that they hit.
SHAPES = {
    "SET": f"-c 18 -n 20000 -- {SET}",
    "GET": f"-c 18 -n 20000 -- {GET}",
    "SET, pipeline 16": f"-c 18 -n 96000 -P 16 -- {SET}",
    "GET, pipeline 16": f"-c 18 -n 192000 -P 16 -- {GET}",
}
# The benchmark's cluster mode needs a connection for each node.
SERIAL_SHAPES = {
    "SET, one at a time": f"-c 1 -n 10000 -- {SET}",
    "GET, one at a time": f"-c 1 -n 10000 -- {GET}",
}


class Target(NamedTuple):
    servers: Servers
    listener: str = "resp"


class Round(NamedTuple):
    cpu_ns: int
    median_ms: float


def start_valkey_cluster(stack: contextlib.ExitStack) -> Servers:
    """Starts as many primaries as Ringhold has nodes, and a replica for each."""
    ports = [free_port() for _ in range(2 * NODE_COUNT)]
    flags = ["--save", "", "--repl-diskless-sync-delay", "0", "--cluster-enabled", "yes", "--cluster-port"]
    pids = [start_valkey_server(stack, port, *flags, str(free_port())) for port in ports]

    def await_all(command: str, text: str) -> None:
        wait_until(f"{command} has {text}", lambda: all(text in send(it, command) for it in ports), ignoring=(OSError,))

    await_all("PING", "PONG")
    addresses = [f"{HOST}:{it}" for it in ports]
    create = ["valkey-cli", "--cluster", "create", *addresses, "--cluster-replicas", "1", "--cluster-yes"]
    subprocess.run(create, check=True, capture_output=True)
    await_all("CLUSTER INFO", "cluster_state:ok")
    await_all("ROLE", HOST)
    return Servers(pids, {"resp-cluster": ports[0]})


def run_round(target: Target, shape: str) -> Round:
    if target.listener == "resp-cluster":
        # The benchmark replaces this tag by one of the node that it sends to.
        shape = "--cluster " + shape.replace("s:", "s:{tag}")
    before = target.servers.cpu_ns()
    command = f"valkey-benchmark --csv -r 10000 -p {target.servers.ports[target.listener]} {shape}"
    lines = subprocess.run(command.split(), check=True, capture_output=True, text=True).stdout.splitlines()
    row = next(csv.DictReader(lines[-2:]))
    return Round(target.servers.cpu_ns() - before, float(row["p50_latency_ms"]))


def compare(way: str, ours: Target, theirs: Target, shapes: dict[str, str]) -> None:
    for name, shape in shapes.items():
        rounds = [(run_round(ours, shape), run_round(theirs, shape)) for _ in range(ROUND_COUNT)]
        ratio = statistics.median(other.cpu_ns / own.cpu_ns for own, other in rounds)
        own_ms, other_ms = (statistics.median(it.median_ms for it in side) for side in zip(*rounds, strict=True))
        print(f"{way}, {name}: {ratio:.2f}, median latency {own_ms:.3f} ms against {other_ms:.3f}", flush=True)


def compare_idle(ours: Servers, pair: Servers) -> None:
    """The pair gets three Sentinels, without which it would not fail over."""
    monitor = ["--sentinel", "monitor", "mymaster", HOST, str(pair.ports["resp"]), "2"]
    with contextlib.ExitStack() as stack:
        sentinels = [start_valkey_server(stack, free_port(), *monitor) for _ in range(NODE_COUNT)]
        sides = ours, Servers(pair.pids + sentinels, pair.ports)
        time.sleep(IDLE_SECONDS)
        before = [it.cpu_ns() for it in sides]
        time.sleep(IDLE_SECONDS)
        own, other = ((it.cpu_ns() - ns) / 1e6 / IDLE_SECONDS for it, ns in zip(sides, before, strict=True))
    print(f"idle: {other / own:.2f}, {own:.0f} ms per second against {other:.0f}", flush=True)


def main(exe: str) -> None:
    with contextlib.ExitStack() as valkey:
        pair = Target(start_valkey(valkey, 2))
        with contextlib.ExitStack() as stack:
            nodes = start_nodes(stack, exe, NODE_COUNT)
            home = gather(nodes)
            other = next(node for node in nodes if node is not home)
            for way, entry in ("on the home", home), ("on another node", other):
                compare(way, Target(through(entry, nodes)), pair, SHAPES | SERIAL_SHAPES)
            compare_idle(through(home, nodes), pair.servers)
        with contextlib.ExitStack() as stack:
            nodes = start_nodes(stack, exe, NODE_COUNT)
            nodes[0].cli("ns", "update", "default", "--learning", "off").check_returncode()
            nodes[0].cli("rebalance").check_returncode()
            spread = through(nodes[0], nodes)
            compare("spread", Target(spread), pair, SHAPES | SERIAL_SHAPES)
            direct = Target(spread, "resp-cluster")
            compare("cluster clients", direct, pair, SHAPES)
            cluster = Target(start_valkey_cluster(stack), "resp-cluster")
            compare("cluster clients against Valkey Cluster", direct, cluster, SHAPES)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("ringhold", help="path of the ringhold binary")
    main(parser.parse_args().ringhold)

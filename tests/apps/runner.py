"""Runs the application scenarios. Start it through .ci/apps, which installs their libraries."""

import contextlib
import itertools
import os
import re
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

from cluster import AppNode, Relay, cluster, stand_in
from nodes import wait_until

SCENARIOS = {file.stem: file for file in sorted(Path(__file__).parent.glob("scenarios/*.*"))}
INTERPRETERS = {
    ".js": ["node"],
    ".php": ["php", "-d", "zend.assertions=1", "-d", "assert.exception=1"],
    ".py": [sys.executable],
    ".rb": ["ruby", "-W0"],
}
# A scenario gets the listener of the first of these variables that it names, or else PORT.
PORT_VARIABLES = {"MEMCACHED_PORT": "memcached", "HTTP_PORT": "http"}
# This only ends a scenario that hangs. The longest one takes minutes on a busy host.
SCENARIO_SECONDS_MAX = 900
# The quick run kills a node only under these scenarios.
ALWAYS_KILLED = {"redis-py-retry", "upstash-rest"}
# These scenarios store no keys, or take too long, for `run_with_kill`.
NEVER_KILLED = {"channels-redis-pubsub", "laravel-queue-backlog", "redis-py-pubsub"}
# These libraries demand an eviction policy, which Redis has with each of these flags.
POLICY_CHECKERS = {"symfony-cache-tags"}
POLICY_FLAGS = ["", "--maxmemory 64mb", "--maxmemory-policy volatile-lru"]
# A node is suspended for this long before it is killed, so that it dies with requests in flight.
SUSPENSION_SECONDS = 0.05
# Valkey sends these errors too. Libraries load scripts on demand, and probe for features.
EXPECTED_ERRORS = "^NOSCRIPT|MAINT_NOTIFICATIONS"


def run(name: str, node: AppNode, before_request: Callable[[range], None] = lambda _: None) -> str:
    """Runs a scenario on empty databases. Returns what went wrong, or an empty string."""
    wait_until("the databases are empty", lambda: node.send("FLUSHALL").startswith("+OK"))
    node.send('CONFIG SET notify-keyspace-events ""')
    file = SCENARIOS[name]
    source = file.read_text()
    named = (pair for pair in PORT_VARIABLES.items() if pair[0] in source)
    variable, listener = next(named, ("PORT", "resp"))
    with contextlib.closing(Relay(node, listener, before_request)) as relay:
        result = subprocess.run(
            ["timeout", str(SCENARIO_SECONDS_MAX), *INTERPRETERS[file.suffix], str(file)],
            env=os.environ | {variable: str(relay.port)},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            errors="replace",
            check=False,
        )
    problems = sorted({error for error in relay.errors if not re.search(EXPECTED_ERRORS, error)})
    if result.returncode:
        problems += [f"exit status {result.returncode}", (result.stdout + result.stderr)[-2000:]]
    return "\n".join(problems)


def run_with_kill(name: str, nodes: list[AppNode]) -> str:
    """Runs a scenario once to find the node with most of its keys, and again to kill that node."""
    # Samples are indexed by the bytes sent so far, because the number of reads differs between runs.
    samples: dict[int, dict[AppNode, int]] = {}

    def take_sample(read: range) -> None:
        samples[read.start] = {node: node.key_count() for node in nodes}

    if problem := run(name, nodes[0], take_sample):
        return problem
    entry, _, victim = sorted(nodes, key=lambda node: sum(it[node] for it in samples.values()))
    with_keys = [position for position, sample in samples.items() if sample[victim]]
    killer = threading.Timer(SUSPENSION_SECONDS, victim.kill)

    def kill_midway(read: range) -> None:
        if with_keys[len(with_keys) // 2] in read:
            victim.process.send_signal(signal.SIGSTOP)
            killer.start()

    # Both runs must send the same requests, including those that load scripts.
    nodes[0].send("SCRIPT FLUSH")
    problem = run(name, entry, kill_midway)
    if killer.is_alive():
        killer.join()
    return problem or ("" if victim.process.poll() else "the scenario ended before the kill")


def results(exe: str, names: list[str], killed: list[str]) -> Iterator[tuple[str, str]]:
    with cluster(exe, 1) as nodes:
        for name in names:
            yield f"{name}, one node", run(name, nodes[0])
    with cluster(exe, 3) as nodes:
        for name, node in zip(names, itertools.cycle(nodes)):
            yield f"{name}, three nodes", run(name, node)
    for name, flags in itertools.product(POLICY_CHECKERS.intersection(names), POLICY_FLAGS):
        with stand_in(exe, flags.split()) as node:
            yield f"{name}, redis-server {flags}", run(name, node)
    for name in killed:
        with cluster(exe, 3) as nodes:
            yield f"{name}, node killed", run_with_kill(name, nodes)


def main(exe: str, mode: str, *chosen: str) -> int:
    if unknown := set(chosen) - set(SCENARIOS):
        sys.exit(f"unknown scenario {', '.join(unknown)}: choose from {', '.join(SCENARIOS)}")
    names = list(chosen or SCENARIOS)
    killed = [name for name in names if mode == "all" or name in ALWAYS_KILLED]
    killed = [name for name in killed if name not in NEVER_KILLED]
    passed = []
    for title, problem in results(exe, names, killed):
        print(f"FAIL {title}\n{problem}" if problem else f"ok   {title}", flush=True)
        passed.append(not problem)
    print(f"{sum(passed)} of {len(passed)} runs passed")
    return int(not all(passed))


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))

"""Kills and freezes nodes under load. The clients of the surviving node must see only pauses.

Start it with `.ci/apps failover`.
"""

import argparse
import contextlib
import itertools
import shutil
import signal
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from brokers import Ringhold
from cluster import AppNode
from nodes import wait_until
from queue_failover import LIBRARIES, LOGS, Application

# The leadership ends up on the survivor, so a new cluster starts after this many kills.
KILLS_PER_CLUSTER = 10
# The queues alternate between a sharded database and a single one.
DATABASES = (1, 2)
FREEZE_SECONDS = 2
PAUSE_SECONDS = 0.003
KEYS = range(12)
SCRIPT = "return redis.call('INCR', KEYS[1])"
# Each connection's listener, its first request and reply, and those for key {0} in round {1}.
CONVERSATIONS = [
    ("resp", "SELECT 0|", "+OK|", "INCR a{0}|INCRBY a{0} 0|", ":{1}|:{1}|"),
    ("resp", "SELECT 0|", "+OK|", "MULTI|INCR b{0}|EXEC|", "+OK|+QUEUED|*1|:{1}|"),
    ("resp", "SELECT 0|", "+OK|", "MSET c{0} 1 d{0} 1|DEL c{0} d{0}|", "+OK|:2|"),
    ("resp", "SELECT 2|", "+OK|", f'EVAL "{SCRIPT}" 1 e{{0}}|', ":{1}|"),
    ("resp", "SELECT 0|", "+OK|", "MULTI|INCR h{0}|DECR i{0}|EXEC|", "+OK|+QUEUED|+QUEUED|*2|:{1}|:-{1}|"),
    ("memcached", "set f{0} 0 0 1|0|", "STORED|", "incr f{0} 1|", "{1}|"),
]


class OneSurvivor(Ringhold):
    """All connections go to one node. A data node soon has the queues, and a standby never does."""

    def __init__(self, stack: contextlib.ExitStack, exe: str, *, is_standby: bool) -> None:
        super().__init__(stack, exe)
        self.survivor = self.nodes[self.primary_idx() - 1]
        if is_standby:
            standby = AppNode(stack, "standby", self.survivor.folder)
            self.survivor = standby.start(exe, "--standby", *self.survivor.join_flags())
            wait_until("the standby serves", lambda: self.survivor.send("GET k").startswith("$"))

    def port(self) -> int:
        return self.survivor.port("resp")

    def restart(self, idx: int) -> None:
        super().restart(idx)
        wait_until("the survivor has caught up", lambda: self.survivor.is_settled(3))

    def freeze(self, idx: int) -> None:
        self.nodes[idx].process.send_signal(signal.SIGSTOP)
        time.sleep(FREEZE_SECONDS)
        self.nodes[idx].process.send_signal(signal.SIGCONT)
        wait_until("the cluster has settled", lambda: all(it.is_settled(3) for it in self.nodes))


def pipeline(
    stack: contextlib.ExitStack, node: AppNode, row: tuple[str, ...]
) -> Callable[[int], None]:
    connection = stack.enter_context(node.connect(row[0]))
    lines = connection.makefile()

    def exchange(number: int, forms: tuple[str, ...] = row[3:]) -> None:
        requests, replies = ("".join(it.format(key, number) for key in KEYS) for it in forms)
        connection.sendall(requests.replace("|", "\r\n").encode())
        for expected in replies.split("|")[:-1]:
            line = lines.readline().rstrip()
            assert line == expected, f"{forms[0]} got {line!r}, not {expected!r}"

    exchange(0, row[1:3])
    return exchange


def http_counters(stack: contextlib.ExitStack, node: AppNode) -> Callable[[int], None]:
    http = node.connect_http()
    stack.callback(http.close)

    def exchange(number: int) -> None:
        for key in KEYS:
            http.request("POST", f"/v1/keys/g{key}:incr")
            body = http.getresponse().read().decode().strip()
            assert body == str(number), f"HTTP got {body!r}, not {number}"

    return exchange


def repeat(exchange: Callable[[int], None], is_over: threading.Event) -> tuple[int, float]:
    """Returns the number of rounds and the longest one's seconds."""
    longest = 0.0
    for number in itertools.count(1):
        start = time.monotonic()
        exchange(number)
        longest = max(longest, time.monotonic() - start)
        if is_over.wait(PAUSE_SECONDS):
            break
    return number, longest


def trial(stack: contextlib.ExitStack, broker: OneSurvivor, kill_count: int, database: int) -> None:
    is_over, apps = threading.Event(), []
    shutil.rmtree(LOGS / "survivor", ignore_errors=True)
    for library in LIBRARIES:
        apps.append(Application(library, broker, LOGS / "survivor" / library.name, database))
        stack.callback(apps[-1].close)
    clients = [pipeline(stack, broker.survivor, row) for row in CONVERSATIONS]
    clients.append(http_counters(stack, broker.survivor))
    pool = stack.enter_context(ThreadPoolExecutor(len(clients)))
    stack.callback(is_over.set)
    results = [pool.submit(repeat, client, is_over) for client in clients]
    victims = [idx for idx, node in enumerate(broker.nodes) if node is not broker.survivor]
    hit_count = 0
    for number, fault in enumerate([broker.replace] * kill_count + [broker.freeze]):
        for app in apps:
            app.await_growth("run")
        primary = broker.primary_idx()
        victim = primary if primary in victims and number % 3 else victims[number % 2]
        hit_count += victim == primary
        apps[number % len(apps)].await_growth("acknowledged")
        fault(victim)
    is_over.set()
    rounds, pauses = zip(*(result.result() for result in results), strict=True)
    for app in apps:
        app.producer.kill()
    for app in apps:
        app.drain()
        counts = app.count()
        # A library loads its scripts on demand.
        assert app.balancer.errors.keys() <= {"NOSCRIPT"}, (app.library.name, app.balancer.errors)
        assert counts["Worker exits"] == counts["Run twice"] == 0, (app.library.name, counts)
        assert counts["Acknowledged"] == counts["Run"] + counts["Still stored"], counts
    print(
        f"{kill_count} kills and a freeze, {hit_count} of db2's primary, queues in db{database}: "
        f"{sum(rounds) * len(KEYS)} correct updates, longest pause {max(pauses):.2f} s"
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("exe", help="the Ringhold binary")
    parser.add_argument("--kills", type=int, default=200, help="default: 200")
    args = parser.parse_args()
    for idx, left in enumerate(range(args.kills, 0, -KILLS_PER_CLUSTER)):
        with contextlib.ExitStack() as stack:
            broker = OneSurvivor(stack, args.exe, is_standby=idx % 2 == 0)
            trial(stack, broker, min(left, KILLS_PER_CLUSTER), DATABASES[idx // 2 % 2])
        sys.stdout.flush()


if __name__ == "__main__":
    main()

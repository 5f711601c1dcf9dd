"""Kills all of three nodes at random moments beside a job queue, and accounts for every job.

Start it with `.ci/apps crashes`. Workers move each job to another slot in a transaction, so a job
is in exactly one list unless a transaction was divided.
"""

# The client is installed only for a run.
# mypy: disable-error-code="import-not-found"

import argparse
import contextlib
import random
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from nodes import HOST, Node, free_port, wait_until

PROMISED_SECONDS = 1.0
LISTS = ("waiting", "active", "done")


class Queue:
    """The clients of one queue, and when each of their writes was acknowledged."""

    def __init__(self) -> None:
        self.next_job = 0
        self.pushed: dict[bytes, float] = {}
        self.finished: dict[bytes, float] = {}

    def push(self, client: Any) -> None:
        self.next_job += 1
        job = b"%d" % self.next_job
        client.rpush("waiting", job)
        self.pushed[job] = time.monotonic()

    def work(self, client: Any) -> None:
        if job := client.lmove("waiting", "active"):
            client.pipeline().lrem("active", 1, job).rpush("done", job).execute()
            self.finished[job] = time.monotonic()

    def check(self, client: Any, killed_at: float) -> float:
        """Returns the age at the kill of the oldest write that is missing, in seconds."""
        lists = {name: client.lrange(name, 0, -1) for name in LISTS}
        counts = Counter(job for jobs in lists.values() for job in jobs)
        assert all(count == 1 for count in counts.values()), counts.most_common(3)
        lost = [self.pushed.pop(job) for job in self.pushed.keys() - counts.keys()]
        lost += [self.finished.pop(job) for job in self.finished.keys() - set(lists["done"])]
        return killed_at - min(lost, default=killed_at)


def connect(node: Node) -> Any:
    return redis.Redis(HOST, node.ports["resp"], retry=Retry(NoBackoff(), 0), socket_timeout=30)


def repeat(step: Callable[[Any], None], node: Node) -> threading.Thread:
    """Calls `step` on a thread of its own until the node is gone."""

    def run() -> None:
        with contextlib.suppress(redis.ConnectionError), connect(node) as client:
            while True:
                with contextlib.suppress(redis.ResponseError, redis.BusyLoadingError):
                    step(client)

    thread = threading.Thread(target=run)
    thread.start()
    return thread


def trial(exe: str, kills: int, rng: random.Random, nodes: list[Node]) -> None:
    flags = ["--bootstrap", "--join", ",".join(f"{HOST}:{node.ports['peer']}" for node in nodes)]

    def start_all() -> None:
        for node in rng.sample(nodes, len(nodes)):
            node.start(exe, *flags)

    def kill_all() -> None:
        for node in nodes:
            node.process.kill()
        for node in nodes:
            node.kill()

    def serves() -> bool:
        return all(node.is_ready() for node in nodes) and connect(nodes[0]).exists(*LISTS) >= 0

    queue, longest, killed_at = Queue(), 0.0, 0.0
    for kill in range(kills + 1):
        start_all()
        if kill > 0 and rng.random() < 0.25:
            # This one interrupts the recovery.
            time.sleep(rng.uniform(0, 2))
            kill_all()
            start_all()
        wait_until("the cluster serves", serves, ignoring=(redis.RedisError,))
        undone = queue.check(connect(nodes[0]), killed_at)
        assert undone <= PROMISED_SECONDS, f"kill {kill} has undone {undone:.2f} s"
        longest = max(longest, undone)
        # What has returned once must return again.
        for times in queue.pushed, queue.finished:
            times.update(dict.fromkeys(times, 0.0))
        steps = [queue.push, queue.work, queue.work]
        threads = [repeat(step, node) for step, node in zip(steps, rng.sample(nodes, 3), strict=True)]
        time.sleep(rng.uniform(0.2, 4))
        killed_at = time.monotonic()
        kill_all()
        for thread in threads:
            thread.join()
    assert len(queue.finished) > kills, "the workers have finished too few jobs"
    print(f"{len(queue.pushed)} jobs, {kills} kills, at most {longest:.2f} s undone")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("exe", help="the Ringhold binary")
    parser.add_argument("--kills", type=int, default=50)
    parser.add_argument("--seed", type=int, default=1)
    args = parser.parse_args()
    folder = Path(tempfile.mkdtemp(prefix="ringhold-crashes-"))
    print(f"the logs are in {folder}")
    with contextlib.ExitStack() as stack:
        ports = [{"peer": free_port(), "resp": free_port()} for _ in range(3)]
        nodes = [Node(stack, name, folder, own) for name, own in zip("abc", ports, strict=True)]
        trial(args.exe, args.kills, random.Random(args.seed), nodes)


if __name__ == "__main__":
    main()

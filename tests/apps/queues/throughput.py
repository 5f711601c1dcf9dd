"""Compares the jobs per second of queue libraries on a sharded database and a single one.

Start it with `.ci/apps throughput`. Each run enqueues its jobs, and then one worker runs them.
"""

import asyncio
import statistics
import sys
import threading
import time
from collections.abc import Callable

import bullmq
import rq
from celery import Celery
from celery.contrib.testing.worker import start_worker
from redis import Redis

from cluster import HOST, TIMEOUT_SECONDS, Node, cluster

JOB_COUNT = 500
SHARDED, SINGLE = 1, 2


async def run_bullmq(url: str) -> float:
    async def process(_job: object, _token: str) -> None:
        pass

    queue, start = bullmq.Queue("jobs", {"connection": url}), time.monotonic()
    for _ in range(JOB_COUNT):
        await queue.add("job", {})
    finished = asyncio.Semaphore(0)
    worker = bullmq.Worker("jobs", process, {"connection": url, "concurrency": 16})
    worker.on("completed", lambda *_: finished.release())
    for _ in range(JOB_COUNT):
        await asyncio.wait_for(finished.acquire(), TIMEOUT_SECONDS)
    seconds = time.monotonic() - start
    await worker.close()
    await queue.close()
    return seconds


def run_celery(url: str) -> float:
    app, finished = Celery("app", broker=url), threading.Semaphore(0)

    @app.task(name="job", acks_late=True, shared=False)
    def job() -> None:
        finished.release()

    start = time.monotonic()
    for _ in range(JOB_COUNT):
        job.delay()
    with start_worker(app, perform_ping_check=False):
        assert all(finished.acquire(timeout=TIMEOUT_SECONDS) for _ in range(JOB_COUNT))
        return time.monotonic() - start


def run_rq(url: str) -> float:
    queue, start = rq.Queue(connection=Redis.from_url(url)), time.monotonic()
    for _ in range(JOB_COUNT):
        queue.enqueue("math.sqrt", 4)
    rq.SimpleWorker([queue], connection=queue.connection).work(burst=True, logging_level="ERROR")
    assert queue.finished_job_registry.count == JOB_COUNT
    return time.monotonic() - start


def rate(run: Callable[[str], float], node: Node, database: int) -> float:
    node.send("FLUSHALL")
    return JOB_COUNT / run(f"redis://{HOST}:{node.port('RESP')}/{database}")


def main(exe: str) -> None:
    libraries: dict[str, Callable[[str], float]] = {
        "BullMQ": lambda url: asyncio.run(run_bullmq(url)),
        "Celery": run_celery,
        "RQ": run_rq,
    }
    print("| Library | Sharded | `single` | Ratio |\n|---|--:|--:|--:|")
    with cluster(exe, 3) as nodes:
        for name, run in libraries.items():
            rounds = [(rate(run, node, SHARDED), rate(run, node, SINGLE)) for node in nodes]
            sharded, single = map(statistics.median, zip(*rounds, strict=True))
            print(f"| {name} | {sharded:,.0f} | {single:,.0f} | {sharded / single:.2f} |", flush=True)


if __name__ == "__main__":
    main(sys.argv[1])

"""Compares the servers' CPU time per job on three default nodes and on a Valkey with a replica.

Start it with `.ci/apps throughput`. Each run enqueues its jobs, and then one worker runs them.
Each library must also finish a run in which the node with its keys is killed.
"""

import asyncio
import contextlib
import os
import statistics
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

import bullmq
import rq
from celery import Celery
from celery.contrib.testing.worker import start_worker
from redis import Redis

from brokers import Valkey
from cluster import AppNode, cluster
from nodes import HOST, TIMEOUT_SECONDS, send, wait_until

JOB_COUNT = 1000
Library = Callable[[int], None]


async def run_bullmq(port: int) -> None:
    async def process(_job: object, _token: str) -> None:
        pass

    url = f"redis://{HOST}:{port}"
    queue = bullmq.Queue("jobs", {"connection": url})
    for _ in range(JOB_COUNT):
        await queue.add("job", {})
    finished = asyncio.Semaphore(0)
    worker = bullmq.Worker("jobs", process, {"connection": url, "concurrency": 16})
    worker.on("completed", lambda *_: finished.release())
    for _ in range(JOB_COUNT):
        await asyncio.wait_for(finished.acquire(), TIMEOUT_SECONDS)
    await worker.close()
    await queue.close()


def run_celery(port: int) -> None:
    app, finished = Celery("app", broker=f"redis://{HOST}:{port}"), threading.Semaphore(0)

    @app.task(name="job", acks_late=True, shared=False)
    def job() -> None:
        finished.release()

    for _ in range(JOB_COUNT):
        job.delay()
    with start_worker(app, perform_ping_check=False):
        assert all(finished.acquire(timeout=TIMEOUT_SECONDS) for _ in range(JOB_COUNT))


def run_rq(port: int) -> None:
    queue = rq.Queue(connection=Redis(HOST, port))
    for _ in range(JOB_COUNT):
        queue.enqueue("math.sqrt", 4)
    rq.SimpleWorker([queue], connection=queue.connection).work(burst=True, logging_level="ERROR")
    assert queue.finished_job_registry.count == JOB_COUNT


def run_program(interpreter: str, name: str, port: int) -> None:
    env = os.environ | {"PORT": str(port), "JOB_COUNT": str(JOB_COUNT), "RUBYOPT": "-W0"}
    command = [interpreter, str(Path(__file__).with_name(name))]
    subprocess.run(command, env=env, check=True, timeout=TIMEOUT_SECONDS)


def cpu_us(pids: list[int]) -> float:
    files = (file for pid in pids for file in Path(f"/proc/{pid}/task").glob("*/schedstat"))
    return sum(int(file.read_text().split()[0]) for file in files) / 1000


def cost(run: Library, port: int, pids: list[int]) -> float:
    """Returns the CPU microseconds per job, less those of idle servers."""
    before = cpu_us(pids)
    time.sleep(1)
    idle = cpu_us(pids) - before
    send(port, "FLUSHALL SYNC")
    before, start = cpu_us(pids), time.monotonic()
    run(port)
    return (cpu_us(pids) - before - idle * (time.monotonic() - start)) / JOB_COUNT


def run_through_kill(run: Library, nodes: list[AppNode]) -> None:
    (home,) = nodes[0].get("/v1/cluster/colocation")["namespaces"]
    survivor, _, victim = sorted(nodes, key=lambda node: node.log.stem == home["node"])
    survivor.send("FLUSHALL")

    def kill_once_used() -> None:
        wait_until("the library has written", lambda: victim.key_count() > 0)
        victim.kill()

    threading.Thread(target=kill_once_used, daemon=True).start()
    run(survivor.port("resp"))
    assert victim.process.poll() is not None, "the run ended before the kill"


def main(exe: str) -> None:
    libraries: dict[str, Library] = {
        "BullMQ": lambda port: asyncio.run(run_bullmq(port)),
        "Celery": run_celery,
        "Laravel": partial(run_program, "php", "laravel_jobs.php"),
        "RQ": run_rq,
        "Sidekiq": partial(run_program, "ruby", "sidekiq_jobs.rb"),
    }
    os.environ["RINGHOLD_THREADS"] = "1"
    print("| Library | Ringhold | Valkey | Ratio |\n|---|--:|--:|--:|")
    for name, run in libraries.items():
        with cluster(exe, 3) as nodes, contextlib.ExitStack() as stack:
            valkey = Valkey(stack)
            # The cluster learns the library's prefixes in this run.
            run(nodes[0].port("resp"))
            pids = [node.process.pid for node in nodes]
            ours = statistics.mean(cost(run, node.port("resp"), pids) for node in nodes)
            theirs = cost(run, valkey.port(), [it.pid for it in valkey.processes.values()])
            print(f"| {name} | {ours:,.0f} µs | {theirs:,.0f} µs | {ours / theirs:.1f} |", flush=True)
            run_through_kill(run, nodes)


if __name__ == "__main__":
    main(sys.argv[1])

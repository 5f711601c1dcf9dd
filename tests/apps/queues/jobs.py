"""The job and the producer loop for Celery and RQ. Both log job ids in the working directory."""

import itertools
import os
import time
import traceback
from collections.abc import Callable

URL = f"redis://127.0.0.1:{os.environ['PORT']}/{os.environ.get('DATABASE', '2')}"
BURST_JOB_COUNT = 10
PAUSE_SECONDS = 0.25


def log(name: str, line: str) -> None:
    with open(name, "a") as file:
        file.write(f"{line}\n")


def perform(job: str) -> None:
    log("run", job)


def produce(enqueue: Callable[[str], object]) -> None:
    """Enqueues jobs in bursts, so that the workers alternate between a backlog and blocking."""
    for number in itertools.count():
        if number % BURST_JOB_COUNT == 0:
            time.sleep(PAUSE_SECONDS)
        job = f"job-{number:07}"
        try:
            enqueue(job)
        except Exception:  # noqa: BLE001 - Any failure leaves the job unacknowledged.
            traceback.print_exc()
        else:
            log("acknowledged", f"{job} {time.monotonic()}")

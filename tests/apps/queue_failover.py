"""Runs Celery, Sidekiq and RQ while servers are killed, and accounts for every acknowledged job.

Start it with `.ci/apps queues`. README.md describes the method.
"""

import argparse
import contextlib
import os
import re
import shutil
import signal
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from brokers import Broker, Ringhold, Valkey
from fetches import JOB, Balancer, Loss, explain
from nodes import TIMEOUT_SECONDS, send, wait_until
from runner import INTERPRETERS

HERE = Path(__file__).resolve().parent
LOGS = HERE.parents[1] / "target/queue-failover"
# One kill in this many spares the primary and hits another node.
OTHER_NODE_PERIOD = 5
# For one kill in this many, the workers are suspended. Otherwise a worker that keeps up would run
# most jobs before the server could lose them.
BACKLOG_PERIOD = 2
BACKLOG_SECONDS = 0.5
# Longer than the producers' pause, so that the control always loses jobs.
CONTROL_LAG_SECONDS = 0.5
COLUMNS = [
    *("Server", "Library", "Acknowledged", "Run", "Still stored", "Run twice"),
    *(loss.value for loss in Loss),
    "Worker exits",
]


@dataclass(frozen=True)
class Library:
    name: str
    program: str
    queue: str
    # Commands that list the jobs that have left the queue and that the library can still recover.
    listings: tuple[str, ...]
    # The prefix of the key with a job's payload, if the queue holds only its id.
    payload_prefix: str | None = None


LIBRARIES = [
    Library("Celery", "celery_app.py", "celery", ("HVALS unacked",)),
    Library("Sidekiq", "sidekiq_app.rb", "queue:default", ("ZRANGE retry 0 -1",)),
    Library(
        "RQ",
        "rq_app.py",
        "rq:queue:default",
        (
            "LRANGE rq:queue:default:intermediate 0 -1",
            "ZRANGE rq:wip:default 0 -1",
            "ZRANGE rq:failed:default 0 -1",
        ),
        payload_prefix="rq:job:",
    ),
]


class Application:
    """A library's producer and worker. A worker that exits is restarted, as systemd would do."""

    def __init__(self, library: Library, broker: Broker, folder: Path, database: int = 2) -> None:
        self.library, self.broker, self.folder, self.database = library, broker, folder, database
        folder.mkdir(parents=True)
        for name in ("acknowledged", "run"):
            (folder / name).touch()
        self.balancer = Balancer(broker.port)
        self.producer, self.worker = self.start("producer"), self.start("worker")
        self.exit_count = 0
        self.stopping = threading.Event()
        self.supervisor = threading.Thread(target=self.supervise)
        self.supervisor.start()

    def start(self, role: str) -> subprocess.Popen[bytes]:
        program = HERE / "queues" / self.library.program
        server = {"PORT": str(self.balancer.port), "DATABASE": str(self.database)}
        with (self.folder / f"{role}.log").open("a") as log:
            return subprocess.Popen(
                [*INTERPRETERS[program.suffix], str(program), role],
                cwd=self.folder,
                env=os.environ | server | {"PYTHONDONTWRITEBYTECODE": "1"},
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def supervise(self) -> None:
        while not self.stopping.wait(0.2):
            if self.worker.poll() is not None:
                self.exit_count += 1
                self.worker = self.start("worker")

    def signal_worker(self, number: signal.Signals) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.worker.pid, number)

    def await_growth(self, name: str) -> None:
        """Waits for a new line in a job log, and returns within the producer's burst."""
        file = self.folder / name
        before, deadline = file.stat().st_size, time.monotonic() + TIMEOUT_SECONDS
        while file.stat().st_size == before:
            if time.monotonic() > deadline:
                raise TimeoutError(f"no more jobs are being {name}: see {self.folder}")
            time.sleep(0.002)

    def query(self, *commands: str) -> str:
        replies = send(self.broker.port(), f"SELECT {self.database}", *commands)
        if error := re.search(r"^-.*", replies, re.MULTILINE):
            raise RuntimeError(f"{commands} failed: {error[0]}")
        return replies

    def drain(self) -> None:
        """Lets the worker empty the queue, and stops it gracefully."""
        wait_until("the queue is empty", lambda: ":0" in self.query(f"LLEN {self.library.queue}"))
        self.stopping.set()
        self.supervisor.join()
        self.worker.terminate()
        self.worker.wait(TIMEOUT_SECONDS)

    def stored_jobs(self) -> set[str]:
        library = self.library
        jobs = set(JOB.findall(self.query(f"LRANGE {library.queue} 0 -1", *library.listings)))
        if prefix := library.payload_prefix:
            return {job for job in jobs if ":1" in self.query(f"HEXISTS {prefix}{job} data")}
        return jobs

    def count(self) -> Counter[str]:
        """Returns the numeric columns of the report."""
        lines = (self.folder / "acknowledged").read_text().splitlines()
        acknowledged = {job: float(at) for job, at in map(str.split, lines)}
        runs = Counter((self.folder / "run").read_text().split())
        not_run = acknowledged.keys() - runs.keys()
        missing = not_run - self.stored_jobs()
        fetches = self.balancer.fetches
        losses = explain(missing, acknowledged, fetches, self.balancer.with_worker)
        for name, records in (("fetches", fetches), ("losses", losses.items())):
            (self.folder / name).write_text("".join(f"{record}\n" for record in records))
        counts = {
            "Acknowledged": len(acknowledged),
            "Run": len(acknowledged) - len(not_run),
            "Still stored": len(not_run - missing),
            "Run twice": sum(count > 1 for count in runs.values()),
            "Worker exits": self.exit_count,
        }
        return Counter(counts) + Counter(loss.value for loss in losses.values())

    def close(self) -> None:
        self.stopping.set()
        self.supervisor.join()
        for process in (self.producer, self.worker):
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)
                process.wait()
        self.balancer.close()


def kill_under_load(number: int, broker: Broker, apps: list[Application]) -> None:
    """Waits until every worker runs jobs, and replaces a node during one producer's burst."""
    for app in apps:
        app.await_growth("run")
    if number % BACKLOG_PERIOD == 0:
        for app in apps:
            app.signal_worker(signal.SIGSTOP)
        time.sleep(BACKLOG_SECONDS)
    idx = broker.primary_idx() - (number % OTHER_NODE_PERIOD == 0)
    apps[number % len(apps)].await_growth("acknowledged")
    broker.replace(idx)
    for app in apps:
        app.signal_worker(signal.SIGCONT)


def trial(name: str, broker: Broker, kill_count: int) -> dict[str, Counter[str]]:
    """Runs all libraries at once on a broker, and returns the counts of each."""
    shutil.rmtree(LOGS / name, ignore_errors=True)
    with contextlib.ExitStack() as stack:
        apps: list[Application] = []
        for library in LIBRARIES:
            apps.append(Application(library, broker, LOGS / name / library.name))
            stack.callback(apps[-1].close)
        for number in range(1, kill_count + 1):
            kill_under_load(number, broker, apps)
            print(f"{name}: recovered from kill {number} of {kill_count}", file=sys.stderr)
        for app in apps:
            app.await_growth("run")
            app.producer.kill()
        for app in apps:
            app.drain()
            errors = dict(app.balancer.errors)
            print(f"{name}: error replies to {app.library.name}: {errors}", file=sys.stderr)
        return {app.library.name: app.count() for app in apps}


def main() -> str | None:
    """Prints the report. Returns what went wrong, if anything."""
    brokers: dict[str, Callable[[contextlib.ExitStack], Broker]] = {
        "ringhold": lambda stack: Ringhold(stack, args.exe),
        "valkey": Valkey,
        "control": lambda stack: Valkey(stack, CONTROL_LAG_SECONDS),
    }
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("exe", help="the Ringhold binary")
    parser.add_argument("--kills", type=int, default=20, help="kills per server (default 20)")
    parser.add_argument("--server", choices=brokers, action="append", help="default: all")
    args = parser.parse_args()
    rows, problems = [COLUMNS, ["---"] * len(COLUMNS)], []
    for name in args.server or brokers:
        with contextlib.ExitStack() as stack:
            results = trial(name, brokers[name](stack), args.kills)
        for library, counts in results.items():
            rows.append([name, library, *(f"{counts[column]:,}" for column in COLUMNS[2:])])
        lost = [counts[Loss.SERVER.value] for counts in results.values()]
        if name == "ringhold" and any(lost):
            problems.append(f"Ringhold lost {sum(lost)} acknowledged jobs: see {LOGS / name}")
        if name == "control" and not all(lost):
            problems.append("the control drops writes, but a library shows no server loss")
    print("\n".join(f"| {' | '.join(row)} |" for row in rows))
    return "\n".join(problems) or None


if __name__ == "__main__":
    sys.exit(main())

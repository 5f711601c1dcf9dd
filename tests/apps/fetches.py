"""Records a library's BRPOP commands, and uses them to find out where a missing job was lost.

Job ids sort in queue order, because one producer enqueues them one at a time. A loss is the
server's unless the record shows another cause. BLMOVE keeps the job stored, so it excuses nothing.
"""

import contextlib
import enum
import math
import re
import socket
import threading
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass

from cluster import copy
from nodes import HOST

JOB = re.compile(r"job-\d{7}")


class Loss(enum.Enum):
    # A BRPOP reply carried the job, and the worker neither ran it nor stored it again.
    WORKER = "Lost by worker"
    # The job was next in line for a BRPOP with an unknown outcome. A later job that had been
    # acknowledged by then survived, so the server did not lose the end of the queue.
    FETCH = "Lost in fetch"
    # The same without such a later job: a lost reply and a lost push look alike.
    UNDECIDED = "Undecided"
    SERVER = "Lost by server"


@dataclass
class Fetch:
    """One BRPOP. Times are seconds on the monotonic clock."""

    start: float
    end: float = math.inf
    job: str | None = None
    is_in_doubt: bool = True


class Balancer:
    """A TCP load balancer that passes all bytes unchanged, and closes when the server does."""

    def __init__(self, choose_port: Callable[[], int]) -> None:
        self.choose_port = choose_port
        self.fetches: list[Fetch] = []
        # The jobs that were popped and have not been stored again since.
        self.with_worker: set[str] = set()
        self.errors: Counter[str] = Counter()
        self.listener = socket.create_server((HOST, 0))
        self.port: int = self.listener.getsockname()[1]
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                client = self.listener.accept()[0]
                threading.Thread(target=self.serve, args=[client], daemon=True).start()

    def serve(self, client: socket.socket) -> None:
        with (
            client,
            contextlib.suppress(OSError),
            socket.create_connection((HOST, self.choose_port())) as server,
        ):
            tap = Tap(self)
            args = (client, server, tap.on_request)
            threading.Thread(target=copy, args=args, daemon=True).start()
            copy(server, client, tap.on_reply)
            tap.end_fetch()
            client.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        self.listener.shutdown(socket.SHUT_RDWR)
        self.listener.close()


class Tap:
    """Follows one connection. The libraries wait for each command or transaction to finish."""

    def __init__(self, balancer: Balancer) -> None:
        self.balancer = balancer
        self.fetch: Fetch | None = None
        self.storing: set[str] = set()

    def on_request(self, data: bytes) -> None:
        text = data.decode("latin1").lower()
        if "\r\nbrpop\r\n" in text:
            self.fetch = Fetch(time.monotonic())
        is_store = re.search(r"\r\n(hset|[lr]push)\r\n", text)
        self.storing = set(JOB.findall(text)) & self.balancer.with_worker if is_store else set()

    def on_reply(self, data: bytes) -> None:
        text = data.decode("latin1")
        errors = re.findall(r"^-([A-Z]{3,}) (?!.*MAINT_NOTIFICATIONS)", text, re.MULTILINE)
        self.balancer.errors.update(errors)
        if re.search(r"^:\d", text, re.MULTILINE) and not errors:
            self.balancer.with_worker.difference_update(self.storing)
        if self.fetch:
            self.fetch.is_in_doubt = "INDOUBT" in errors
            if found := JOB.search(text):
                self.fetch.job = found[0]
                self.balancer.with_worker.add(found[0])
            self.end_fetch()

    def end_fetch(self) -> None:
        if self.fetch:
            self.fetch.end = time.monotonic()
            self.balancer.fetches.append(self.fetch)
            self.fetch = None


def explain(
    missing: set[str], acknowledged: dict[str, float], fetches: list[Fetch], with_worker: set[str]
) -> dict[str, Loss]:
    """Returns the cause of each loss. A fetch in doubt accounts for at most one job.

    >>> times = {"a": 1, "b": 2, "c": 3, "d": 4}
    >>> def check(missing, *fetches):
    ...     return [it.name for it in explain(set(missing), times, list(fetches), {"a"}).values()]
    >>> check("abc", Fetch(5, 6))
    ['WORKER', 'FETCH', 'SERVER']
    >>> check("d", Fetch(5, 6))
    ['UNDECIDED']
    >>> check("c", Fetch(5, 6), Fetch(7, 8, "b", False))  # Another job was ahead of it.
    ['SERVER']
    >>> check("b", Fetch(5, 6, "c", False), Fetch(7, 8))  # It had been skipped already.
    ['SERVER']
    >>> check("d", Fetch(1, 2))  # It had not been enqueued yet.
    ['SERVER']
    """
    first_pops = {fetch.job: fetch for fetch in reversed(fetches) if fetch.job}
    in_doubt = [fetch for fetch in fetches if fetch.is_in_doubt]

    def was_next(job: str, fetch: Fetch) -> bool:
        was_sent = all(at < fetch.end for other, at in acknowledged.items() if other < job)
        return was_sent and all(
            pop.start < fetch.end if other < job else pop.end > fetch.start
            for other, pop in first_pops.items()
        )

    def cause(job: str) -> Loss:
        if job in with_worker:
            return Loss.WORKER
        fetch = next((fetch for fetch in in_doubt if was_next(job, fetch)), None)
        if not fetch:
            return Loss.SERVER
        in_doubt.remove(fetch)
        later = {other for other, at in acknowledged.items() if other > job and at < fetch.end}
        return Loss.FETCH if later - missing else Loss.UNDECIDED

    return {job: cause(job) for job in sorted(missing)}

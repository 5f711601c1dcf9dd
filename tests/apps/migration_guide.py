"""Follows the migration guide with RQ and Flask sessions, from Valkey to three nodes and back.

The commands are taken from the guide. Every job must run once, and every session must keep its
count or stay logged out. A node joins and the import's node is killed on the way."""

# The linter runs without these libraries.
# mypy: disable-error-code="import-not-found, untyped-decorator"

import contextlib
import os
import re
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import redis
import rq
from flask import Flask, session
from flask_session import Session

from cluster import AppNode, cluster
from nodes import HOST, TIMEOUT_SECONDS, free_port, wait_until

DOCS = Path(__file__).resolve().parents[2] / "docs"
GUIDE = (DOCS / "guide/migrating-from-redis.md").read_text()
USER_COUNT = 20
# The number of jobs that are still queued at each move.
BACKLOG_COUNT = 30


def quoted(section: str, pattern: str) -> list[str]:
    """Returns the matches in one section of the guide."""
    return re.findall(pattern, GUIDE.split(f"\n## {section}\n")[1].split("\n##")[0])


def record(path: str, number: int) -> None:
    """The job. Its effect is outside the server, so no copy can hide a second run."""
    with Path(path).open("a") as file:
        file.write(f"{number}\n")


@contextlib.contextmanager
def running(args: list[str], log: Path) -> Iterator["subprocess.Popen[bytes]"]:
    with log.open("w") as file, subprocess.Popen(args, stdout=file, stderr=file) as process:
        try:
            yield process
        except BaseException:
            print(log.read_text()[-2000:])
            raise
        finally:
            process.kill()


def site(store: redis.Redis) -> Flask:
    app = Flask("shop")
    app.config.update(SESSION_TYPE="redis", SESSION_REDIS=store)
    Session(app)

    @app.route("/")
    def visit() -> str:
        session["visits"] = session.get("visits", 0) + 1
        return str(session["visits"])

    @app.route("/out")
    def log_out() -> str:
        session.clear()
        return "0"

    return app


class Application:
    """Users who visit a site and log out, and a job for each request."""

    def __init__(self, folder: Path) -> None:
        self.runs, self.job_count = folder / "runs", 0
        self.runs.touch()
        self.cookies, self.visits = [""] * USER_COUNT, [0] * USER_COUNT

    def request(self, app: Flask, queue: rq.Queue) -> None:
        user, is_logout = self.job_count % USER_COUNT, self.job_count % 7 == 6
        reply = app.test_client(use_cookies=False).get(
            "/out" if is_logout else "/", headers={"Cookie": self.cookies[user]}
        )
        self.visits[user] = 0 if is_logout else self.visits[user] + 1
        assert reply.text == str(self.visits[user]), f"the session of user {user}: {reply.text}"
        # A user who logs out keeps the cookie, which must no longer be valid.
        if not is_logout:
            self.cookies[user] = reply.headers["Set-Cookie"].split(";")[0]
        queue.enqueue("migration_guide.record", str(self.runs), self.job_count)
        self.job_count += 1

    def finished(self) -> list[int]:
        return sorted(map(int, self.runs.read_text().split()))

    def await_progress(self) -> None:
        goal = self.job_count + USER_COUNT
        wait_until("more jobs have run", lambda: len(self.finished()) >= goal)

    def worker(self, port: int) -> list[str]:
        flags = ["--url", f"redis://{HOST}:{port}", "--path", str(Path(__file__).parent), "--quiet"]
        return [sys.executable, "-Bm", "rq.cli", "worker", "-w", "rq.worker.SimpleWorker", *flags]

    @contextlib.contextmanager
    def serving(self, port: int) -> Iterator[None]:
        store, stop = redis.Redis(HOST, port), threading.Event()
        app, queue = site(store), rq.Queue(connection=store)

        def browse() -> None:
            while not stop.wait(0.05):
                self.request(app, queue)

        log = self.runs.with_name("worker.log")
        with running(self.worker(port), log) as worker, ThreadPoolExecutor() as pool:
            users = pool.submit(browse)
            try:
                self.await_progress()
                yield
            finally:
                stop.set()
                users.result()
            # RQ drops a job that it is fetching at the signal.
            wait_until("the worker is idle", lambda: len(self.finished()) >= self.job_count)
            worker.terminate()
            worker.wait(TIMEOUT_SECONDS)
        for _ in range(BACKLOG_COUNT):
            self.request(app, queue)


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((HOST, port)) == 0


def migrate(exe: str, source_flags: list[str], stack: contextlib.ExitStack) -> int:
    """Returns the number of jobs."""
    folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
    port = free_port()
    flags = ["--bind", HOST, "--port", str(port), "--dir", str(folder), *source_flags]
    stack.enter_context(running(["valkey-server", *flags], folder / "valkey.log"))
    wait_until("Valkey has started", lambda: is_listening(port))
    follow, cutover = quoted("Move without downtime", r"\d\. Run `ringhold (.*?)`")
    policy = quoted("Move without downtime", r"`ringhold (cluster set .*?)`")[0]
    export = quoted("Go back", r"ringhold (export redis://[^#\n]*)")[0]
    source, application, log = redis.Redis(HOST, port), Application(folder), folder / "import.log"

    def command(line: str) -> list[str]:
        return [exe, *line.replace(":6379", f":{port}").split()]

    with application.serving(port):
        supported = (DOCS / "compatibility.md").read_text().lower()
        for name in source.info("commandstats"):
            assert f"`{name.removeprefix('cmdstat_').replace('|', ' ')}`" in supported, name
        nodes = stack.enter_context(cluster(exe, 3))
        urls = [f"redis://{HOST}:{node.port('resp')}" for node in nodes]
        os.environ["RINGHOLD_ENDPOINT"] = ",".join(urls)
        subprocess.run(command(policy), check=True)
        follower = stack.enter_context(running(command(follow), log))
        wait_until("the lag is 0", lambda: bool(re.search("in sync|lag 0 s", log.read_text())))
        nodes[0].kill()
        late = AppNode(stack, "d", folder).start(exe, *nodes[1].join_flags())
        wait_until("the new node refuses writes", lambda: "READONLY" in late.send("SET early 1"))
        assert all("READONLY" in node.send("SET early 1") for node in nodes[1:])
        application.await_progress()
    start = time.monotonic()
    subprocess.run(command(cutover), check=True)
    print(f"the cut-over took {time.monotonic() - start:.1f} s")
    with application.serving(late.port("resp")):
        assert follower.wait(TIMEOUT_SECONDS) == 0
    source.flushall()
    subprocess.run(command(export), check=True)
    with application.serving(port):
        assert not source.exists("early")
    subprocess.run([*application.worker(port), "--burst"], check=True)
    assert application.finished() == list(range(application.job_count)), "jobs lost or doubled"
    return application.job_count


def main() -> None:
    managed = ["--rename-command", "PSYNC", "", "--notify-keyspace-events", "EA"]
    for name, flags in ("replication", []), ("notifications", managed):
        with contextlib.ExitStack() as stack:
            print(f"{name}: each of {migrate(sys.argv[1], flags, stack)} jobs ran once", flush=True)


if __name__ == "__main__":
    main()

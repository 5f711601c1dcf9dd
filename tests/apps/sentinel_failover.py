"""Kills the node that Sentinel names. Each library must continue without it, and lose no write.

Start it with `.ci/apps sentinel`.
"""

import contextlib
import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

from brokers import Ringhold
from nodes import HOST, send, wait_until
from queue_failover import HERE, LOGS
from runner import INTERPRETERS

KILL_COUNT = 4
# More jobs than a Celery worker prefetches.
PROGRESS_LINES = 20
# Each adds numbers to a set with its file's extension as the key, and logs the acknowledged ones.
WRITERS = ["py", "rb", "php"]
# A Celery worker can crash while it closes a broken connection that has an unacknowledged job.
SUPERVISOR = ["sh", "-c", 'while true; do "$@"; sleep 1; done', "supervisor"]


def await_progress(file: Path) -> None:
    goal = file.read_text().count("\n") + PROGRESS_LINES
    wait_until(f"{file} grows", lambda: file.read_text().count("\n") >= goal)


def listeners(sentinel: int, replica: int) -> list[str]:
    return [f"--resp-sentinel={HOST}:{sentinel}", f"--resp-replica={HOST}:{replica}"]


def main(stack: contextlib.ExitStack, listener: str) -> None:
    broker, folder = Ringhold(stack, sys.argv[1]), LOGS / "sentinel"
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    (folder / "run").touch()
    sentinels, flags = list(broker.ports), {}
    if listener == "--resp-sentinel":
        for idx in range(len(sentinels)):
            broker.kill(idx)
            broker.restart_with(idx, *listeners(0, 0))
            sentinels[idx] = broker.nodes[idx].port("resp-sentinel")
            flags[idx] = listeners(sentinels[idx], broker.nodes[idx].port("resp-replica"))
    ports = " ".join(map(str, sentinels))
    programs = {name: HERE / f"sentinel/writer.{name}" for name in WRITERS}
    programs |= dict.fromkeys(["producer", "worker"], HERE / "queues/celery_app.py")
    for name, program in programs.items():
        supervisor = SUPERVISOR if name == "worker" else []
        process = subprocess.Popen(
            [*supervisor, *INTERPRETERS[program.suffix], str(program), name],
            cwd=folder,
            env=os.environ | {"SENTINELS": ports, "PORT": "", "PYTHONDONTWRITEBYTECODE": "1"},
            stdout=stack.enter_context((folder / name).open("w")),
            stderr=stack.enter_context((folder / f"{name}.log").open("w")),
            start_new_session=True,
        )
        stack.callback(os.killpg, process.pid, signal.SIGKILL)
    await_progress(folder / "run")
    for _ in range(KILL_COUNT):
        named = broker.primary_idx()
        broker.kill(named)
        for name in [*WRITERS, "run"]:
            await_progress(folder / name)
        broker.restart_with(named, *flags.get(named, []))
    for name in WRITERS:
        acknowledged = set((folder / name).read_text().split()[:-1])
        stored = set(send(broker.port(), "SELECT 2", f"SMEMBERS {name}").split())
        assert acknowledged <= stored, f"{name} lost {acknowledged - stored}"
    print(f"{listener}: redis-py, redis-rb, php-redis and Celery survived {KILL_COUNT} kills")


if __name__ == "__main__":
    for flag in "--resp", "--resp-sentinel":
        with contextlib.ExitStack() as resources:
            main(resources, flag)

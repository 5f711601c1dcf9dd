"""Celery, broker and results: a worker process runs a task, a delayed task and a chord."""

import os
import subprocess
import sys

from celery import Celery, chord

url = f"redis://127.0.0.1:{os.environ['PORT']}/0"
app = Celery("app", broker=url, backend=url)


@app.task(name="add")
def add(a, b):
    return a + b


@app.task(name="total")
def total(numbers):
    return sum(numbers)


if sys.argv[1:] == ["worker"]:
    app.worker_main(["--quiet", "worker", "--pool=solo", "--without-mingle", "--loglevel=ERROR"])
    sys.exit()
worker = subprocess.Popen([sys.executable, __file__, "worker"])
try:
    assert add.delay(2, 3).get(timeout=60) == 5
    assert add.apply_async((1, 1), countdown=0.2).get(timeout=5) == 2
    assert chord([add.s(i, i) for i in range(3)])(total.s()).get(timeout=5) == 6
    assert app.control.ping(timeout=3, limit=1)
finally:
    worker.kill()

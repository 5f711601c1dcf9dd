"""A Celery producer or worker, with late acknowledgements."""

import sys

import jobs
from celery import Celery

app = Celery("app", broker=jobs.URL)
task = app.task(name="perform", acks_late=True)(jobs.perform)

if sys.argv[1] == "worker":
    app.worker_main(["worker", "--concurrency=1", "--without-mingle"])
else:
    jobs.produce(lambda job: task.apply_async([job], task_id=job))

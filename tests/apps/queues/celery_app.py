"""A Celery producer or worker, with late acknowledgements."""

import os
import sys

import jobs
from celery import Celery

app = Celery("app", broker=jobs.URL)
if ports := os.environ.get("SENTINELS", "").split():
    app.conf.broker_url = ";".join(f"sentinel://127.0.0.1:{port}/2" for port in ports)
    app.conf.broker_transport_options = {"master_name": "db2"}
task = app.task(name="perform", acks_late=True)(jobs.perform)

if sys.argv[1] == "worker":
    app.worker_main(["worker", "--concurrency=1", "--without-mingle"])
else:
    jobs.produce(lambda job: task.apply_async([job], task_id=job))

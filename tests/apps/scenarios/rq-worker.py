"""RQ: a worker that forks runs a job, one that depends on it, and one that fails."""

import os

import redis
from rq import Queue, Worker

client = redis.Redis("127.0.0.1", int(os.environ["PORT"]))
high, low = Queue("high", connection=client), Queue("low", connection=client)
first = high.enqueue("math.sqrt", 49)
second = low.enqueue("operator.add", 2, 3, depends_on=first)
broken = low.enqueue("math.sqrt", -1)
Worker([high, low], connection=client).work(max_jobs=3, logging_level="CRITICAL")
assert first.return_value() == 7 and second.return_value() == 5
assert broken.get_status() == "failed" and low.failed_job_registry.get_job_ids() == [broken.id]

"""An RQ producer or worker. With one queue, RQ fetches with BLMOVE."""

import sys

import jobs
from redis import Redis
from rq import Queue, SimpleWorker

queue = Queue(connection=Redis.from_url(jobs.URL))

if sys.argv[1] == "worker":
    SimpleWorker([queue], connection=queue.connection).work(logging_level="WARNING")
else:
    jobs.produce(lambda job: queue.enqueue(jobs.perform, job, job_id=job, result_ttl=0))

"""BullMQ: plain, prioritized, delayed and retried jobs, a flow, and the removal of the queue."""

import asyncio
import os

from bullmq import FlowProducer, Queue, Worker

OPTIONS = {"connection": f"redis://127.0.0.1:{os.environ['PORT']}"}
runs = []


async def process(job, _token):
    runs.append(job.name)
    if job.name == "retried" and job.attemptsMade == 0:
        raise RuntimeError("the first attempt fails")
    if job.name == "parent":
        assert sorted((await job.getChildrenValues()).values()) == [1, 2]
    return job.data.get("value")


async def main():
    queue, flows = Queue("jobs", OPTIONS), FlowProducer(OPTIONS)
    await queue.addBulk([{"name": f"plain{idx}", "data": {}} for idx in range(50)])
    await queue.add("prioritized", {}, {"priority": 1})
    await queue.add("delayed", {}, {"delay": 200})
    await queue.add("retried", {}, {"attempts": 2})
    children = [{"name": f"child{it}", "queueName": "jobs", "data": {"value": it}} for it in (1, 2)]
    await flows.add({"name": "parent", "queueName": "jobs", "data": {}, "children": children})
    worker = Worker("jobs", process, OPTIONS | {"concurrency": 8})
    while await queue.getCompletedCount() < 56:
        assert await queue.getFailedCount() == 0
        await asyncio.sleep(0.05)
    await worker.close()
    assert (len(runs), len(set(runs))) == (57, 56), runs
    assert len(await queue.addBulk([{"name": "bulk", "data": {}} for _ in range(1200)])) == 1200
    assert await queue.getWaitingCount() == 1200
    await queue.obliterate()
    assert not any((await queue.getJobCounts()).values())
    await queue.close()
    await flows.close()


asyncio.run(asyncio.wait_for(main(), 120))

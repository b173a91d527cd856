"""Measures one case of ./run, and prints {"per_second": n}:  python_side.py SYSTEM CASE_JSON"""

import asyncio
import itertools
import json
import sys
import time
from types import SimpleNamespace

import bullmq
from sluice_client import AsyncClient

system = sys.argv[1]
case = SimpleNamespace(**json.loads(sys.argv[2]))
# 100 bytes as JSON.
VALUE = {"text": "x" * 89}
FILL_BATCH = 1_000
BATCH_SIZES = [min(left, FILL_BATCH) for left in range(case.jobs, 0, -FILL_BATCH)]


class Meter:
    """Measures from the start of the first job to the end of the last one, and then calls `stop`."""

    def __init__(self, stop):
        self.stop = stop
        self.numbers = itertools.count(1)
        self.began = None
        self.seconds = None

    async def handle(self, *_):
        self.began = self.began or time.perf_counter()
        if case.work_ms:
            await asyncio.sleep(case.work_ms / 1_000)
        if next(self.numbers) == case.jobs:
            self.seconds = time.perf_counter() - self.began
            self.stop()


async def time_calls(add_one):
    """Returns the seconds that `concurrency` callers need, each of which awaits one call after another."""

    async def caller():
        while next(numbers) < case.jobs:
            await add_one()

    await add_one()
    numbers = itertools.count()
    began = time.perf_counter()
    await asyncio.gather(*(caller() for _ in range(case.concurrency)))
    return time.perf_counter() - began


async def measure_sluice():
    async with AsyncClient(case.url) as client:
        if case.kind == "produce":
            return await time_calls(lambda: client.produce(case.name, {"value": VALUE}))
        for size in BATCH_SIZES:
            await client.produce(case.name, [{"value": VALUE}] * size)
        meter = Meter(client.stop)
        await client.work(case.name, meter.handle, topics=case.name, concurrency=case.concurrency)
        return meter.seconds


async def measure_bullmq():
    connection = {"host": "127.0.0.1", "port": case.redis_port}
    queue = bullmq.Queue(case.name, {"connection": connection, "defaultJobOptions": {"removeOnComplete": True}})
    try:
        if case.kind == "produce":
            return await time_calls(lambda: queue.add("job", VALUE))
        for size in BATCH_SIZES:
            await queue.addBulk([{"name": "job", "data": VALUE} for _ in range(size)])
        is_done = asyncio.Event()
        meter = Meter(is_done.set)
        worker = bullmq.Worker(case.name, meter.handle, {"connection": connection, "concurrency": case.concurrency})
        await is_done.wait()
        await worker.close()
        return meter.seconds
    finally:
        await queue.close()


if system == "bullmq":
    seconds = asyncio.run(measure_bullmq())
else:
    seconds = asyncio.run(measure_sluice())
print(json.dumps({"per_second": case.jobs / seconds}))

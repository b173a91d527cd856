"""Measures one case of ./run, and prints {"per_second": n}:  python_side.py SYSTEM CASE_JSON"""

import asyncio
import itertools
import json
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import bullmq
from sluice_client import AsyncClient, Client

system = sys.argv[1]
case = SimpleNamespace(**json.loads(sys.argv[2]))
# 100 bytes as JSON.
VALUE = {"text": "x" * 89}
FILL_BATCH = 1_000
BATCH_SIZES = [min(left, FILL_BATCH) for left in range(case.jobs, 0, -FILL_BATCH)]
MEMBER = {"group": case.name, "auto_offset_reset": "earliest"}
OUTPUT = {"topic": f"{case.name}-out", "value": VALUE}


class Meter:
    """Measures from the start of the first job to the end of the last one, and then calls `stop`."""

    def __init__(self, stop):
        self.stop = stop
        self.numbers = itertools.count(1)
        self.began = None
        self.seconds = None

    def handle(self, _):
        self.began = self.began or time.perf_counter()
        if case.work_ms:
            time.sleep(case.work_ms / 1_000)
        self.count()
        return OUTPUT

    async def handle_async(self, *_):
        self.began = self.began or time.perf_counter()
        if case.work_ms:
            await asyncio.sleep(case.work_ms / 1_000)
        self.count()

    async def copy_async(self, _):
        await self.handle_async()
        return OUTPUT

    def count(self):
        if next(self.numbers) == case.jobs:
            self.seconds = time.perf_counter() - self.began
            self.stop()


def time_calls(add_one):
    """Returns the seconds that `concurrency` callers need, each of which makes one call after another."""

    def caller(_):
        while next(numbers) < case.jobs:
            add_one()

    add_one()
    numbers = itertools.count()
    began = time.perf_counter()
    with ThreadPoolExecutor(case.concurrency) as pool:
        list(pool.map(caller, range(case.concurrency)))
    return time.perf_counter() - began


async def time_async_calls(add_one):
    async def caller():
        while next(numbers) < case.jobs:
            await add_one()

    await add_one()
    numbers = itertools.count()
    began = time.perf_counter()
    await asyncio.gather(*(caller() for _ in range(case.concurrency)))
    return time.perf_counter() - began


def measure_client():
    with Client(case.url) as client:
        if case.kind == "produce":
            return time_calls(lambda: client.produce(case.name, {"value": VALUE}))
        for size in BATCH_SIZES:
            client.produce(case.name, [{"value": VALUE}] * size)
        meter = Meter(client.stop)
        match case.kind:
            case "work":
                client.work(case.name, meter.handle, topics=case.name, concurrency=case.concurrency)
            case "consume":
                client.consume(case.name, meter.handle, **MEMBER)
            case "transform":
                client.transform(case.name, meter.handle, **MEMBER)
            case "stream":
                for record in client.stream(case.name, start="earliest"):
                    meter.handle(record)
        return meter.seconds


async def measure_async_client():
    async with AsyncClient(case.url) as client:
        if case.kind == "produce":
            return await time_async_calls(lambda: client.produce(case.name, {"value": VALUE}))
        for size in BATCH_SIZES:
            await client.produce(case.name, [{"value": VALUE}] * size)
        meter = Meter(client.stop)
        match case.kind:
            case "work":
                await client.work(case.name, meter.handle_async, topics=case.name, concurrency=case.concurrency)
            case "consume":
                await client.consume(case.name, meter.handle_async, **MEMBER)
            case "transform":
                await client.transform(case.name, meter.copy_async, **MEMBER)
            case "stream":
                async for record in client.stream(case.name, start="earliest"):
                    await meter.handle_async(record)
        return meter.seconds


async def measure_bullmq():
    connection = {"host": "127.0.0.1", "port": case.redis_port}
    queue = bullmq.Queue(case.name, {"connection": connection, "defaultJobOptions": {"removeOnComplete": True}})
    try:
        if case.kind == "produce":
            return await time_async_calls(lambda: queue.add("job", VALUE))
        for size in BATCH_SIZES:
            await queue.addBulk([{"name": "job", "data": VALUE} for _ in range(size)])
        is_done = asyncio.Event()
        meter = Meter(is_done.set)
        worker = bullmq.Worker(
            case.name, meter.handle_async, {"connection": connection, "concurrency": case.concurrency}
        )
        await is_done.wait()
        await worker.close()
        return meter.seconds
    finally:
        await queue.close()


if system == "bullmq":
    seconds = asyncio.run(measure_bullmq())
elif case.blocking:
    seconds = measure_client()
else:
    seconds = asyncio.run(measure_async_client())
print(json.dumps({"per_second": case.jobs / seconds}))

"""Makes one call of the Python library for scenarios.py, and prints each result as a line of JSON.
driver.ts does the same. The value of a record says what its handler does.

    driver.py sync|asyncio URLS CALL NAME OPTIONS

These options are for the driver:

    records      what `produce` writes, in each of `times` calls; what `cancel` writes and cancels
    during       makes `produce` write numbers in four lanes while this file exists. A fifth one is refused
    impatient    a record that `produce` writes meanwhile without retries, and in a cancelled call (not `sync`)
    own_handler  handles SIGTERM by printing a line, and SIGUSR2 by `stop`
    pattern      what `consume` and `transform` read, instead of NAME
    stay         the program goes on after the call"""

import asyncio
import contextlib
import dataclasses
import itertools
import json
import os
import signal
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, cast

from sluice_client import (
    AsyncClient,
    Client,
    Message,
    NewRecord,
    OutputRecord,
    ProduceError,
    Record,
    RecordError,
    Reject,
    SluiceError,
    TopicPattern,
    fake_message,
)

mode, urls, call, name = sys.argv[1:5]
options = json.loads(sys.argv[5], object_hook=lambda value: bytes(value["bytes"]) if "bytes" in value else value)
records, times, during = options.pop("records", None), options.pop("times", 1), options.pop("during", None)
own_handler, stay = options.pop("own_handler", False), options.pop("stay", False)
impatient = options.pop("impatient", None)
topics = TopicPattern(options.pop("pattern")) if "pattern" in options else name
TICK = 0.1


def say(line: str) -> None:
    # One write, so that threads do not mix their lines. `print` can fail in a signal handler.
    os.write(1, f"{line}\n".encode())


def show(value: Any) -> None:
    def plain(other: Any) -> Any:
        if isinstance(other, SluiceError):
            return {"code": other.code}
        return {"bytes": list(other)} if isinstance(other, bytes) else dataclasses.asdict(other)

    say(json.dumps(value, default=plain))


@contextlib.contextmanager
def showing_failure() -> Iterator[None]:
    try:
        yield
    except ProduceError as error:
        show({"failed": error.results})


def pauses(record: Record) -> Iterator[float]:
    value = record.value if isinstance(record.value, dict) else {}
    yield value.get("work_ms", 0) / 1_000
    if "gate" in value:
        say(f"waiting at {value['number']}")
        while not Path(value["gate"]).exists():
            yield TICK


def finish(record: Record) -> OutputRecord:
    show(record)
    if isinstance(record.value, dict) and "fail" in record.value:
        raise (Reject if record.value["fail"] == "reject" else RuntimeError)("a bad job \ud800" + "." * 500)
    if isinstance(record, Message) and record.value and record.delivery_count <= record.value.get("failures", 0):
        raise RuntimeError("not yet")
    if isinstance(record.value, dict) and "is_refused" in record.value:
        return {"topic": f"{name}-out", "value": None}
    if isinstance(record.value, dict) and "is_extended" in record.value:
        return {"topic": f"{name}-out", "key": record.key, "value": {**record.value, "added": 1}}
    return {"topic": f"{name}-out", "key": record.key, "value": record.value}


def records_of(lane: int) -> Iterator[NewRecord]:
    for number in itertools.takewhile(lambda _: Path(during).exists(), itertools.count()):
        yield {"key": str(lane), "value": number, "partition": 99 if lane == 4 else lane % 2}


def handle_signals(client: Client | AsyncClient) -> None:
    def stop(*_: object) -> None:
        client.stop()
        say("stopping after SIGUSR2")

    if own_handler:
        signal.signal(signal.SIGTERM, lambda *_: say("own handler"))
        signal.signal(signal.SIGUSR2, stop)


def run() -> None:
    def handle(record: Record) -> OutputRecord:
        for seconds in pauses(record):
            time.sleep(seconds)
        return finish(record)

    def write(lane: int) -> None:
        while not Path(during).exists():
            time.sleep(TICK)
        for record in records_of(lane):
            with showing_failure() if lane == 4 else contextlib.nullcontext():
                client.produce(name, record, **options)
                show(record)
            time.sleep(TICK)

    # Without `with`, as in the examples.
    client = Client(urls.split(","), token=lambda: "secret")
    handle_signals(client)
    match call:
        case "produce" if during:
            list(ThreadPoolExecutor(5).map(write, range(5)))
        case "produce":
            for _ in range(times):
                with showing_failure():
                    show(client.produce(name, records, **options))
        case "generator":
            client.consume(name, lambda record: (yield record), **options)
        case "consume":
            client.consume(topics, handle, **options)
        case "records" | "stream":
            for record in client.records(name, **options) if call == "records" else client.stream(name, **options):
                handle(record)
        case "batches":
            for batch in client.batches(name, **options):
                show(batch)
                if any("fail" in record.value for record in batch):
                    raise RuntimeError("a bad batch")
        case "transform":
            client.transform(topics, handle, **options)
        case "hidden_generator":
            client.work(name, lambda message: (each for each in [message]), **options)
        case "work":
            client.work(name, handle, **options)
        case "cancel":
            show({"result": client.cancel(name, name, client.produce(name, cast(NewRecord, records)))})
        case "fake":
            handle(fake_message(records, key=name))
    if stay:
        say("the call has returned")
        time.sleep(3_600)


async def run_async() -> None:
    async def handle(record: Record) -> OutputRecord:
        for seconds in pauses(record):
            await asyncio.sleep(seconds)
        return finish(record)

    async def write(lane: int) -> None:
        while not Path(during).exists():
            await asyncio.sleep(TICK)
        for record in records_of(lane):
            with showing_failure() if lane == 4 else contextlib.nullcontext():
                await client.produce(name, record, **options)
                show(record)
            await asyncio.sleep(TICK)

    async with AsyncClient(urls.split(","), token="secret") as client:
        handle_signals(client)
        match call:
            case "produce" if during:
                await asyncio.gather(*map(write, range(5)))
            case "produce" if impatient:
                patient = asyncio.create_task(client.produce(name, records, **options))
                cancelled = asyncio.create_task(client.produce(name, impatient, **options))
                with showing_failure():
                    await client.produce(name, impatient, retry_ms=0, **options)
                cancelled.cancel()
                show(await patient)
            case "produce":
                for _ in range(times):
                    with showing_failure():
                        show(await client.produce(name, records, **options))
            case "generator":
                await client.consume(name, lambda record: (yield record), **options)
            case "consume":
                await client.consume(topics, handle, **options)
            case "records" | "stream":
                async for record in (
                    client.records(name, **options) if call == "records" else client.stream(name, **options)
                ):
                    await handle(record)
            case "batches":
                async for batch in client.batches(name, **options):
                    show(batch)
                    if any("fail" in record.value for record in batch):
                        raise RuntimeError("a bad batch")
            case "transform":
                await client.transform(topics, handle, **options)
            case "hidden_generator":
                await client.work(name, lambda message: (each for each in [message]), **options)
            case "work":
                await client.work(name, handle, **options)
            case "cancel":
                written = await client.produce(name, cast(NewRecord, records))
                show({"result": await client.cancel(name, name, written)})
            case "fake":
                await handle(fake_message(records, key=name))
        if stay:
            say("the call has returned")
            await asyncio.sleep(3_600)


try:
    run() if mode == "sync" else asyncio.run(run_async())
except SluiceError as error:
    show(error)
except RecordError as error:
    show({"failed_at": [error.topic, error.partition, error.offset], "cause": str(error.__cause__)[:9]})
except (TypeError, ValueError) as error:
    show({"mistake": str(error)})

"""Runs one call of the Python library for `make bench-interfaces`. crates/bench/src/interfaces/programs.rs says
what it reads and prints."""

import itertools
import json
import sys
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace
from typing import Any

from sluice_client import Client, Record

task = SimpleNamespace(**json.load(sys.stdin))
client = Client(task.url)
numbers = itertools.count(1)


def count_record() -> None:
    number = next(numbers)
    if number == 1:
        print(1, flush=True)
    if number == task.records:
        print(task.records - 1, flush=True)
        client.stop()


def handle(record: Record) -> None:
    if record.value["orderId"] != record.key:
        raise ValueError(f"the record with the key {record.key} is not its order")
    count_record()


def transform(record: Record) -> dict[str, Any]:
    handle(record)
    return {"topic": task.target, "key": record.key, "value": {**record.value, "status": "SHIPPED"}}


def write_batch(start: int) -> None:
    first = start % len(records)
    for _ in client.produce(task.topic, records[first : first + task.batch]):
        count_record()


records = [{"key": order["orderId"], "value": order} for order in map(json.loads, task.orders)]
member = {"group": task.group, "auto_offset_reset": "earliest"}
print(0, flush=True)
with client:
    match task.call:
        case "produce":
            with ThreadPoolExecutor(task.writers) as pool:
                list(pool.map(write_batch, range(0, task.records, task.batch)))
        case "consume":
            client.consume(task.topic, handle, **member)
        case "stream":
            for record in client.stream(task.topic, start="earliest"):
                handle(record)
        case "work":
            client.work(task.target, handle, topics=task.topic, concurrency=task.concurrency)
        case "transform":
            client.transform(task.topic, transform, **member)

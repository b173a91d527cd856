"""Measures one case of ./run, and prints its result as JSON:  python_side.py CASE_JSON"""

import itertools
import json
import sys
import time
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import confluent_kafka
from sluice_client import Client, Record

case = SimpleNamespace(**json.loads(sys.argv[1]))
BATCH = 500

Order = dict[str, Any]


class Meter:
    """Measures from the first record to the last one, so that connecting and joining the group do not count."""

    def __init__(self) -> None:
        self.count = 0
        self.is_done = False

    def add(self, records: int) -> None:
        if not self.count:
            self.first = records
            self.began = time.perf_counter()
            self.cpu_before = time.process_time()
        self.count += records
        if self.count >= case.records and not self.is_done:
            self.is_done = True
            measured = self.count - self.first
            per_second = measured / (time.perf_counter() - self.began)
            cpu_us = (time.process_time() - self.cpu_before) * 1e6 / measured
            print(json.dumps({"per_second": per_second, "cpu_us": cpu_us}))

    def handle(self, key: str, order: Order) -> None:
        if order["id"] != key:
            raise ValueError(f"the record with the key {key} is not its order")
        self.add(1)


def write_all(write: Callable[[tuple[Order, ...]], object]) -> None:
    batches = itertools.cycle(itertools.batched(json.loads(Path(case.orders).read_text()), BATCH))
    while not meter.is_done:
        write(next(batches))
        meter.add(BATCH)


def produce_with_sluice() -> None:
    with Client(case.url) as client:
        write_all(lambda orders: client.produce(case.topic, [{"key": order["id"], "value": order} for order in orders]))


def produce_natively() -> None:
    producer = confluent_kafka.Producer({"bootstrap.servers": case.bootstrap, "enable.idempotence": True})

    def check(error: confluent_kafka.KafkaError | None, _: confluent_kafka.Message) -> None:
        if error:
            raise confluent_kafka.KafkaException(error)

    def write(orders: tuple[Order, ...]) -> None:
        for order in orders:
            producer.produce(case.topic, json.dumps(order), order["id"], on_delivery=check)
        producer.flush()

    write_all(write)


def consume_with_sluice() -> None:
    def handle(record: Record) -> None:
        meter.handle(record.key, record.value)
        if meter.is_done:
            client.stop()

    with Client(case.url) as client:
        client.consume(case.topic, handle, group=case.group, auto_offset_reset="earliest")


def consume_natively() -> None:
    settings = {"bootstrap.servers": case.bootstrap, "group.id": case.group, "auto.offset.reset": "earliest"}
    # By default, librdkafka pauses for a second whenever its queue is full.
    with confluent_kafka.Consumer({**settings, "fetch.queue.backoff.ms": 10}) as consumer:
        consumer.subscribe([case.topic])
        while not meter.is_done:
            for message in consumer.consume(BATCH, 1):
                meter.handle(message.key().decode(), json.loads(message.value()))


meter = Meter()
{
    ("produce", "sluice"): produce_with_sluice,
    ("produce", "native"): produce_natively,
    ("consume", "sluice"): consume_with_sluice,
    ("consume", "native"): consume_natively,
}[case.call, case.system]()

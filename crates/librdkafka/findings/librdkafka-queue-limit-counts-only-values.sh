#!/usr/bin/env bash
# confluent-kafka 2.16.2 (librdkafka 2.16.0), a consumer with queued.max.messages.kbytes=100.
#
# One would guess: the consumer stops fetching ahead at about 100 KB of records. What happens: only
# values count. If the data is in keys or headers, it goes on until queued.min.messages, which is
# 100,000 records by default.
#
# Seen (300 records of 10 KB; where the 10 KB are -> records fetched ahead of a program that waits):
#   value -> 10
#   key -> 300
#   header -> 300
#
# Why it matters: a slow consumer of records with large headers or keys, for example dead letters
# with stack traces, can use gigabytes although its queue is limited.
set -euo pipefail
python3 -c "import ensurepip, venv" || { echo "needs python3 with venv (Debian: python3-venv)"; exit 2; }
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
python3 -m venv py
py/bin/pip install -q confluent-kafka==2.16.2

cat > look.py <<'END'
import json
import sys
import time

from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition

DATA, COUNT = b"x" * 10_000, 300
producer = Producer({"test.mock.num.brokers": 1, "batch.num.messages": 1, "log_level": 0})
broker = next(iter(producer.list_topics(timeout=10).brokers.values()))


def fetched_ahead(topic, **record):
    for _ in range(COUNT):
        producer.produce(topic, partition=0, **record)
    producer.flush()
    counts = []

    def note(text):
        partitions = json.loads(text)["topics"].get(topic, {}).get("partitions", {})
        counts.append(partitions.get("0", {}).get("fetchq_cnt", 0))

    consumer = Consumer({
        "bootstrap.servers": f"{broker.host}:{broker.port}",
        "group.id": topic,
        "queued.max.messages.kbytes": 100,
        "statistics.interval.ms": 3000,
        "stats_cb": note,
    })
    consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
    # The program does not poll until the first statistics are taken.
    time.sleep(4)
    while not counts:
        consumer.poll(1)
    consumer.close()
    return counts[0] - 1  # One entry of the queue is not a record.


seen = {
    "value": fetched_ahead("a", value=DATA),
    "key": fetched_ahead("b", key=DATA, value=b"1"),
    "header": fetched_ahead("c", headers={"h": DATA}, value=b"1"),
}
for place, count in seen.items():
    print(f"{place} -> {count}")
same = seen["value"] < 20 and seen["key"] == seen["header"] == COUNT
print("as described" if same else "CHANGED")
sys.exit(not same)
END
timeout 120 py/bin/python look.py

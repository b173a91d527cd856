#!/usr/bin/env bash
# confluent-kafka 2.16.2 (librdkafka 2.16.0), a connected consumer that is assigned one topic after another.
#
# One would guess: assign() looks up the leader of a new topic at once, so the first record comes after a
# few round trips. What happens: the lookup waits for the client's scan of its topics, which runs once
# a second. A metadata request of the application for that topic ends the wait.
#
# Seen (eight topics on a local broker; median time from assign() to the first record):
#   assign only -> 1.00 s
#   assign, then list_topics -> 0.02 s
#
# Why it matters: a program that reads a few records from each of 40 topics in turn takes 40 seconds,
# however near the broker is.
set -euo pipefail
python3 -c "import ensurepip, venv" || { echo "needs python3 with venv (Debian: python3-venv)"; exit 2; }
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
python3 -m venv py
py/bin/pip install -q confluent-kafka==2.16.2

cat > look.py <<'END'
import statistics
import sys
import time

from confluent_kafka import Consumer, Producer, TopicPartition

TOPICS = [f"topic-{number}" for number in range(8)]
producer = Producer({"test.mock.num.brokers": 1, "log_level": 0})
broker = next(iter(producer.list_topics(timeout=10).brokers.values()))
for topic in TOPICS:
    producer.produce(topic, b"value", partition=0)
producer.flush()


def median_wait(asks_for_metadata):
    consumer = Consumer({
        "bootstrap.servers": f"{broker.host}:{broker.port}",
        "group.id": "unused",
        "enable.auto.commit": False,
        "fetch.wait.max.ms": 10,
    })
    waits = []
    for topic in TOPICS:
        began = time.monotonic()
        consumer.assign([TopicPartition(topic, 0, 0)])
        if asks_for_metadata:
            consumer.list_topics(topic, timeout=10)
        assert consumer.poll(10).topic() == topic
        waits.append(time.monotonic() - began)
    consumer.close()
    return statistics.median(waits)


alone = median_wait(asks_for_metadata=False)
with_metadata = median_wait(asks_for_metadata=True)
print(f"assign only -> {alone:.2f} s")
print(f"assign, then list_topics -> {with_metadata:.2f} s")
same = alone > 0.8 and with_metadata < 0.3
print("as described" if same else "CHANGED")
sys.exit(not same)
END
timeout 120 py/bin/python look.py

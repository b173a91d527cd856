#!/usr/bin/env bash
# confluent-kafka 2.16.2 (librdkafka 2.16.0), a producer that writes about 2,000 small records a second to
# one partition. The broker (librdkafka's own mock) answers after 50 ms.
#
# One would guess: a producer that waits for an acknowledgement sleeps, with or without idempotence. (The
# first guess at the sight of the load was rounding of a linger.ms below 1. It was wrong.) What happens:
# with enable.idempotence, the thread of the broker takes a whole processor whenever acknowledgements take
# longer than linger.ms. It sends nothing more while five records of the partition are unacknowledged, but
# wakes up at once for those that have lingered, again and again. A producer that waits just as long
# because of max.in.flight=1 sleeps.
#
# Seen (share of one processor):
#   not idempotent: 0.09
#   not idempotent, max.in.flight=1: 0.04
#   idempotent: 0.91
#   idempotent, linger.ms=60: 0.04
#
# Why it matters: on a developer's machine Kafka answers within the default linger.ms of 5. With replicas
# in other zones it does not, and the same program needs a processor for each broker.
set -euo pipefail
python3 -c "import ensurepip, venv" || { echo "needs python3 with venv (Debian: python3-venv)"; exit 2; }
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
python3 -m venv py
py/bin/pip install -q confluent-kafka==2.16.2

cat > look.py <<'END'
import sys
import time

from confluent_kafka import Producer


def processor_share(settings):
    producer = Producer({"test.mock.num.brokers": 1, "test.mock.broker.rtt": 50, "log_level": 3, **settings})
    producer.produce("t", b"x", partition=0)
    assert producer.flush(30) == 0
    used, began = time.process_time(), time.monotonic()
    for _ in range(1000):
        for _ in range(5):
            producer.produce("t", b"x", partition=0)
        producer.poll(0)
        time.sleep(0.002)
    share = (time.process_time() - used) / (time.monotonic() - began)
    assert producer.flush(30) == 0
    return share


cases = {
    "not idempotent": {},
    "not idempotent, max.in.flight=1": {"max.in.flight": 1},
    "idempotent": {"enable.idempotence": True},
    "idempotent, linger.ms=60": {"enable.idempotence": True, "linger.ms": 60},
}
seen = {name: processor_share(settings) for name, settings in cases.items()}
for name, share in seen.items():
    print(f"{name}: {share:.2f}")
busy = seen.pop("idempotent")
same = busy > 4 * max(seen.values())
print("as described" if same else "CHANGED")
sys.exit(not same)
END
timeout 120 py/bin/python look.py

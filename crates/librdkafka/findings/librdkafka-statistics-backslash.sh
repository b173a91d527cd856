#!/usr/bin/env bash
# confluent-kafka 2.16.2 (librdkafka 2.16.0), statistics of a client whose client.id has a backslash.
#
# One would guess: statistics are JSON, whatever the client is called, since Kafka takes any text as
# a client.id. What happens: the name is written without escaping. With some names the statistics
# cannot be parsed, with others the parser reads another name.
#
# Seen (client.id -> name in the statistics, in Python's notation: the last one has a line break):
#   billing -> 'billing'
#   CORP\alice -> not JSON
#   CORP\nina -> 'CORP\nina'
#
# Why it matters: programs that name their clients after a Windows account (DOMAIN\user) lose all
# metrics that come from the statistics, or get series under a name that nobody has chosen.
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

from confluent_kafka import Producer


def name_in_statistics(client_id):
    texts = []
    producer = Producer({
        "bootstrap.servers": "127.0.0.1:1",
        "client.id": client_id,
        "statistics.interval.ms": 100,
        "stats_cb": texts.append,
        "log_level": 0,
    })
    while not texts:
        producer.poll(1)
    try:
        return json.loads(texts[0], strict=False)["client_id"]
    except json.JSONDecodeError:
        return None


seen = {name: name_in_statistics(name) for name in ["billing", r"CORP\alice", r"CORP\nina"]}
for name, found in seen.items():
    print(f"{name} -> {'not JSON' if found is None else repr(found)}")
same = list(seen.values()) == ["billing", None, "CORP\nina"]
print("as described" if same else "CHANGED")
sys.exit(not same)
END
timeout 60 py/bin/python look.py

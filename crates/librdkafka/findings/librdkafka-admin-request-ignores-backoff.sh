#!/usr/bin/env bash
# confluent-kafka 2.16.2 (librdkafka 2.16.0), an admin client with reconnect.backoff.ms=1000 whose only
# broker (librdkafka's own mock) has stopped. metadata.recovery.strategy is none, so it keeps that broker.
#
# One would guess: the backoff applies to the connection, whichever request waits for it. What happens: it
# applies to a request that any broker can serve. While a request for one certain broker waits, the client
# connects again as soon as it is refused, until the request times out with an error.
#
# Seen (connection attempts in 3 s):
#   describe_cluster: 4
#   describe_configs of broker 1: 10729
#
# Why it matters: a tool that asks each broker, for its configuration or its groups, sends these attempts to
# a broker that is just restarting, or to the load balancer in front of it.
set -euo pipefail
python3 -c "import ensurepip, venv" || { echo "needs python3 with venv (Debian: python3-venv)"; exit 2; }
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
python3 -m venv py
py/bin/pip install -q confluent-kafka==2.16.2

cat > broker.py <<'END'
import sys

from confluent_kafka import Producer

host = Producer({"test.mock.num.brokers": 1, "log_level": 3})
print(host.list_topics(timeout=30).brokers[1].port, flush=True)
sys.stdin.read()
END

cat > look.py <<'END'
import json
import subprocess
import sys

from confluent_kafka.admin import AdminClient, ConfigResource


def attempts(send):
    broker = subprocess.Popen([sys.executable, "broker.py"], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    counts = []
    admin = AdminClient({
        "bootstrap.servers": f"127.0.0.1:{int(broker.stdout.readline())}",
        "reconnect.backoff.ms": 1000,
        "metadata.recovery.strategy": "none",
        "log_level": 0,
        "statistics.interval.ms": 100,
        "stats_cb": lambda text: counts.append(sum(it["connects"] for it in json.loads(text)["brokers"].values())),
    })

    def count():
        admin.poll(0)
        counts.clear()
        while len(counts) < 3:
            admin.poll(0.1)
        return counts[-1]

    admin.list_topics(timeout=30)
    broker.kill()
    broker.wait()
    before = count()
    assert send(admin).exception(), "the request fails"
    return count() - before


resource = ConfigResource("broker", "1")
any_broker = attempts(lambda admin: admin.describe_cluster(request_timeout=3))
one_broker = attempts(lambda admin: admin.describe_configs([resource], request_timeout=3)[resource])
print(f"describe_cluster: {any_broker}")
print(f"describe_configs of broker 1: {one_broker}")
same = any_broker < 20 and one_broker > 200
print("as described" if same else "CHANGED")
sys.exit(not same)
END
timeout 120 py/bin/python look.py

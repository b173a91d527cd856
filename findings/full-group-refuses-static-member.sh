#!/usr/bin/env bash
# Apache Kafka 4.4.0 with confluent-kafka 2.16.2, a classic group that has group.max.size members.
#
# One would guess: a static member that restarts takes its own place again (KIP-345), so the size of
# the group does not matter. What happens: Kafka counts it as one more member, and refuses it until
# its old self has timed out. In a group with room, it gets its partition back.
#
# Seen, with group.max.size=2:
#   1 of 2 members, one restarts: assigned
#   2 of 2 members, one restarts: GROUP_MAX_SIZE_REACHED
#
# Why it matters: a group that is exactly as large as the limit works until its first restart.
set -euo pipefail
python3 -c "import ensurepip, venv" || { echo "needs python3 with venv (Debian: python3-venv)"; exit 2; }
for tool in java mvn; do command -v "$tool" >/dev/null || { echo "needs $tool (Java 17, Maven)"; exit 2; }; done
dir=$(mktemp -d) broker=
trap '[ -z "$broker" ] || { kill -9 "$broker"; wait "$broker" || true; } 2>/dev/null; rm -rf "$dir"' EXIT
cd "$dir"

cat > pom.xml <<'END'
<project><modelVersion>4.0.0</modelVersion><groupId>x</groupId><artifactId>x</artifactId><version>1</version><dependencies>
  <dependency><groupId>org.apache.kafka</groupId><artifactId>kafka_2.13</artifactId><version>4.4.0</version><exclusions>
    <exclusion><groupId>org.apache.kafka</groupId><artifactId>kafka-tools-api</artifactId></exclusion></exclusions></dependency>
</dependencies></project>
END
mvn -q -B dependency:copy-dependencies -DincludeScope=runtime -DoutputDirectory=jars
port=$((20000 + RANDOM % 12000))
cat > server.properties <<END
process.roles=broker,controller
node.id=1
controller.quorum.voters=1@127.0.0.1:$((port + 1))
listeners=PLAINTEXT://127.0.0.1:$port,CONTROLLER://127.0.0.1:$((port + 1))
controller.listener.names=CONTROLLER
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT
log.dirs=$dir/data
offsets.topic.replication.factor=1
offsets.topic.num.partitions=1
group.initial.rebalance.delay.ms=0
group.max.size=2
END
java -cp 'jars/*' kafka.tools.StorageTool format -t AAAAAAAAAAAAAAAAAAAAAQ -c server.properties >format.log 2>&1
java -Xmx256m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -cp 'jars/*' kafka.Kafka server.properties >broker.log 2>&1 & broker=$!
python3 -m venv py
py/bin/pip install -q confluent-kafka==2.16.2

cat > look.py <<'END'
import sys

from confluent_kafka import Consumer
from confluent_kafka.admin import AdminClient, NewTopic

at = {"bootstrap.servers": sys.argv[1]}
admin = AdminClient(at)
for done in admin.create_topics([NewTopic("t", 2, 1)]).values():
    done.result()


def join(group, name):
    settings = {"group.id": group, "group.instance.id": name, "session.timeout.ms": 120000, "log_level": 0}
    consumer = Consumer({**at, **settings})
    consumer.subscribe(["t"])
    return consumer


def outcome(consumers):
    while not all(consumer.assignment() for consumer in consumers):
        for consumer in consumers:
            message = consumer.poll(0.1)
            if message is not None and message.error():
                return message.error().name()
    return "assigned"


seen = []
for size in (1, 2):
    members = [join(f"g{size}", f"m{number}") for number in range(size)]
    assert outcome(members) == "assigned"
    # A static member does not leave its group.
    members[0].close()
    seen.append(outcome([join(f"g{size}", "m0")]))
    print(f"{size} of 2 members, one restarts: {seen[-1]}")
same = seen == ["assigned", "GROUP_MAX_SIZE_REACHED"]
print("as described" if same else "CHANGED")
sys.exit(not same)
END
timeout 180 py/bin/python look.py "127.0.0.1:$port"

#!/usr/bin/env bash
# confluent-kafka 2.16.2 (librdkafka 2.16.0) with Apache Kafka 4.4.0 and two brokers.
#
# A consumer has both brokers as bootstrap servers, and refreshes its metadata every three seconds. The
# leader of its partition loses its connection to the controller, which fences it and elects the other
# broker. Clients can still reach both. One would guess: one of the next refreshes goes to the other
# broker, and the consumer follows the new leader. What happens: librdkafka sends each refresh to the
# broker that it has used last, which is the one that it fetches from. That broker still calls itself
# the leader and responds to each fetch without records. The consumer reports no error.
#
# Seen:
#   a new consumer has [b'before', b'after']
#   30 s later, the old consumer has [b'before'], and 0 errors
#
# Why it matters: a shorter topic.metadata.refresh.interval.ms does not help. The consumer looks idle
# until that broker is back or gone, and only a comparison with another client's offsets shows the lag.
set -euo pipefail
python3 -c "import ensurepip, venv" || { echo "needs python3 with venv (Debian: python3-venv)"; exit 2; }
for tool in java mvn; do command -v "$tool" >/dev/null || { echo "needs $tool (Java 25, Maven)"; exit 2; }; done
dir=$(mktemp -d) running=()
trap 'for process in "${running[@]}"; do kill -9 "$process" || true; wait "$process" || true; done 2>/dev/null; rm -rf "$dir"' EXIT
cd "$dir"

cat > pom.xml <<'END'
<project><modelVersion>4.0.0</modelVersion><groupId>x</groupId><artifactId>x</artifactId><version>1</version><dependencies>
  <dependency><groupId>org.apache.kafka</groupId><artifactId>kafka_2.13</artifactId><version>4.4.0</version><exclusions>
    <exclusion><groupId>org.apache.kafka</groupId><artifactId>kafka-tools-api</artifactId></exclusion></exclusions></dependency>
</dependencies></project>
END
mvn -q -B dependency:copy-dependencies -DincludeScope=runtime -DoutputDirectory=jars
python3 -m venv py
py/bin/pip install -q confluent-kafka==2.16.2

# Brokers 1 and 2 listen on port + 1 and port + 2. Broker 2 reaches the controller through a relay.
port=$((20000 + RANDOM % 12000))
relay=$((port + 3))
behind_relay=$((port + 4))
cat > 1.properties <<END
process.roles=broker,controller
node.id=1
controller.quorum.voters=1@127.0.0.1:$port
controller.listener.names=CONTROLLER,RELAYED
listeners=PLAINTEXT://127.0.0.1:$((port + 1)),CONTROLLER://127.0.0.1:$port,RELAYED://127.0.0.1:$behind_relay
advertised.listeners=PLAINTEXT://127.0.0.1:$((port + 1)),RELAYED://127.0.0.1:$relay
END
cat > 2.properties <<END
process.roles=broker
node.id=2
controller.quorum.voters=1@127.0.0.1:$relay
controller.listener.names=RELAYED
listeners=PLAINTEXT://127.0.0.1:$((port + 2))
END
cat > relay.py <<'END'
import asyncio
import sys


async def pipe(reader, writer):
    while data := await reader.read(65536):
        writer.write(data)
    writer.close()


async def relay(client_reader, client_writer):
    try:
        reader, writer = await asyncio.open_connection("127.0.0.1", sys.argv[2])
        await asyncio.gather(pipe(client_reader, writer), pipe(reader, client_writer))
    except OSError:
        client_writer.close()


async def main():
    server = await asyncio.start_server(relay, "127.0.0.1", sys.argv[1])
    await server.serve_forever()


asyncio.run(main())
END
python3 relay.py $relay $behind_relay & running+=($!)
relay_process=$!
disown $relay_process
for id in 1 2; do
    cat >> $id.properties <<END
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,RELAYED:PLAINTEXT
log.dirs=$dir/data$id
offsets.topic.replication.factor=1
END
    java -cp 'jars/*' kafka.tools.StorageTool format -t AAAAAAAAAAAAAAAAAAAAAQ -c $id.properties >$id.log 2>&1
    java -Xmx256m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -cp 'jars/*' kafka.Kafka $id.properties >>$id.log 2>&1 & running+=($!)
done

cat > look.py <<'END'
import os
import signal
import sys
import time

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

first, second, relay_process = sys.argv[1:]
quiet = {"log_level": 0}
errors = []


def wait(condition):
    while True:
        try:
            if condition():
                return
        except KafkaException:
            pass
        time.sleep(0.5)


def start(servers):
    settings = {
        "group.id": "unused",
        "enable.auto.commit": False,
        "topic.metadata.refresh.interval.ms": 3000,
        "error_cb": errors.append,
    }
    consumer = Consumer({"bootstrap.servers": servers, **quiet, **settings})
    consumer.assign([TopicPartition("t", 0, 0)])
    return consumer


def receive(consumer, count):
    messages = consumer.consume(count, 30)
    errors.extend(it.error() for it in messages if it.error())
    return [it.value() for it in messages if not it.error()]


def write(value):
    producer = Producer({"bootstrap.servers": first, **quiet})
    producer.produce("t", value)
    producer.flush()


def leader():
    """Asks broker 1, through a new client."""
    topic = AdminClient({"bootstrap.servers": first, **quiet}).list_topics("t", 5).topics["t"]
    return topic.partitions and topic.partitions[0].leader


admin = AdminClient({"bootstrap.servers": first, **quiet})
wait(lambda: len(admin.list_topics(timeout=5).brokers) == 2)
admin.create_topics([NewTopic("t", 1, replica_assignment=[[2, 1]])])["t"].result()
wait(lambda: leader() == 2)
write(b"before")
old = start(f"{first},{second}")
of_old = receive(old, 1)

os.kill(int(relay_process), signal.SIGKILL)
wait(lambda: leader() == 1)
write(b"after")

of_new = receive(start(first), 2)
print("a new consumer has", of_new)
of_old += receive(old, 1)
print(f"30 s later, the old consumer has {of_old}, and {len(errors)} errors")
same = of_new == [b"before", b"after"] and of_old == [b"before"] and not errors
print("as described" if same else "CHANGED")
sys.stdout.flush()
os._exit(not same)
END
timeout 240 py/bin/python look.py "127.0.0.1:$((port + 1))" "127.0.0.1:$((port + 2))" $relay_process

"""Uses the class KafkaApi of kafka-mcp: v3 to write and to describe, v2 to read."""

import json
import sys

from kafka_mcp.api.api_client_kafka import KafkaApi

url, topic = sys.argv[1:]
api = KafkaApi(base_url=url)
api.create_topic("created", partitions_count=2, configs={"retention.ms": "86400000"})
api.delete_topic("created")
assert topic in [it["topic_name"] for it in api.list_topics()["data"]]
api.create_consumer(topic, "one")
api.subscribe_consumer(topic, "one", [topic])
for line in sys.stdin:
    error = None
    try:
        written = api.produce_record(topic, line.strip(), key=line)
        assert written["error_code"] == 200, written
        print(json.dumps({"read": [it["value"] for it in api.consume_records(topic, "one")]}))
        api.commit_offsets(topic, "one")
    except Exception as failure:  # noqa: BLE001 (the check judges it)
        error = repr(failure)
    print(json.dumps({"error": error}), flush=True)
assert api.get_consumer_group(topic)["state"] == "STABLE"
assert api.get_group_lag_summary(topic)["total_lag"] >= 0
api.delete_consumer(topic, "one")

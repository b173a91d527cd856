"""Uses kafka-bridge-client, in the mode that the name of the topic has."""

import asyncio
import base64
import json
import sys

from kafka_bridge_client import KafkaBridgeConsumer, KafkaBridgeProducer, Message


async def main(url, topic):
    producer = KafkaBridgeProducer(url, timeout=40)
    consumer = KafkaBridgeConsumer(
        topic,
        bootstrap_server=url,
        group_id=topic,
        auto_offset_reset="earliest",
        enable_auto_commit=False,
        consumer_name="one",
        sleep_interval_seconds=0,
        client_timeout_seconds=40,
        proxy=topic,
    )
    async with consumer:
        for line in sys.stdin:
            error = None
            try:
                producer.sends(topic, [Message(key=line, value=line.strip().encode())], binary=True)
                records = await consumer.poll_records(max_bytes=100_000, timeout=1_000)
                print(json.dumps({"read": [base64.b64decode(it["value"]).decode() for it in records]}))
                await consumer.commit()
            except Exception as failure:  # noqa: BLE001 (the check judges it)
                error = repr(failure)
            print(json.dumps({"error": error}), flush=True)


asyncio.run(main(*sys.argv[1:]))

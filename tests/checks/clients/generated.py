"""Uses the client that openapi-python-client generates:  generated.py URL TOPIC"""

import sys
import time

from generated_client import Client
from generated_client import models as m
from generated_client.api.consume import assign, commit, consume, position, seek, subscribe
from generated_client.api.one_call import consume_once, produce_one
from generated_client.api.produce import produce
from generated_client.api.queues import ack_messages, receive_messages

url, topic = sys.argv[1:]
client = Client(url, timeout=90)


def ok(operation, *path, **arguments):
    # After a 503, nothing has changed.
    while (response := operation.sync_detailed(*path, client=client, **arguments)).status_code == 503:
        time.sleep(1)
    assert response.status_code == 200, response.content
    return response.parsed


records = [m.NewRecord(key="a", value={"n": 1}, partition=0), m.NewRecord(value=2, partition=99)]
produced = ok(produce, topic, body=m.ProduceRequest(records=records), key_format=m.ProduceFormat.STRING)
assert (produced.failed, produced.offsets[1].error.code) == (1, m.ErrorCode.PARTITION_NOT_FOUND)

session = m.SubscribeRequest(
    consumer_id=topic, group_id=topic, topics=[topic], auto_offset_reset=m.OffsetReset.EARLIEST
)
polled = ok(consume, topic, body=m.ConsumeRequest(after=ok(subscribe, body=session).cursor, commit=True))
assert polled.records[0].key == "a"
ok(commit, topic, body=m.CommitRequest(cursor=polled.cursor))
ok(assign, topic, body=m.AssignRequest(topics=m.AssignRequestTopics.from_dict({topic: [0]})))
ok(seek, topic, body=m.SeekRequest(topic=topic, offset=m.LogEnd.LOG_END_EARLIEST))
assert ok(position, topic).offsets[topic]["0"] == 0
assert position.sync("nobody", client=client).code == m.ErrorCode.CONSUMER_NOT_FOUND

[message] = ok(receive_messages, f"{topic}-jobs", body=m.ReceiveRequest(topics=[topic], timeout_ms=60_000)).messages
ok(ack_messages, f"{topic}-jobs", body=m.ReceiptsRequest(receipts=[message.receipt]))

ok(produce_one, body=m.ProduceOneRequest(topic=topic, key="b", value=3))
read = ok(consume_once, body=m.ConsumeOnceRequest(topic=topic, timeout_ms=30_000))
assert read.messages[0].key in ("a", "b")

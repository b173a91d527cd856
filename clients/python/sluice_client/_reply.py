"""Addresses a reply as the headers of its request say."""

from collections.abc import Mapping
from typing import cast

from ._call import Write
from ._types import NewRecord, ProduceOptions, Record, Reject, ReplyOptions, checked, place_of

# Spring writes a partition as a big-endian integer of this size, and NestJS as decimal digits.
PARTITION_BYTES = 4


def reply_write(request: Record, record: NewRecord, options: ReplyOptions) -> Write:
    produce_options = checked(options, ReplyOptions)
    correlation_header = produce_options.pop("correlation_header", "kafka_correlationId")
    topic_header = produce_options.pop("reply_topic_header", "kafka_replyTopic")
    partition_header = produce_options.pop("reply_partition_header", "kafka_replyPartition")
    if not isinstance(request, Record) or not isinstance(record, Mapping):
        raise TypeError('reply takes the record that was read, and then a new one such as {"value": 1}')
    topic = required_header(request, topic_header)
    if not isinstance(topic, str):
        raise refusal(request, f"its header {topic_header} is not text")
    addressed = record.copy()
    addressed["headers"] = {
        **(record.get("headers") or {}),
        correlation_header: required_header(request, correlation_header),
    }
    if (partition := partition_in(request, partition_header)) is not None:
        addressed["partition"] = partition
    # The caller takes the first reply, so a second one does no harm.
    return Write.of(topic, addressed, cast(ProduceOptions, {**produce_options, "resend_unknown": True}))


def required_header(request: Record, name: str) -> str | bytes:
    if not (value := request.headers.get(name)):
        raise refusal(request, f"it has no header {name}")
    return value


def partition_in(request: Record, name: str) -> int | None:
    if (value := request.headers.get(name)) is None:
        return None
    data = value.encode() if isinstance(value, str) else value
    if data.isdigit() and len(data) < 10:
        return int(data)
    if len(data) == PARTITION_BYTES and (partition := int.from_bytes(data, signed=True)) >= 0:
        return partition
    raise refusal(request, f"its header {name} is not a partition")


def refusal(request: Record, why: str) -> Reject:
    """No retry would help, so a worker makes the message a dead letter."""
    return Reject(f"cannot reply to {place_of(request)}: {why}")

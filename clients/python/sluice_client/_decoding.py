"""Turns the records of a response into those that a program gets."""

from base64 import b64decode
from collections.abc import Mapping
from typing import Any, TypedDict

import msgspec

from ._types import Json, Record

NULL = msgspec.Raw(b"null")
from_json = msgspec.json.Decoder().decode


class Received(msgspec.Struct, gc=False):
    """A record as a response has it. Its key and its value stay text, with which they can be written back."""

    topic: str
    partition: int
    offset: int
    headers: dict[str, Any]
    timestamp: int | None = None
    key: msgspec.Raw = NULL
    value: msgspec.Raw = NULL
    tombstone: bool = False
    key_encoding: str | None = None
    value_encoding: str | None = None
    key_error: str | None = None
    value_error: str | None = None
    binary_headers: tuple[str, ...] = ()
    all_headers: list[Json] | None = None
    # Of a stream.
    cursor: str = ""
    # Of a queue.
    receipt: str = ""
    delivery_count: int = 0
    replay: str | None = None


class WithRecords(TypedDict, total=False):
    """The members that the library reads from a poll, a page, or the messages of a queue."""

    records: list[Received]
    messages: list[Received]
    cursor: str
    gaps: list[Json]
    caught_up: bool
    has_more: bool
    ack_results: list[str]


def decode[AnyRecord: Record](
    kind: type[AnyRecord], received: Received, formats: Mapping[str, Any], **fields: Any
) -> AnyRecord:
    """`fields` are all those that `kind` adds to `Record`."""
    key = from_json(received.key)
    if key is not None and (received.key_encoding or formats.get("key_format") == "binary"):
        key = b64decode(key)
    value = from_json(received.value)
    if value is not None and (received.value_encoding or formats.get("value_format") == "binary"):
        value = b64decode(value)
    headers = received.headers
    for name in received.binary_headers:
        headers[name] = b64decode(headers[name])
    state: Json = {
        "topic": received.topic,
        "partition": received.partition,
        "offset": received.offset,
        "timestamp": received.timestamp,
        "key": key,
        "value": value,
        "headers": headers,
        "tombstone": received.tombstone,
        "all_headers": received.all_headers and [decode_header(header) for header in received.all_headers],
        "key_error": received.key_error,
        "value_error": received.value_error,
        **fields,
    }
    # The constructor of a frozen dataclass would take longer than parsing the record.
    record = object.__new__(kind)
    object.__setattr__(record, "__dict__", state)
    object.__setattr__(record, "_source", (received, formats))
    return record


def decode_header(header: Json) -> tuple[str, str | bytes | None]:
    return header["key"], b64decode(header["value"]) if "value_encoding" in header else header["value"]


def text_of(record: Record, part: str) -> msgspec.Raw | None:
    """Returns the JSON text that was read as the key or the value, if parsing may have changed it."""
    if not hasattr(record, "_source"):
        return None
    received, formats = record._source
    return None if formats.get(f"{part}_format", "string") == "string" else getattr(received, part)

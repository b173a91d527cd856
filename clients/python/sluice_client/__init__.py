"""A client for Sluice, the HTTP proxy for Apache Kafka.

`AsyncClient` has all the logic. `Client` runs it on a thread of its own, and has the same methods.
Retries are logged as warnings by the logger `sluice_client`.
"""

from ._async_client import AsyncClient
from ._client import Client
from ._types import (
    Cancelled,
    ConsumeOptions,
    Message,
    NewRecord,
    OutputRecord,
    Page,
    PageOptions,
    ProduceError,
    ProduceOptions,
    Record,
    RecordError,
    Reject,
    ReplyOptions,
    ReplyTimeoutError,
    RequestOptions,
    RetryLater,
    SluiceError,
    StreamOptions,
    StreamRecord,
    TopicPattern,
    WorkOptions,
    WriteFormats,
    Written,
    fake_message,
)

__all__ = [
    "AsyncClient",
    "Cancelled",
    "Client",
    "ConsumeOptions",
    "Message",
    "NewRecord",
    "OutputRecord",
    "Page",
    "PageOptions",
    "ProduceError",
    "ProduceOptions",
    "Record",
    "RecordError",
    "Reject",
    "ReplyOptions",
    "ReplyTimeoutError",
    "RequestOptions",
    "RetryLater",
    "SluiceError",
    "StreamOptions",
    "StreamRecord",
    "TopicPattern",
    "WorkOptions",
    "WriteFormats",
    "Written",
    "fake_message",
]

"""Records, options and errors. An option without a comment is the field of the HTTP API with that name."""

import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Literal, NamedTuple, Required, TypedDict

Json = dict[str, Any]
WriteFormat = Literal["string", "json", "binary", "avro", "protobuf", "json_schema"]
Header = tuple[str, str | bytes | None]
CLIENT_CLOSED = "the client is closed"


class Place(NamedTuple):
    topic: str
    partition: int
    offset: int

    def __str__(self) -> str:
        return f"{self.topic}[{self.partition}]@{self.offset}"

    def has_partition_of(self, other: Place) -> bool:
        return self.topic == other.topic and self.partition == other.partition


class WithSource:
    """Keeps the source of a record apart from its fields, so that `vars`, `asdict` and `pickle` leave it out."""

    __slots__ = ("_source",)
    _source: tuple[object, Mapping[str, Any]]

    def __getstate__(self) -> Json:
        return self.__dict__


@dataclass(frozen=True)
class Record(WithSource):
    """A record of a topic. A key, value or header that does not have the requested format is `bytes`."""

    topic: str
    partition: int
    offset: int
    timestamp: int | None
    """Milliseconds since 1970."""
    key: Any
    value: Any
    headers: dict[str, str | bytes | None]
    """The last value of each name."""
    tombstone: bool = field(default=False, kw_only=True)
    """Whether the value is a Kafka null. It is `False` for the JSON value `null`."""
    all_headers: list[Header] | None = field(default=None, kw_only=True)
    """All headers in order, if `headers` lacks one, for example because its name is repeated."""
    key_error: str | None = field(default=None, kw_only=True)
    """Why the key does not have the requested format."""
    value_error: str | None = field(default=None, kw_only=True)


@dataclass
class Abort:
    """A worker's request that a handler ends early."""

    is_requested: bool = False
    is_seen: bool = False


@dataclass(frozen=True)
class Message(Record):
    """A message of a queue. Its value has the requested format, or is `None`."""

    delivery_count: int
    """How often workers have received it, this time included."""
    replay: str | None = field(default=None, kw_only=True)
    """The id of the replay that delivers it."""
    _abort: Abort = field(default_factory=Abort, kw_only=True, compare=False, repr=False)

    @property
    def is_aborted(self) -> bool:
        """Whether the handler should end early: the message is no longer this worker's, or a time limit has passed.

        An async handler is also cancelled. Once a handler has been told in either way, its result is ignored.
        """
        self._abort.is_seen = self._abort.is_requested
        return self._abort.is_seen


@dataclass(frozen=True)
class StreamRecord(Record):
    """A record of a stream."""

    cursor: str
    """A stream with this as `after` continues behind the record."""


@dataclass(frozen=True)
class Page:
    """The earliest records of a topic from an offset or a time."""

    records: list[Record]
    cursor: str
    """Pass it as `after` for the next page, with the same other options."""
    has_more: bool
    """Whether another page may have records now, even if this one is short or empty."""
    gaps: list[Json]
    """Offsets at which the page would have begun, but whose records Kafka has deleted."""


def fake_message(value: Any = None, *, is_aborted: bool = False, **fields: Any) -> Message:
    """Returns a message, which is also a record, for the test of a handler. `fields` replace the defaults."""
    defaults: Json = {"topic": "test", "partition": 0, "offset": 0, "timestamp": 0, "key": None, "headers": {}}
    defaults |= {"tombstone": value is None, "delivery_count": 1}
    return Message(**{**defaults, **fields}, value=value, _abort=Abort(is_aborted))


class NewRecord(TypedDict, total=False):
    """A record to write. `bytes` are stored as they are, whatever the format is.

    It must have a `value`. `None` is a tombstone, which deletes the key from a compacted topic.
    """

    key: Any
    value: Any
    tombstone: bool
    """With `False`, `None` is stored as a value."""
    headers: Mapping[str, str | bytes | None]
    all_headers: Sequence[Header] | None
    """Those of a record that was read. Each name keeps all its values, unless `headers` changes it or leaves it out."""
    partition: int
    timestamp: int
    delay_ms: int
    """Queues deliver the record only after this time, at most a year."""


class OutputRecord(NewRecord, total=False):
    """A record that `transform` writes."""

    topic: Required[str]


Writable = NewRecord | Record
"""Of a record that was read, the key, the value and the headers are written."""
Output = OutputRecord | Iterable[OutputRecord]
Cancelled = Literal["cancelled", "in_flight", "dead", "ended"]


@dataclass(frozen=True)
class Written:
    """Where a record is stored. With `exactly_once`, all fields are `None` if a retry found it stored."""

    partition: int | None
    offset: int | None
    timestamp: int | None


@dataclass(frozen=True)
class TopicPattern:
    """The topics whose whole name matches a regular expression, including those that are created later."""

    pattern: str
    """For example `orders-.*`. The node evaluates it, so it cannot have lookarounds or backreferences."""


Subscription = str | Sequence[str] | TopicPattern


class ReadFormats(TypedDict, total=False):
    key_format: WriteFormat | Literal["auto"]
    """By default `string`."""
    value_format: WriteFormat | Literal["auto"]
    """By default `json`."""
    protobuf_names: Literal["json", "original"]
    protobuf_defaults: bool


class WriteFormats(TypedDict, total=False):
    key_format: WriteFormat
    """By default `string`, so a key has the same bytes and partition as from a native producer."""
    value_format: WriteFormat
    """By default `json`."""
    key_schema: str
    value_schema: str
    key_message_type: str
    value_message_type: str
    compression: Literal["none", "gzip", "snappy", "lz4", "zstd"]


class ProduceOptions(WriteFormats, total=False):
    exactly_once: bool
    """Writes all records or none, in a transaction that is safe to retry. By default `False`."""
    idempotency_key: str
    """Writes all records or none, and only once for all calls with this key: 1 to 255 printable ASCII characters."""
    resend_unknown: bool
    """Also resends records that may have been written, so they can be stored twice. By default `False`."""
    retry_ms: float
    """How long the call can take, with all retries. By default 120,000. With 0, it makes one attempt."""


class RequestOptions(WriteFormats, total=False):
    idempotency_key: str
    """Writes the record only once for all calls with this key, which then get the same reply."""
    wait_ms: int
    """How long the call can take, with the write and all retries. By default 30,000."""
    reply_formats: ReadFormats
    correlation_header: str
    """By default `kafka_correlationId`."""
    reply_topic_header: str
    """By default `kafka_replyTopic`."""


class ReplyOptions(WriteFormats, total=False):
    correlation_header: str
    """By default `kafka_correlationId`."""
    reply_topic_header: str
    """By default `kafka_replyTopic`."""
    reply_partition_header: str
    """By default `kafka_replyPartition`. A request need not have it."""
    retry_ms: float
    """As in `produce`."""


class ConsumeOptions(ReadFormats, total=False):
    consumer_id: str
    """By default `HOST-PID-RANDOM`. With a stable id, a program that has crashed gets its partitions back at once."""
    auto_offset_reset: Literal["earliest", "latest", "none"]
    session_timeout_ms: int
    isolation_level: Literal["read_committed", "read_uncommitted"]
    assignment_strategy: Literal["cooperative-sticky", "range", "roundrobin"]
    filter: Mapping[str, Any]
    client_id: str
    max_records: int
    """By default 500. In `consume` and `records`, a fast handler gets up to 2,000, and polls read ahead."""
    max_bytes_total: int
    until: Literal["caught_up"]
    """Returns when the group has processed all records of its topics, also those that other members hold."""


class WorkOptions(ReadFormats, total=False):
    topics: str | Sequence[str]
    """Creates the queue if it does not exist."""
    order: Literal["none", "key"]
    """With `key`, messages with the same key are handled one at a time, in order. An existing queue must match."""
    concurrency: int
    """How many handlers run at the same time, up to 1,000. By default 1."""
    visibility_ms: int
    """When the message of a crashed worker comes again. It is extended during the work. By default 30,000."""
    job_timeout_ms: int
    """How long a handler can run. It is then aborted, which counts as a failure. By default 30 minutes."""
    stop_timeout_ms: int
    """How long a stop waits for handlers. They are then aborted, which uses no delivery. By default 20,000."""
    budget_ms: int
    """Stops the worker after this time. Running handlers finish, and other messages go back without using a delivery."""
    until: Literal["empty"]
    """Returns when no message of the queue is due, in flight or waiting for a retry. Delayed ones do not count."""
    worker: str
    """The name under which operators see the worker, up to 100 characters. By default `HOST:PID`."""


class StreamOptions(ReadFormats, total=False):
    start: str | int
    """The parameter `from`: `latest` (the default), `earliest`, or a time."""
    last: int
    after: str | None
    partitions: str
    offsets: str
    until: Literal["end"]
    key: str | Sequence[str]
    key_prefix: str | Sequence[str]
    header: str | Sequence[str]
    value: str | Sequence[str]
    on_gap: Callable[[Json], object]
    """Gets the events `gap` and `recreated`: Kafka no longer has some records.

    Without it, the stream raises `SluiceError` with the code `records_deleted`.
    """


class PageOptions(ReadFormats, total=False):
    partition: int
    offset: int
    """Where the first page begins in `partition`."""
    start: str | int
    """The parameter `from`: `earliest` (the default), or a time."""
    until: str | int
    """The first time after the records."""
    after: str | None
    max_records: int
    """By default 100."""
    key: str | Sequence[str]
    key_prefix: str | Sequence[str]
    header: str | Sequence[str]
    value: str | Sequence[str]


class SluiceError(Exception):
    """An error response, or the lack of a response.

    `code` is one of Sluice's error codes. The library adds `unreachable` (the request was not sent), and
    uses `outcome_unknown` if there is no response. `http_error` is an error that is not from Sluice, and
    `records_deleted` ends a stream that has missed records.
    """

    def __init__(self, problem: Json, retry_after: float = 0) -> None:
        super().__init__(problem)
        self.problem = problem
        """The whole body of the response."""
        self.code: str = problem["code"]
        self.status: int | None = problem.get("status")
        self.retry_after = retry_after
        """Seconds."""

    def __str__(self) -> str:
        return f"{self.code}: {self.problem.get('detail')}"


class ProduceError(SluiceError):
    """Some records were not written, or may not have been. `code` is that of the first one."""

    def __init__(self, results: Sequence[Written | SluiceError]) -> None:
        errors = [result for result in results if isinstance(result, SluiceError)]
        detail = f"{len(errors)} of {len(results)} records failed. {errors[0].problem.get('detail')}"
        super().__init__({**errors[0].problem, "detail": detail})
        self.args = (results,)  # for pickle
        self.results = results
        """The result of each record, in the order of the call."""


class ReplyTimeoutError(SluiceError):
    """The request is stored, but its reply has not come in time. The code is `reply_timeout`."""

    def __init__(self, url: str) -> None:
        detail = "the request is stored, but no reply has come in time. Pass this error's url to wait_for_reply"
        super().__init__({"code": "reply_timeout", "detail": detail})
        self.args = (url,)  # for pickle
        self.url = url
        """With this, `wait_for_reply` continues the wait, also in another process."""


class ClientClosedError(RuntimeError):
    """A call of a client that is closed."""

    def __str__(self) -> str:
        return CLIENT_CLOSED


class RecordError(Exception):
    """`consume` or `transform` has failed on this record, which is not committed. `__cause__` says why."""

    def __init__(self, topic: str, partition: int, offset: int) -> None:
        super().__init__(topic, partition, offset)
        self.topic = topic
        self.partition = partition
        self.offset = offset

    def __str__(self) -> str:
        return f"cannot process the record at topic {self.topic}, partition {self.partition}, offset {self.offset}"


class Reject(Exception):
    """Raised by the handler of a worker: the message becomes a dead letter, with this text as its reason."""


class RetryLater(Exception):
    """Raised by the handler of a worker: the message comes again after `delay_ms`, at most a year.

    This is not a failure, and does not count towards the queue's `max_deliveries`.
    """

    def __init__(self, delay_ms: float) -> None:
        super().__init__(delay_ms)
        self.delay_ms = math.ceil(delay_ms)
        check_range("delay_ms", self.delay_ms)


# The options that the library uses before a node can check them.
RANGES = {
    "budget_ms": (1, 43_200_000),
    "concurrency": (1, 1_000),
    "delay_ms": (0, 31_622_400_000),
    "job_timeout_ms": (1, 43_200_000),
    "max_records": (1, 10_000),
    "stop_timeout_ms": (0, 43_200_000),
    "timeout_ms": (1_000, 3_600_000),
    "visibility_ms": (1_000, 43_200_000),
    "wait_ms": (1, 43_200_000),
}


def check_range(name: str, value: object) -> None:
    low, high = RANGES[name]
    if not isinstance(value, int) or not low <= value <= high:
        raise ValueError(f"{name} must be an integer from {low} to {high}, not {value!r}")


def checked(options: Mapping[str, Any], kind: type) -> Json:
    """Returns the options that are not `None`. Raises an error for one that `kind` does not have."""
    for name, value in options.items():
        if name not in kind.__annotations__:
            raise TypeError(f"{name} is not an option here. The options are {', '.join(sorted(kind.__annotations__))}")
        if name in RANGES and value is not None:
            check_range(name, value)
    return {name: value for name, value in options.items() if value is not None}


def place_of(record: Record) -> Place:
    return Place(record.topic, record.partition, record.offset)


def names(topics: str | Sequence[str]) -> list[str]:
    return [topics] if isinstance(topics, str) else list(topics)

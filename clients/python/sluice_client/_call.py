"""One call of `produce`, and what is known about each of its records."""

import asyncio
import re
import time
from base64 import b64decode
from collections.abc import Hashable, Iterable
from dataclasses import dataclass
from typing import Self, cast

from ._encoding import encode, listed, record_to_json, to_json
from ._http import is_temporary
from ._trace import trace_headers
from ._types import Json, ProduceError, ProduceOptions, Record, SluiceError, Written, checked


@dataclass
class Write:
    """The arguments of a call, encoded on the caller's thread. Later changes of its records have no effect."""

    topic: str
    records: list[bytes]
    ordering_keys: list[tuple[Hashable, ...]]
    query: Json
    exactly_once: bool
    idempotency_key: str | None
    resend_unknown: bool
    retry_ms: float

    @classmethod
    def of(cls, topic: str, records: object, options: ProduceOptions) -> Self:
        query: Json = {"key_format": "string", **checked(options, ProduceOptions)}
        exactly_once = query.pop("exactly_once", False)
        resend_unknown = query.pop("resend_unknown", False)
        key = query.pop("idempotency_key", None)
        retry_ms = max(query.pop("retry_ms", 120_000), 0)
        if exactly_once and resend_unknown:
            raise TypeError("resend_unknown allows duplicates, so it cannot be combined with exactly_once")
        if key is not None:
            if exactly_once or resend_unknown:
                raise TypeError(
                    "idempotency_key already decides about retries: leave out exactly_once and resend_unknown"
                )
            if not isinstance(key, str) or not re.fullmatch("[ -~]{1,255}", key):
                raise ValueError(f"idempotency_key must be 1 to 255 printable ASCII characters, not {key!r}")
        # A repeat in another span must have the same headers.
        trace = {} if key else trace_headers()
        encoded = []
        ordering_keys = []
        for given in listed(records):
            origin = given if isinstance(given, Record) else None
            copy = origin and {"key": origin.key, "value": origin.value, "headers": origin.headers}
            record = encode(copy or given, origin)
            if "topic" in record:
                raise TypeError("a record must not have a topic: that is the first argument of produce")
            if exactly_once:
                record["topic"] = topic
            if trace and "traceparent" not in (headers := record.get("headers") or {}):
                record["headers"] = {**trace, **headers}
            encoded.append(record_to_json(record, origin))
            ordering_keys.append(ordering_keys_of(record))
        return cls(topic, encoded, ordering_keys, query, exactly_once, key, resend_unknown or bool(key), retry_ms)


class Call:
    """A write in progress. Times are those of `time.monotonic`."""

    def __init__(self, write: Write, request_timeout: float) -> None:
        self.write = write
        self.size = sum(map(len, write.records))
        self.result: asyncio.Future[list[Written]] = asyncio.get_running_loop().create_future()
        # The indexes of the records that must still be sent, and the latest result of each that was sent.
        self.pending = list(range(len(write.records)))
        self.results: dict[int, Written | SluiceError] = {}
        self.pending_keys = self._keys_of_pending()
        self.is_in_flight = False
        self.deadline = time.monotonic() + write.retry_ms / 1_000
        # A call without retries has the time for the request before it, and for its own.
        self.ends_at = self.deadline if write.retry_ms else self.deadline + 2 * request_timeout
        # The backoff after temporary errors of its own records.
        self.retries = 0
        self.retry_at = 0.0

    def is_late(self, error: SluiceError) -> bool:
        """Whether it has no time for another attempt after this error."""
        return time.monotonic() + error.retry_after >= self.deadline

    def note(self, results: Iterable[Written | SluiceError]) -> SluiceError | None:
        """Takes the results of the pending records. Returns an error for which a record is sent again."""
        retried = None
        sent = self.pending
        self.pending = []
        for index, result in zip(sent, results, strict=True):
            # A later refusal does not prove that an earlier attempt has failed.
            if isinstance(result, Written) or not may_be_written(self.results.get(index)):
                self.results[index] = result
            if isinstance(result, Written):
                continue
            if is_temporary(result) and (self.write.resend_unknown or not may_be_written(result)):
                self.pending.append(index)
                retried = result
        self.pending_keys = self._keys_of_pending()
        if not self.pending:
            self.finish()
        return retried

    def finish(self) -> None:
        if self.result.done():
            return
        results = list(self.results.values())
        if any(isinstance(result, SluiceError) for result in results):
            self.result.set_exception(ProduceError(results))
        else:
            self.result.set_result(cast(list[Written], results))

    def note_error(self, error: SluiceError) -> None:
        """Makes this the result of all pending records, unless another attempt follows."""
        self.results |= dict.fromkeys(self.pending, error)

    def give_up(self, why: str) -> None:
        """Ends the call now. Records that wait for a retry keep their last error."""
        if self.is_in_flight:
            self.note_error(SluiceError({"code": "outcome_unknown", "detail": f"no response yet, and {why}"}))
        elif not self.results:
            self.note_error(SluiceError({"code": "unreachable", "detail": f"not sent, because {why}"}))
        self.finish()

    def fail(self, cause: Exception) -> None:
        if isinstance(cause, SluiceError):
            self.note_error(cause)
            self.finish()
        elif not self.result.done():
            self.result.set_exception(cause)

    def _keys_of_pending(self) -> set[Hashable]:
        return {key for index in self.pending for key in self.write.ordering_keys[index]}


def ordering_keys_of(record: Json) -> tuple[Hashable, ...]:
    """Returns its key and its partition, or `None` for neither. Records that share one must keep their order."""
    key = record.get("key")
    if isinstance(key, str):
        key = b64decode(key) if "key_encoding" in record else key.encode()
    elif key is not None:
        key = to_json(key)
    if not isinstance(partition := record.get("partition"), int):
        return (key,)
    return (partition,) if key is None else (key, partition)


def written(entry: Json) -> Written:
    return Written(entry.get("partition"), entry.get("offset"), entry.get("timestamp"))


def may_be_written(result: Written | SluiceError | None) -> bool:
    """Whether this is an error after which the record may be stored."""
    if not isinstance(result, SluiceError):
        return False
    # A load balancer can respond with 502, 503 or 504 after it has passed the request on.
    is_from_balancer = result.code == "http_error" and (result.status or 0) >= 500
    return is_from_balancer or result.code in ("outcome_unknown", "internal")

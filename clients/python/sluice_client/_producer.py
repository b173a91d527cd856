"""Writes records: each with its own result, or exactly once in the transactions of a writer.

Calls with the same topic and options have one request open at a time, which keeps their order. The calls that
arrive meanwhile share the next request.
"""

import abc
import asyncio
import collections
import contextvars
import sys
import time
import uuid
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Self, cast
from urllib.parse import quote

from ._http import Http, is_temporary, pause
from ._types import Json, ProduceError, ProduceOptions, SluiceError, Written, checked, encode_all, to_json

# Calls share a request up to these sizes. Proxies often allow no more than 1 MB.
SHARED_BYTES = 500_000
SHARED_RECORDS = 10_000
# While the unfinished calls have this size, new ones are refused.
MAX_UNFINISHED_BYTES = 64 * 1024 * 1024
# A small call counts as this much, because of the memory that it needs besides its records.
MIN_CALL_BYTES = 512


@dataclass
class Write:
    """The arguments of a call, encoded on the caller's thread. Later changes of its records have no effect."""

    topic: str
    records: list[bytes]
    query: Json
    exactly_once: bool
    resend_unknown: bool
    deadline: float

    @classmethod
    def of(cls, topic: str, records: object, options: ProduceOptions) -> Self:
        query: Json = {"key_format": "string", **checked(options, ProduceOptions)}
        exactly_once = query.pop("exactly_once", False)
        resend_unknown = query.pop("resend_unknown", False)
        deadline = time.monotonic() + query.pop("retry_ms", 120_000) / 1_000
        if exactly_once and resend_unknown:
            raise TypeError("resend_unknown allows duplicates, so it cannot be combined with exactly_once")
        traceparent = current_traceparent()
        encoded = []
        for record in encode_all(records):
            if "topic" in record:
                raise TypeError("a record must not have a topic: that is the first argument of produce")
            if exactly_once:
                record["topic"] = topic
            if traceparent:
                record["headers"] = {"traceparent": traceparent, **(record.get("headers") or {})}
            encoded.append(to_json(record))
        return cls(topic, encoded, query, exactly_once, resend_unknown, deadline)


class Call:
    def __init__(self, write: Write) -> None:
        self.write = write
        self.size = sum(map(len, write.records))
        self.result: asyncio.Future[list[Written]] = asyncio.get_running_loop().create_future()
        # The indexes of the records that must still be sent, and the latest result of each that was sent.
        self.pending = list(range(len(write.records)))
        self.results: dict[int, Written | SluiceError] = {}

    def note(self, results: Iterable[Written | SluiceError]) -> SluiceError | None:
        """Takes the results of the pending records. Returns an error for which a record is sent again."""
        retried = None
        sent = self.pending
        self.pending = []
        for index, result in zip(sent, results, strict=True):
            earlier = self.results.get(index)
            # A later refusal does not prove that an earlier attempt has failed.
            if isinstance(result, Written) or not may_be_written(earlier):
                self.results[index] = result
            is_safe = self.write.resend_unknown or not may_be_written(result)
            if isinstance(result, SluiceError) and is_temporary(result) and is_safe:
                self.pending.append(index)
                retried = result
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

    def fail(self, cause: Exception) -> None:
        """Records that were sent keep their own results."""
        if isinstance(cause, SluiceError):
            for index in self.pending:
                self.results.setdefault(index, cause)
            self.finish()
        elif not self.result.done():
            self.result.set_exception(cause)


class Producer:
    def __init__(self, http: Http) -> None:
        self._http = http
        self._senders: dict[object, Sender] = {}
        self._unfinished_bytes = 0

    async def produce(self, write: Write) -> list[Written]:
        if not write.records:
            return []
        if self._unfinished_bytes >= MAX_UNFINISHED_BYTES:
            detail = f"not sent, because {MAX_UNFINISHED_BYTES >> 20} MiB of earlier calls are unfinished"
            raise ProduceError([SluiceError({"code": "overloaded", "detail": detail})] * len(write.records))
        call = Call(write)
        size = max(call.size, MIN_CALL_BYTES)
        self._unfinished_bytes += size
        try:
            self._sender_for(write).add(call)
            return await call.result
        finally:
            self._unfinished_bytes -= size

    async def close(self) -> None:
        await asyncio.gather(*(sender.close() for sender in self._senders.values()))

    def _sender_for(self, write: Write) -> "Sender":
        key = write.topic, write.exactly_once, frozenset(write.query.items())
        if key not in self._senders:
            kind = TransactionSender if write.exactly_once else RecordSender
            self._senders[key] = kind(self._http, write.topic, write.query)
        return self._senders[key]


class Sender(abc.ABC):
    """The calls with the same topic and options."""

    def __init__(self, http: Http, topic: str, query: Json) -> None:
        self._http = http
        self._topic = topic
        self._query = query
        self._waiting: collections.deque[Call] = collections.deque()
        self._max_calls = SHARED_RECORDS
        self._sending: asyncio.Task[None] | None = None

    def add(self, call: Call) -> None:
        self._waiting.append(call)
        if not self._sending or self._sending.done():
            # A shared request must not belong to the trace of its first caller.
            self._sending = asyncio.create_task(self._send_waiting(), context=contextvars.Context())

    async def close(self) -> None:
        for call in self._waiting:
            call.result.cancel()
        if self._sending:
            self._sending.cancel()
            await asyncio.wait([self._sending])

    @abc.abstractmethod
    async def _send(self, calls: list[Call]) -> None:
        """Calls that have no result afterwards begin the next request."""

    async def _send_waiting(self) -> None:
        while self._waiting:
            calls = self._take()
            try:
                if calls:
                    await self._send(calls)
            except Exception as error:  # noqa: BLE001 (the calls raise it)
                for call in calls:
                    call.fail(error)
            except asyncio.CancelledError:
                for call in calls:
                    call.result.cancel()
                raise
            unfinished = [call for call in calls if not call.result.done()]
            self._waiting.extendleft(reversed(unfinished))

    def _take(self) -> list[Call]:
        """Removes the calls for the next request, and drops those that are cancelled or have expired."""
        calls: list[Call] = []
        size = 0
        records = 0
        while self._waiting and len(calls) < self._max_calls:
            call = self._waiting[0]
            if not call.result.done():
                size += call.size
                records += len(call.pending)
                if calls and (size > SHARED_BYTES or records > SHARED_RECORDS):
                    break
                calls.append(call)
            self._waiting.popleft()
        return calls

    def _expire(self, sent: list[Call], cause: SluiceError, error: SluiceError) -> None:
        """Fails the calls that have no time for an attempt after `error`. Those that were `sent` get `cause`."""
        retry_at = time.monotonic() + error.retry_after
        for call in sent:
            if retry_at >= call.write.deadline:
                call.fail(cause)
        unsent = SluiceError({"code": "unreachable", "detail": f"not sent, because of an earlier call's {error}"})
        for call in self._waiting:
            if retry_at >= call.write.deadline:
                call.fail(unsent)
        self._waiting = collections.deque(call for call in self._waiting if not call.result.done())


class RecordSender(Sender):
    """Gives each record its own result."""

    _attempt = 0

    async def _send(self, calls: list[Call]) -> None:
        try:
            results = await self._request([call.write.records[index] for call in calls for index in call.pending])
            self._max_calls = min(2 * self._max_calls, SHARED_RECORDS)
        except SluiceError as error:
            if is_refusal(error) and len(calls) > 1:
                # Smaller requests follow, until only the call with the refused record fails.
                self._max_calls = len(calls) // 2
                return
            results = [error] * sum(len(call.pending) for call in calls)
        remaining = iter(results)
        retried = None
        for call in calls:
            retried = call.note([next(remaining) for _ in call.pending]) or retried
        # A request that is not retried can also have used up the time of the calls behind it.
        temporary = retried or next((each for each in results if may_be_written(each)), None)
        if isinstance(temporary, SluiceError):
            self._expire(calls, temporary, temporary)
        if any(isinstance(result, Written) for result in results):
            self._attempt = 0
        if retried and not all(call.result.done() for call in calls):
            await pause(retried, self._attempt)
            self._attempt += 1

    async def _request(self, records: list[bytes]) -> list[Written | SluiceError]:
        """Raises `SluiceError` if the records have no results of their own."""
        path = f"/api/topics/{quote(self._topic, safe='')}/produce"
        body = body_with(records)
        retry_after = 0.0
        try:
            response = await self._http.once("POST", path, body, query=self._query)
        except SluiceError as error:
            if "offsets" not in error.problem:
                raise
            response = error.problem
            retry_after = error.retry_after
        return [
            SluiceError(entry["error"], retry_after) if "error" in entry else written(entry)
            for entry in response["offsets"]
        ]


class TransactionSender(Sender):
    """A writer, which numbers its transactions."""

    def __init__(self, http: Http, topic: str, query: Json) -> None:
        super().__init__(http, topic, query)
        self._begin_again()

    def _begin_again(self) -> None:
        self._name = uuid.uuid4().hex
        self._sequence = 1
        # The error of an attempt that may have taken this number, or still can.
        self._unknown: SluiceError | None = None

    async def _send(self, calls: list[Call]) -> None:
        try:
            await self._send_in_parts(calls)
        finally:
            if self._unknown:
                self._begin_again()

    async def _send_in_parts(self, calls: list[Call]) -> None:
        """Halves a refused transaction until only the calls with the refused records fail."""
        parts = [calls]
        failures: dict[Call, Exception] = {}
        while parts:
            part = [call for call in parts.pop(0) if not call.result.done()]
            if not part:
                continue
            unfinished = [call for each in [part, *parts] for call in each]
            try:
                await self._transact(part, unfinished)
            except Exception as error:  # noqa: BLE001 (the calls raise it)
                if not is_refusal(error):
                    failures |= dict.fromkeys(unfinished, error)
                    break
                if len(part) > 1:
                    middle = len(part) // 2
                    parts = [part[:middle], part[middle:], *parts]
                else:
                    failures[part[0]] = error
        for call, failure in failures.items():
            # A later refusal does not prove that an earlier attempt has failed. Only a part that is written does.
            call.fail(self._unknown or failure)

    async def _transact(self, part: list[Call], unfinished: list[Call]) -> None:
        attempt = 0
        # Calls that are cancelled or have expired are left out, unless their records may be written.
        while part := [call for call in part if self._unknown or not call.result.done()]:
            records = [record for call in part for record in call.write.records]
            body = body_with(records, writer=self._name, sequence=self._sequence)
            try:
                response = await self._http.once("POST", "/api/transactions", body, query=self._query)
            except SluiceError as error:
                if may_be_written(error):
                    self._unknown = error
                if error.code == "out_of_sequence" and not self._unknown:
                    self._begin_again()  # Kafka forgets an idle writer.
                    continue
                if is_temporary(error):
                    self._expire(unfinished, self._unknown or error, error)
                if not is_temporary(error) or all(call.result.done() for call in unfinished):
                    raise
                await pause(error, attempt)
                attempt += 1
            else:
                self._sequence += 1
                self._unknown = None
                entries = iter(response.get("offsets") or [{}] * len(records))
                for call in part:
                    call.note([written(next(entries)) for _ in call.write.records])
                return


def body_with(records: list[bytes], **fields: object) -> bytes:
    """Returns the body of a request with encoded records and other fields."""
    start = to_json({**fields, "records": []}).removesuffix(b"]}")
    return start + b",".join(records) + b"]}"


def current_traceparent() -> str | None:
    """Identifies the caller's span, if the program uses OpenTelemetry."""
    get_current_span = getattr(sys.modules.get("opentelemetry.trace"), "get_current_span", None)
    span = get_current_span().get_span_context() if get_current_span else None
    if not span or not span.is_valid:
        return None
    return f"00-{span.trace_id:032x}-{span.span_id:016x}-{span.trace_flags:02x}"


def is_refusal(error: Exception) -> bool:
    """Whether a single record can be the cause."""
    return isinstance(error, SluiceError) and error.status in (400, 404, 413, 422) and error.code != "topic_not_found"


def written(entry: Json) -> Written:
    return Written(entry.get("partition"), entry.get("offset"), entry.get("timestamp"))


def may_be_written(result: Written | SluiceError | None) -> bool:
    """Whether this is an error after which the record may be stored."""
    if not isinstance(result, SluiceError):
        return False
    # A load balancer can respond with 502, 503 or 504 after it has passed the request on.
    is_from_balancer = result.code == "http_error" and (result.status or 0) >= 500
    return is_from_balancer or result.code in ("outcome_unknown", "internal")

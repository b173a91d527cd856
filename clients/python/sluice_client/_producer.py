"""Writes records: each with its own result, or exactly once in the transactions of a writer.

The calls with the same topic and options that arrive during a request share the next one. A call is never sent
while an earlier one with one of its ordering keys is in another request, or waits for a retry.
"""

import abc
import asyncio
import contextlib
import contextvars
import time
import uuid
from collections.abc import Hashable, Iterable
from urllib.parse import quote

from ._call import Call, Write, may_be_written, written
from ._encoding import to_json
from ._http import Http, announce_retry, is_temporary, pause
from ._refusals import blamed_calls, is_refusal
from ._types import CLIENT_CLOSED, ClientClosedError, Json, ProduceError, SluiceError, Written

# Calls share a request up to these sizes. Proxies often allow no more than 1 MB.
SHARED_BYTES = 500_000
SHARED_RECORDS = 10_000
# While the unfinished calls have this size, new ones are refused.
MAX_UNFINISHED_BYTES = 64 * 1024 * 1024
# A small call counts as this much, because of the memory that it needs besides its records.
MIN_CALL_BYTES = 512
# If a refusal names only its first bad record, each further one repeats the transaction. So a larger one is halved.
MAX_RESENT_CALLS = 100
# Seconds after which calls with other keys no longer wait for a request. It may be waiting for a dead broker.
SLOW_REQUEST = 1.0
# Seconds between two checks whether the calls that are held back can be sent.
HELD_INTERVAL = 0.1


class Producer:
    def __init__(self, http: Http) -> None:
        self._http = http
        self._senders: dict[object, Sender] = {}
        self._unfinished_bytes = 0
        self._is_closed = False

    async def produce(self, write: Write) -> list[Written]:
        if self._is_closed:
            raise ClientClosedError
        if not write.records:
            return []
        if self._unfinished_bytes >= MAX_UNFINISHED_BYTES:
            detail = f"not sent, because {MAX_UNFINISHED_BYTES >> 20} MiB of earlier calls are unfinished"
            raise ProduceError([SluiceError({"code": "overloaded", "detail": detail})] * len(write.records))
        call = Call(write, self._http.timeout)
        size = max(call.size, MIN_CALL_BYTES)
        # A write with a key shares its sender with no other.
        name = object() if write.idempotency_key else (write.topic, write.exactly_once, frozenset(write.query.items()))
        if name not in self._senders:
            self._senders[name] = self._new_sender(write)
        sender = self._senders[name]
        time_limit = call.ends_at - time.monotonic()
        timer = asyncio.get_running_loop().call_later(time_limit, call.give_up, "retry_ms has passed")
        self._unfinished_bytes += size
        try:
            sender.add(call)
            return await call.result
        finally:
            timer.cancel()
            sender.remove(call)
            self._unfinished_bytes -= size
            # This frame is in the traceback of the call's exception. The cycle would keep the records in memory.
            del call
            if write.idempotency_key:
                await self._senders.pop(name).close()

    async def flush(self, deadline: float) -> None:
        """Waits for the calls that have begun, and ends those that take too long."""
        await asyncio.sleep(0)  # A task that has just been created begins its call.
        calls = [call for sender in self._senders.values() for call in sender.calls]
        if calls:
            await asyncio.wait([call.result for call in calls], timeout=deadline - time.monotonic())
        for call in calls:
            call.give_up(CLIENT_CLOSED)

    async def close(self) -> None:
        self._is_closed = True
        await asyncio.gather(*(sender.close() for sender in self._senders.values()))

    def _new_sender(self, write: Write) -> Sender:
        if write.idempotency_key:
            return KeyedSender(self._http, write.topic, write.query, write.idempotency_key)
        kind = TransactionSender if write.exactly_once else RecordSender
        return kind(self._http, write.topic, write.query)


class Sender(abc.ABC):
    """The calls with the same topic and options."""

    max_open_requests = 1

    def __init__(self, http: Http, topic: str, query: Json) -> None:
        self._http = http
        self._topic = topic
        self._query = query
        # The unfinished calls, in their order.
        self.calls: dict[Call, None] = {}
        self._max_calls = SHARED_RECORDS
        self._paused_until = 0.0
        # Each request has its keys until it ends, even if its calls end earlier.
        self._open_requests: dict[asyncio.Task[None], set[Hashable]] = {}
        self._held_keys: set[Hashable] = set()
        self._has_changed = asyncio.Event()
        self._sending: asyncio.Task[None] | None = None

    def add(self, call: Call) -> None:
        self.calls[call] = None
        if not self._sending or self._sending.done():
            self._paused_until = 0
            # A shared request must not belong to the trace of its first caller.
            self._sending = asyncio.create_task(self._send_waiting(), context=contextvars.Context())
        elif call.pending_keys.isdisjoint(self._held_keys):
            self._has_changed.set()

    def remove(self, call: Call) -> None:
        del self.calls[call]

    async def close(self) -> None:
        for call in self.calls:
            call.give_up(CLIENT_CLOSED)
        if self._sending:
            tasks = [self._sending, *self._open_requests]
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)

    @abc.abstractmethod
    async def _send(self, calls: list[Call]) -> None:
        """Calls that have no result afterwards are sent again."""

    async def _send_waiting(self) -> None:
        while self.calls:
            self._has_changed.clear()
            if calls := self._next_calls():
                request = asyncio.create_task(self._send_or_fail(calls))
                self._open_requests[request] = set().union(*(call.pending_keys for call in calls))
                request.add_done_callback(self._on_request_ended)
                await asyncio.wait([request], timeout=SLOW_REQUEST)
            else:
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(HELD_INTERVAL):
                        await self._has_changed.wait()

    async def _send_or_fail(self, calls: list[Call]) -> None:
        try:
            # A call can have ended as unsent since it was chosen.
            if calls := [call for call in calls if not call.result.done()]:
                await self._send(calls)
        except Exception as error:  # noqa: BLE001 (the calls raise it)
            for call in calls:
                call.fail(error)

    def _on_request_ended(self, request: asyncio.Task[None]) -> None:
        del self._open_requests[request]
        self._has_changed.set()

    def _next_calls(self) -> list[Call]:
        """Chooses the calls for the next request, if one can begin."""
        now = time.monotonic()
        if now < self._paused_until or len(self._open_requests) >= self.max_open_requests:
            return []
        self._held_keys = {key for keys in self._open_requests.values() for key in keys}
        calls: list[Call] = []
        size = 0
        records = 0
        for call in self.calls:
            if call.result.done():
                continue
            if now < call.retry_at or not call.pending_keys.isdisjoint(self._held_keys):
                self._held_keys |= call.pending_keys
                continue
            size += call.size
            records += len(call.pending)
            if calls and (size > SHARED_BYTES or records > SHARED_RECORDS or len(calls) == self._max_calls):
                break
            calls.append(call)
        return calls

    async def _post(self, calls: list[Call], path: str, body: bytes, headers: dict[str, str] | None = None) -> Json:
        for call in calls:
            call.is_in_flight = True
        needed_by = max(call.ends_at for call in calls)
        try:
            return await self._http.once(
                "POST", path, body, query=self._query, extra_headers=headers, needed_by=needed_by
            )
        finally:
            for call in calls:
                call.is_in_flight = False


class RecordSender(Sender):
    """A sender that gives each record its own result."""

    max_open_requests = 4
    _failed_requests = 0

    @property
    def _path(self) -> str:
        return f"/api/topics/{quote(self._topic, safe='')}/produce"

    async def _send(self, calls: list[Call]) -> None:
        try:
            if len(self._open_requests) > 1:
                # If the node itself is why the other requests are slow, these calls would be lost with them.
                await self._http.check_node(SLOW_REQUEST)
                if any(call.result.done() for call in calls):
                    return
            results = await self._request(calls)
        except SluiceError as error:
            if is_refusal(error) and len(calls) > 1:
                self._isolate_refused(calls, error)
            else:
                self._fail_or_pause(calls, error)
        else:
            self._failed_requests = 0
            self._max_calls = min(2 * self._max_calls, SHARED_RECORDS)
            self._note_results(calls, results)

    def _isolate_refused(self, calls: list[Call], error: SluiceError) -> None:
        blamed = blamed_calls(calls, error)
        for call, own_error in blamed.items():
            call.note([own_error] * len(call.pending))
        if not blamed:
            # Smaller requests follow, until only the call with the refused record fails.
            self._max_calls = len(calls) // 2

    def _fail_or_pause(self, calls: list[Call], error: SluiceError) -> None:
        """After a temporary error of a whole request, all calls wait."""
        for call in calls:
            call.note([error] * len(call.pending))
        if not is_temporary(error):
            return
        expire(self.calls, error)
        if not all(call.result.done() for call in self.calls):
            self._paused_until = time.monotonic() + announce_retry(error, self._failed_requests)
            self._failed_requests += 1

    def _note_results(self, calls: list[Call], results: list[Written | SluiceError]) -> None:
        """After temporary errors of single records, only their calls wait, and then share a request again."""
        remaining = iter(results)
        error = None
        for call in calls:
            error = call.note([next(remaining) for _ in call.pending]) or error
        if not error:
            return
        expire(calls, error)
        if retried := [call for call in calls if not call.result.done()]:
            retry_at = time.monotonic() + announce_retry(error, retried[0].retries)
            for call in retried:
                call.retries += 1
                call.retry_at = retry_at

    async def _request(self, calls: list[Call]) -> list[Written | SluiceError]:
        """Raises `SluiceError` if the records have no results of their own."""
        body = body_with([call.write.records[index] for call in calls for index in call.pending])
        retry_after = 0.0
        try:
            # Otherwise a partition without a leader would hold up the results for all others.
            response = await self._post(calls, self._path, body, {"x-wait-for-leader": "false"})
        except SluiceError as error:
            if "offsets" not in error.problem:
                raise
            response = error.problem
            retry_after = error.retry_after
        return [
            SluiceError(entry["error"], retry_after) if "error" in entry else written(entry)
            for entry in response["offsets"]
        ]


class KeyedSender(RecordSender):
    """The sender of one call with an idempotency key. Each attempt has all its records."""

    def __init__(self, http: Http, topic: str, query: Json, key: str) -> None:
        super().__init__(http, topic, query)
        # Without the quotes, HTTP would drop spaces at its ends.
        self._headers = {"idempotency-key": to_json(key).decode()}

    async def _request(self, calls: list[Call]) -> list[Written | SluiceError]:
        response = await self._post(calls, self._path, body_with(calls[0].write.records), self._headers)
        return [written(entry) for entry in response["offsets"]]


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
        """Repeats a refused transaction without the calls to blame. If those are not known, it is halved."""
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
                if not isinstance(error, SluiceError) or not is_refusal(error):
                    failures |= dict.fromkeys(unfinished, error)
                    break
                blamed = blamed_calls(part, error) if len(part) > 1 else {part[0]: error}
                if self._unknown:
                    failures |= blamed
                else:
                    for call, own_error in blamed.items():
                        call.fail(own_error)
                rest = [call for call in part if call not in blamed]
                if blamed and ("errors" in error.problem or len(rest) <= MAX_RESENT_CALLS):
                    parts.insert(0, rest)
                else:
                    middle = len(rest) // 2
                    parts = [rest[:middle], rest[middle:], *parts]
        for call, failure in failures.items():
            # A later refusal does not prove that an earlier attempt has failed. Only a part that is written does.
            call.fail(self._unknown or failure)

    async def _transact(self, part: list[Call], unfinished: list[Call]) -> None:
        """Leaves the calls of the last attempt in `part`."""
        attempt = 0
        while True:
            # Calls that are cancelled or have expired are left out, unless their records may be written.
            if not self._unknown:
                part[:] = [call for call in part if not call.result.done()]
            if not part:
                return
            records = [record for call in part for record in call.write.records]
            body = body_with(records, writer=self._name, sequence=self._sequence)
            try:
                response = await self._post(part, "/api/transactions", body)
            except SluiceError as error:
                if may_be_written(error):
                    self._unknown = error
                if error.code == "out_of_sequence" and not self._unknown:
                    self._begin_again()  # Kafka forgets an idle writer.
                    continue
                if is_temporary(error):
                    for call in unfinished:
                        call.note_error(self._unknown or error)
                    expire(self.calls, error)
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


def expire(calls: Iterable[Call], error: SluiceError) -> None:
    """Ends the waiting calls that have no time for an attempt after this error."""
    for call in calls:
        if call.is_late(error) and not call.is_in_flight:
            call.give_up(f"an earlier call has failed with {error}")

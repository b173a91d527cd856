"""The client for asyncio."""

import asyncio
import contextlib
import inspect
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, Self, Unpack, cast, overload
from urllib.parse import quote

from ._call import Write
from ._credentials import Credentials, Secret
from ._decoding import WithRecords, decode
from ._handlers import GENERATOR_HANDLER, call_handler, check_handler, refuse_generator
from ._http import EXIT_TIMEOUT, Http
from ._producer import Producer
from ._reply import reply_write
from ._request import DEFAULT_WAIT_MS, Exchange, Request
from ._runtime import PerLoop
from ._session import Session
from ._stop import SIGNALS, Stop
from ._stream import Stream
from ._transformer import Transformer
from ._types import (
    Cancelled,
    ConsumeOptions,
    Message,
    NewRecord,
    Output,
    Page,
    PageOptions,
    ProduceOptions,
    Record,
    ReplyOptions,
    RequestOptions,
    StreamOptions,
    StreamRecord,
    Subscription,
    WorkOptions,
    Writable,
    WriteFormats,
    Written,
    checked,
)
from ._worker import Worker

DEFAULT_URL = "http://localhost:8080"
DEFAULT_TIMEOUT_MS = 15_000
Reader = Session | Worker | Stream


class AsyncClient:
    """Talks to a load balancer, or to the first of several nodes that works. Use it in `async with`.

    `user` and `password` are those of your Kafka user, if the nodes accept Kafka's logins. Otherwise,
    `token` is an API key or a token, by default the environment's `SLUICE_API_KEY`.

    `password` and `token` can be functions that return the current one. Such a function is called for each
    request, and must not depend on the caller, because calls share requests. If it raises, that is a temporary
    error. So is a 401 during five minutes, if the client's credential has worked before.

    A request fails after `timeout_ms` without a response, or after a fifth of it without a connection. Polls
    and renewals give up earlier. `httpx_options` are passed to `httpx2.AsyncClient`, for example `verify`.

    Consumers, workers and streams run until `stop`, or until a SIGINT or SIGTERM for which the program has
    no handler. They retry temporary errors for ever, and raise `SluiceError` for others. Sessions and
    messages are renewed by tasks, so the work must not block the event loop.
    """

    def __init__(
        self,
        url: str | Sequence[str] = DEFAULT_URL,
        *,
        user: str | None = None,
        password: Secret = None,
        token: Secret = None,
        timeout_ms: int = DEFAULT_TIMEOUT_MS,
        **httpx_options: Any,
    ) -> None:
        self._http = Http(url, Credentials(user, password, token), timeout_ms, httpx_options)
        self._producer = PerLoop(lambda: Producer(self._http))
        # Python closes an abandoned async generator only later, when the connections could be gone.
        self._closings = PerLoop[dict[Reader, asyncio.Task[None] | None]](dict)
        self._stops: set[Stop] = set()
        self._is_stopped = False

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def stop(self) -> None:
        """Lets all consumers, workers and streams finish their current work, commit, leave and return.

        Later ones return at once, but `produce` still works. This does not wait, so a handler, a signal
        handler or another thread can call it.
        """
        self._is_stopped = True
        for stop in self._stops.copy():
            stop.set()

    async def close(self) -> None:
        """Interrupts running work, commits what is processed, leaves the groups, and closes the connections.

        Unfinished calls of `produce` get 10 s. After that they raise `ProduceError`, which says for each record
        whether it was not sent (`unreachable`) or may be stored (`outcome_unknown`).
        """
        await self._finish_calls()
        await self._producer.get().close()
        await self._http.close()

    @overload
    async def produce(self, topic: str, records: Writable, **options: Unpack[ProduceOptions]) -> Written: ...
    @overload
    async def produce(
        self, topic: str, records: Iterable[Writable], **options: Unpack[ProduceOptions]
    ) -> list[Written]: ...
    async def produce(
        self, topic: str, records: Writable | Iterable[Writable], **options: Unpack[ProduceOptions]
    ) -> Written | list[Written]:
        """Writes one record or up to 10,000, and returns when all in-sync replicas have them.

        Concurrent calls with the same topic and options share requests, and keep the order of each key. While
        64 MiB of calls are unfinished, a new one fails at once with `overloaded`.

        Without `exactly_once` or `idempotency_key`, records that were certainly not written are sent again, and are
        then stored behind the others. Raises `ProduceError`, with the result of each record, unless all are written.
        """
        results = await self._write(Write.of(topic, records, options))
        return results[0] if isinstance(records, (Mapping, Record)) else results

    async def request(
        self, topic: str, record: Writable, *, reply_topic: str, **options: Unpack[RequestOptions]
    ) -> Record:
        """Writes a record, and returns its reply from `reply_topic`. The record is never stored twice.

        Raises `ReplyTimeoutError` if it is stored, but has no reply within `wait_ms`. Raises `SluiceError` with
        `outcome_unknown` if the response to the write is lost. With `idempotency_key`, the write is repeated instead.
        """
        return await self._request(Request.of(topic, record, reply_topic, options))

    async def wait_for_reply(self, url: str, *, wait_ms: int = DEFAULT_WAIT_MS) -> Record:
        """Continues the wait of `request`, with the `url` of a `ReplyTimeoutError`. It can raise another one."""
        return await Exchange(self._http, wait_ms).wait(url)

    async def reply(self, request: Record, record: NewRecord, **options: Unpack[ReplyOptions]) -> Written:
        """Writes `record` as the reply to a record or a message, to the topic and partition that its headers name.

        Raises `Reject` if `request` lacks these headers. After a lost response, the reply can be stored twice.
        """
        return (await self._write(reply_write(request, record, options)))[0]

    async def consume(
        self,
        topics: Subscription,
        handler: Callable[[Record], object],
        *,
        group: str,
        **options: Unpack[ConsumeOptions],
    ) -> None:
        """Calls `handler` for the records of a member of a consumer group, at least once.

        If the handler raises, the records before this one are committed, the session leaves its group and
        tells operators the record, and this method raises `RecordError`.
        """
        check_handler(handler)
        async with self._open(Session, topics, group, options) as session:
            while (polled := await session.poll()) is not None:
                for record in session.one_by_one(polled):
                    try:
                        result = await call_handler(handler, record)
                    except Exception as error:
                        raise session.blame(record) from error
                    if result is not None:
                        refuse_generator(result)

    async def records(
        self, topics: Subscription, *, group: str, **options: Unpack[ConsumeOptions]
    ) -> AsyncGenerator[Record]:
        """As `consume`, but yields the records. One counts as processed when the loop asks for the next.

        The record at which the loop ends, by `break` or an exception, comes again. It is only logged.
        """
        async with self._open(Session, topics, group, options) as session:
            while (polled := await session.poll()) is not None:
                for record in session.one_by_one(polled):
                    yield record

    async def batches(
        self, topics: Subscription, *, group: str, **options: Unpack[ConsumeOptions]
    ) -> AsyncGenerator[list[Record]]:
        """As `records`, but yields the 1 to `max_records` records of each poll, and commits them together."""
        async with self._open(Session, topics, group, options) as session:
            while (records := await session.poll()) is not None:
                for batch in session.as_batch(records):
                    yield batch

    async def transform(
        self,
        topics: Subscription,
        handler: Callable[[Record], Output | Awaitable[Output]],
        *,
        group: str,
        output: WriteFormats | None = None,
        dead_letter_topic: str | None = None,
        **options: Unpack[ConsumeOptions],
    ) -> None:
        """Writes the record or records that `handler` returns for each record, exactly once.

        The handler can get a record again, but only one of its results is stored. The output of one poll
        (`max_records`) is at most 10,000 records.

        A record fails if the handler raises, or if its output is invalid or too large. This ends the call as
        in `consume`. With `dead_letter_topic`, a copy of the record is written there instead of its output.
        """
        check_handler(handler, may_yield=True)
        async with self._open(Transformer, topics, group, options, output, dead_letter_topic) as session:
            while (records := await session.poll()) is not None:
                for record in session.inputs(records):
                    result = None
                    with session.handling(record) as set_output:
                        result = await call_handler(handler, record)
                        set_output(result)
                    if inspect.isasyncgen(result):
                        raise TypeError(GENERATOR_HANDLER)
                await session.write_and_commit()

    async def work(self, queue: str, handler: Callable[[Message], object], **options: Unpack[WorkOptions]) -> None:
        """Calls `handler` for each message of a queue, for up to `concurrency` at a time.

        If the handler returns, the message is acknowledged. If it raises `Reject`, the message becomes a
        dead letter, and after `RetryLater` it comes again later. Any other exception is a failure: the message
        comes again after the queue's backoff, up to its `max_deliveries`. A message whose value does not have
        `value_format` becomes a dead letter without a call.

        The handler is cancelled if the worker loses its message, and after `job_timeout_ms` or `stop_timeout_ms`.
        """
        check_handler(handler)

        async def attempt(message: Message) -> BaseException | None:
            try:
                refuse_generator(await call_handler(handler, message))
            except asyncio.CancelledError, GeneratorExit:
                raise
            except BaseException as error:  # noqa: BLE001 (the worker reports it)
                return error
            return None

        async with self._open(Worker, queue, options) as worker:
            await worker.run(lambda message: asyncio.create_task(attempt(message)))
        if worker.failure:
            raise worker.failure

    async def cancel(self, queue: str, topic: str, written: Written) -> Cancelled:
        """Cancels a message that `produce` has written. After a lost response, `cancelled` can be `ended`."""
        body = {
            "topic": topic,
            "partition": written.partition,
            "offset": written.offset,
            "timestamp": written.timestamp,
        }
        response = await self._http.call("POST", f"/api/queues/{quote(queue, safe='')}/cancel", body)
        return cast(Cancelled, response["result"])

    async def read_page(self, topic: str, **options: Unpack[PageOptions]) -> Page:
        """Returns the earliest records from an offset or a time, without a group."""
        query = {"value_format": "json", **checked(options, PageOptions)}
        if "start" in query:
            query["from"] = query.pop("start")
        path = f"/api/topics/{quote(topic, safe='')}/records"
        response = await self._http.call("GET", path, query=query, is_bulk_read=True, shape=WithRecords)
        records = [decode(Record, record, query) for record in response["records"]]
        return Page(records, response["cursor"], response["has_more"], response.get("gaps", []))

    async def stream(
        self, topics: str | Sequence[str], **options: Unpack[StreamOptions]
    ) -> AsyncGenerator[StreamRecord]:
        """Yields all records of topics, without a group. After a failure, it continues behind the last one."""
        # An export that returns after a signal would look complete.
        async with self._open(Stream, topics, options, by_signals=not options.get("until")) as stream:
            while batch := await stream.next():
                for record in stream.until_stop(batch):
                    yield record

    async def _finish_calls(self) -> None:
        deadline = time.monotonic() + EXIT_TIMEOUT
        self.stop()
        await asyncio.gather(*map(self._close, list(self._closings.get())))
        await self._producer.get().flush(deadline)

    async def _write(self, write: Write) -> list[Written]:
        return await self._producer.get().produce(write)

    async def _request(self, request: Request) -> Record:
        return await Exchange(self._http, request.wait_ms).send(request)

    @contextlib.contextmanager
    def _stoppable(self, *, by_signals: bool) -> Iterator[Stop]:
        self._stops.add(stop := Stop())
        if self._is_stopped:
            stop.set()
        try:
            with SIGNALS.setting(stop) if by_signals else contextlib.nullcontext():
                yield stop
        finally:
            self._stops.discard(stop)

    @contextlib.asynccontextmanager
    async def _open[Member: Reader](
        self, kind: Callable[..., Member], *arguments: object, by_signals: bool = True
    ) -> AsyncGenerator[Member]:
        with self._stoppable(by_signals=by_signals) as stop:
            member = kind(self._http, stop, *arguments)
            await self._add(member)
            try:
                yield member
            finally:
                await self._close(member)

    async def _add(self, member: Reader) -> None:
        self._closings.get()[member] = None

    async def _close(self, member: Reader) -> None:
        """Closes a session, a worker or a stream once. Every caller waits for that."""
        closings = self._closings.get()
        if member in closings:
            closing = closings[member] = closings[member] or asyncio.create_task(member.close())
            await asyncio.shield(closing)
            closings.pop(member, None)

"""The client for programs without asyncio."""

import asyncio
import atexit
import contextlib
import inspect
import os
import weakref
from collections.abc import Callable, Coroutine, Generator, Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, Self, Unpack, overload

from ._async_client import DEFAULT_TIMEOUT_MS, DEFAULT_URL, AsyncClient, Reader
from ._call import Write
from ._credentials import Secret
from ._handlers import ASYNC_HANDLER, check_handler, refuse_awaitable, refuse_generator
from ._loop_thread import LoopThread
from ._reply import reply_write
from ._request import DEFAULT_WAIT_MS, Request
from ._runtime import PerLoop, Threads
from ._session import Session
from ._stream import Stream
from ._trace import call_in_trace
from ._transformer import Transformer
from ._types import (
    Cancelled,
    ClientClosedError,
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
)
from ._worker import Worker


class Client:
    """`AsyncClient` for programs without asyncio. Its methods and arguments mean the same.

    Requests run on a thread of the client, which also renews sessions and messages during slow work.
    Threads and greenlets can share a client. After a `fork`, each process has its own thread and connections.
    The client is closed by `with`, by `close`, or when it is no longer referenced. When the program exits,
    unfinished calls end as in `close`.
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
        # By process id. A thread starts with the first call, when gevent has patched the program.
        self._threads: dict[int, LoopThread] = {}
        self._client = AsyncClient(
            url, user=user, password=password, token=token, timeout_ms=timeout_ms, **httpx_options
        )
        # The calls that `close` interrupts: all but writes.
        self._calls = PerLoop[set[asyncio.Task[Any]]](set)
        self._is_closed = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __del__(self) -> None:
        # The constructor has not run if its arguments were wrong.
        if hasattr(self, "_is_closed") and not self._is_closed and (thread := self._running_thread()):
            self._close_in_background(thread)

    def stop(self) -> None:
        """Ends all consumers, workers and streams after their current work. See `AsyncClient.stop`."""
        self._client.stop()

    def close(self) -> None:
        """See `AsyncClient.close`. Consumers, workers and streams on other threads return, or raise `RuntimeError`.

        Their handlers are aborted, and may run on while their messages are released. To let them finish, use `stop`.
        """
        thread = self._running_thread()
        if self._is_closed or not thread:
            self._is_closed = True
        elif thread.is_current:
            self._close_in_background(thread)
        else:
            thread.logs.flush()  # Log handlers may still need the client.
            self.stop()
            self._close_and_wait(thread)

    @overload
    def produce(self, topic: str, records: Writable, **options: Unpack[ProduceOptions]) -> Written: ...
    @overload
    def produce(self, topic: str, records: Iterable[Writable], **options: Unpack[ProduceOptions]) -> list[Written]: ...
    def produce(
        self, topic: str, records: Writable | Iterable[Writable], **options: Unpack[ProduceOptions]
    ) -> Written | list[Written]:
        """Writes one record or several. See `AsyncClient.produce`."""
        write = Write.of(topic, records, options)
        results = self._thread().run(partial(self._client._write, write))
        return results[0] if isinstance(records, (Mapping, Record)) else results

    def request(self, topic: str, record: Writable, *, reply_topic: str, **options: Unpack[RequestOptions]) -> Record:
        """Writes a record, and returns its reply. See `AsyncClient.request`."""
        return self._run(self._client._request, Request.of(topic, record, reply_topic, options))

    def wait_for_reply(self, url: str, *, wait_ms: int = DEFAULT_WAIT_MS) -> Record:
        """Continues the wait of `request`. See `AsyncClient.wait_for_reply`."""
        return self._run(partial(self._client.wait_for_reply, url, wait_ms=wait_ms))

    def reply(self, request: Record, record: NewRecord, **options: Unpack[ReplyOptions]) -> Written:
        """Writes `record` as the reply to a record or a message. See `AsyncClient.reply`."""
        write = reply_write(request, record, options)
        return self._thread().run(partial(self._client._write, write))[0]

    def consume(
        self,
        topics: Subscription,
        handler: Callable[[Record], object],
        *,
        group: str,
        **options: Unpack[ConsumeOptions],
    ) -> None:
        """Calls `handler` for the records of a member of a consumer group. See `AsyncClient.consume`."""
        check_handler(handler)
        with self._open(Session, topics, group, options) as session:
            while (polled := self._run(session.poll)) is not None:
                for record in session.one_by_one(polled):
                    try:
                        result = call_in_trace(handler, record)
                    except Exception as error:
                        raise session.blame(record) from error
                    if result is not None:
                        refuse_awaitable(result)
                        refuse_generator(result)

    def records(self, topics: Subscription, *, group: str, **options: Unpack[ConsumeOptions]) -> Generator[Record]:
        """As `consume`, but yields the records. See `AsyncClient.records`."""
        with self._open(Session, topics, group, options) as session:
            while (polled := self._run(session.poll)) is not None:
                yield from session.one_by_one(polled)

    def batches(
        self, topics: Subscription, *, group: str, **options: Unpack[ConsumeOptions]
    ) -> Generator[list[Record]]:
        """As `records`, but yields the 1 to `max_records` records of each poll, and commits them together."""
        with self._open(Session, topics, group, options) as session:
            while (records := self._run(session.poll)) is not None:
                yield from session.as_batch(records)

    def transform(
        self,
        topics: Subscription,
        handler: Callable[[Record], Output],
        *,
        group: str,
        output: WriteFormats | None = None,
        dead_letter_topic: str | None = None,
        **options: Unpack[ConsumeOptions],
    ) -> None:
        """Writes the output for each record exactly once. See `AsyncClient.transform`."""
        check_handler(handler, may_yield=True)
        with self._open(Transformer, topics, group, options, output, dead_letter_topic) as session:
            while (records := self._run(session.poll)) is not None:
                for record in session.inputs(records):
                    result = None
                    with session.handling(record) as set_output:
                        set_output(result := call_in_trace(handler, record))
                    refuse_awaitable(result)
                self._run(session.write_and_commit)

    def work(self, queue: str, handler: Callable[[Message], object], **options: Unpack[WorkOptions]) -> None:
        """Calls `handler` for each message of a queue, on other threads. See `AsyncClient.work`.

        A thread cannot be cancelled, so a long handler should check `message.is_aborted`.
        """
        check_handler(handler)
        if inspect.iscoroutinefunction(handler):
            raise TypeError(ASYNC_HANDLER)

        def attempt(message: Message) -> BaseException | None:
            try:
                result = call_in_trace(handler, message)
                refuse_awaitable(result)
                refuse_generator(result)
            except BaseException as error:  # noqa: BLE001 (the worker reports it)
                return error
            return None

        with contextlib.closing(Threads()) as threads, self._open(Worker, queue, options) as worker:
            self._run(worker.run, lambda message: threads.run(lambda: attempt(message)))
        if worker.failure:
            raise worker.failure

    def cancel(self, queue: str, topic: str, written: Written) -> Cancelled:
        """Cancels a message that `produce` has written. See `AsyncClient.cancel`."""
        return self._run(self._client.cancel, queue, topic, written)

    def read_page(self, topic: str, **options: Unpack[PageOptions]) -> Page:
        """Returns the earliest records from an offset or a time. See `AsyncClient.read_page`."""
        return self._run(partial(self._client.read_page, topic, **options))

    def stream(self, topics: str | Sequence[str], **options: Unpack[StreamOptions]) -> Generator[StreamRecord]:
        """Yields all records of topics, without a group. See `AsyncClient.stream`."""
        with self._open(Stream, topics, options, by_signals=not options.get("until")) as stream:
            while batch := self._run(stream.next):
                yield from stream.until_stop(batch)

    @contextlib.contextmanager
    def _open[Member: Reader](
        self, kind: Callable[..., Member], *arguments: object, by_signals: bool = True
    ) -> Iterator[Member]:
        with self._client._stoppable(by_signals=by_signals) as stop:
            member = kind(self._client._http, stop, *arguments)
            self._run(self._client._add, member)
            try:
                yield member
            finally:
                self._close_member(member)

    def _close_member(self, member: Reader) -> None:
        thread = self._running_thread()
        if self._is_closed or not thread:
            return
        close = partial(self._client._close, member)
        if thread.is_current:
            # The garbage collector has closed a generator here. Waiting would be a deadlock.
            thread.submit(close)
        else:
            thread.run(close)
            thread.logs.flush()

    def _thread(self) -> LoopThread:
        if self._is_closed:
            raise ClientClosedError
        process = os.getpid()
        if process not in self._threads:
            # No lock: it could be inherited in its locked state, or block all greenlets.
            new = LoopThread()
            if self._threads.setdefault(process, new) is new:
                STARTED_CLIENTS.add(weakref.ref(self, STARTED_CLIENTS.discard))
                new.start()
            else:
                new.loop.close()
        return self._threads[process]

    def _running_thread(self) -> LoopThread | None:
        thread = self._threads.get(os.getpid())
        return thread if thread and not thread.has_ended else None

    def _run[T](self, call: Callable[..., Coroutine[Any, Any, T]], *arguments: object) -> T:
        async def tracked() -> T:
            task = asyncio.current_task()
            assert task
            calls = self._calls.get()
            calls.add(task)
            try:
                return await call(*arguments)
            finally:
                calls.remove(task)

        return self._thread().run(tracked)

    async def _interrupt_calls(self) -> None:
        calls = self._calls.get()
        for call in calls:
            call.cancel()
        await asyncio.gather(*calls, return_exceptions=True)

    async def _shut_down(self) -> None:
        await self._interrupt_calls()
        await self._client.close()
        await asyncio.get_running_loop().shutdown_asyncgens()

    def _close_and_wait(self, thread: LoopThread) -> None:
        if self._is_closed:
            return  # Another thread was faster.
        self._is_closed = True
        try:
            thread.run(self._shut_down)
            thread.logs.flush()
        finally:
            thread.stop()

    def _close_in_background(self, thread: LoopThread) -> None:
        self._is_closed = True
        thread.submit(self._shut_down).add_done_callback(lambda _: thread.stop())

    def _finish_at_exit(self) -> None:
        """Leaves the client open, because later functions of `atexit` may produce, such as `logging.shutdown`."""
        if not self._is_closed and (thread := self._running_thread()):
            thread.run(self._interrupt_calls)
            thread.run(self._client._finish_calls)
            thread.logs.flush()


# Not a `WeakSet`, which cannot be copied while another thread adds to it.
STARTED_CLIENTS: set[weakref.ref[Client]] = set()


@atexit.register
def finish_clients() -> None:
    for reference in STARTED_CLIENTS.copy():
        if client := reference():
            client._finish_at_exit()

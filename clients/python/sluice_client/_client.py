"""The client for programs without asyncio."""

import asyncio
import atexit
import contextlib
import inspect
import os
import threading
from collections.abc import Callable, Coroutine, Generator, Iterable, Iterator, Mapping, Sequence
from typing import Any, Self, TypeVar, Unpack, overload

from ._async_client import DEFAULT_TIMEOUT_MS, DEFAULT_URL, AsyncClient, Member
from ._handlers import ASYNC_HANDLER, check_handler, refuse_awaitable, refuse_generator
from ._http import Token
from ._producer import Write
from ._runtime import LoopThread, PerLoop, Threads
from ._session import Session
from ._transformer import Transformer
from ._types import (
    Cancelled,
    ConsumeOptions,
    Message,
    NewRecord,
    Output,
    ProduceOptions,
    Record,
    StreamOptions,
    StreamRecord,
    WorkOptions,
    WriteFormats,
    Written,
)
from ._worker import Worker

T = TypeVar("T")
# Seconds. Any thread can receive a signal, but Python runs its handler only when the main thread wakes up.
SIGNAL_INTERVAL = 0.2


class Client:
    """`AsyncClient` for programs without asyncio. Its methods and arguments mean the same.

    Requests run on a thread of the client, which also renews sessions and messages during slow work.
    Threads and greenlets can share a client. After a `fork`, each process has its own thread and connections.
    The client is closed by `with`, by `close`, or when the program exits.
    """

    def __init__(
        self,
        url: str | Sequence[str] = DEFAULT_URL,
        *,
        token: Token = None,
        timeout_ms: int = DEFAULT_TIMEOUT_MS,
        **httpx_options: Any,
    ) -> None:
        self._client = AsyncClient(url, token=token, timeout_ms=timeout_ms, **httpx_options)
        # By process id. A thread starts with the first call, when gevent has patched the program.
        self._threads: dict[int, LoopThread] = {}
        self._calls = PerLoop[set[asyncio.Task[Any]]](set)
        self._is_closed = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def stop(self) -> None:
        """Ends all consumers, workers and streams after their current work. See `AsyncClient.stop`."""
        self._client.stop()

    def close(self) -> None:
        """See `AsyncClient.close`. Calls on other threads raise `CancelledError` or `RuntimeError`.

        Their handlers are aborted, and may run on while their messages are released. To let them finish, use `stop`.
        """
        if self._is_closed:
            return
        self._is_closed = True
        atexit.unregister(self.close)

        async def stop() -> None:
            calls = self._calls.get()
            for call in calls:
                call.cancel()
            await asyncio.gather(*calls, return_exceptions=True)
            await self._client.close()
            await asyncio.get_running_loop().shutdown_asyncgens()

        if thread := self._threads.get(os.getpid()):
            asyncio.run_coroutine_threadsafe(stop(), thread.loop).result()
            thread.close()

    @overload
    def produce(self, topic: str, records: NewRecord, **options: Unpack[ProduceOptions]) -> Written: ...
    @overload
    def produce(self, topic: str, records: Iterable[NewRecord], **options: Unpack[ProduceOptions]) -> list[Written]: ...
    def produce(
        self, topic: str, records: NewRecord | Iterable[NewRecord], **options: Unpack[ProduceOptions]
    ) -> Written | list[Written]:
        """Writes one record or several. See `AsyncClient.produce`."""
        results = self._run(self._client._write(Write.of(topic, records, options)))
        return results[0] if isinstance(records, Mapping) else results

    def consume(
        self,
        topics: str | Sequence[str],
        handler: Callable[[Record], object],
        *,
        group: str,
        **options: Unpack[ConsumeOptions],
    ) -> None:
        """Calls `handler` for the records of a member of a consumer group. See `AsyncClient.consume`."""
        check_handler(handler)
        with self._open(Session, topics, group, options) as session:
            while (polled := self._run(session.poll())) is not None:
                for record in session.one_by_one(polled):
                    with session.blaming(record):
                        result = handler(record)
                    refuse_awaitable(result)
                    refuse_generator(result)

    def records(
        self, topics: str | Sequence[str], *, group: str, **options: Unpack[ConsumeOptions]
    ) -> Generator[Record, None, None]:
        """As `consume`, but yields the records. See `AsyncClient.records`."""
        with self._open(Session, topics, group, options) as session:
            while (polled := self._run(session.poll())) is not None:
                yield from session.one_by_one(polled)

    def batches(
        self, topics: str | Sequence[str], *, group: str, **options: Unpack[ConsumeOptions]
    ) -> Generator[list[Record], None, None]:
        """As `records`, but yields the 1 to `max_records` records of each poll, and commits them together."""
        with self._open(Session, topics, group, options) as session:
            while (records := self._run(session.poll())) is not None:
                yield from session.as_batch(records)

    def transform(
        self,
        topics: str | Sequence[str],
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
            while (records := self._run(session.poll())) is not None:
                for record in session.inputs(records):
                    result = None
                    with session.handling() as set_output:
                        set_output(result := handler(record))
                    refuse_awaitable(result)
                self._run(session.write_and_commit())

    def work(self, queue: str, handler: Callable[[Message], object], **options: Unpack[WorkOptions]) -> None:
        """Calls `handler` for each message of a queue, on other threads. See `AsyncClient.work`.

        A thread cannot be cancelled, so a long handler should check `message.is_aborted`.
        """
        check_handler(handler)
        if inspect.iscoroutinefunction(handler):
            raise TypeError(ASYNC_HANDLER)

        def attempt(message: Message) -> BaseException | None:
            try:
                result = handler(message)
                refuse_awaitable(result)
                refuse_generator(result)
            except BaseException as error:  # noqa: BLE001 (the worker reports it)
                return error
            return None

        with contextlib.closing(Threads()) as threads, self._open(Worker, queue, options) as worker:
            self._run(worker.run(lambda message: threads.run(lambda: attempt(message))))
        if worker.failure:
            raise worker.failure

    def cancel(self, queue: str, topic: str, written: Written) -> Cancelled:
        """Cancels a message that `produce` has written. See `AsyncClient.cancel`."""
        return self._run(self._client.cancel(queue, topic, written))

    def stream(
        self, topics: str | Sequence[str], **options: Unpack[StreamOptions]
    ) -> Generator[StreamRecord, None, None]:
        """Yields all records of topics, without a group. See `AsyncClient.stream`."""
        with self._client._open_stream(topics, options) as stream:
            while records := self._run(stream.next()):
                yield from stream.until_stop(records)

    @contextlib.contextmanager
    def _open(self, kind: Callable[..., Member], *arguments: object) -> Iterator[Member]:
        with self._client._stoppable() as stop:
            member = kind(self._client._http, stop, *arguments)
            self._run(self._client._add(member))
            try:
                yield member
            finally:
                self._clean_up(self._client._close(member))

    def _thread(self) -> LoopThread:
        process = os.getpid()
        if process not in self._threads:
            # No lock: it could be inherited in its locked state, or block all greenlets.
            new = LoopThread()
            if self._threads.setdefault(process, new) is new:
                atexit.register(self.close)
                new.thread.start()
            else:
                new.loop.close()
        return self._threads[process]

    def _run(self, call: Coroutine[Any, Any, T]) -> T:
        if self._is_closed:
            call.close()
            raise RuntimeError("the client is closed")

        async def tracked() -> T:
            task = asyncio.current_task()
            assert task
            calls = self._calls.get()
            calls.add(task)
            try:
                return await call
            finally:
                calls.remove(task)

        future = asyncio.run_coroutine_threadsafe(tracked(), self._thread().loop)
        try:
            while not future.done():
                with contextlib.suppress(TimeoutError):
                    future.exception(SIGNAL_INTERVAL)
            return future.result()
        finally:
            future.cancel()  # after KeyboardInterrupt

    def _clean_up(self, call: Coroutine[Any, Any, None]) -> None:
        """Does nothing after `close`, which has cleaned up everything."""
        if self._is_closed:
            call.close()
        elif threading.current_thread() is self._thread().thread:
            # The garbage collector has closed a generator here. Waiting would be a deadlock.
            self._thread().loop.create_task(call)
        else:
            self._run(call)

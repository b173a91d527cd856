"""The client for programs without asyncio."""

import asyncio
import atexit
import contextlib
import inspect
import threading
from collections.abc import Callable, Coroutine, Generator, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from queue import SimpleQueue
from typing import Any, Self, TypeVar, Unpack, overload

from ._async_client import DEFAULT_TIMEOUT_MS, DEFAULT_URL, AsyncClient, Member
from ._session import Session
from ._transformer import Transformer
from ._types import (
    GENERATOR_HANDLER,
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
    check_handler,
    encode_all,
    is_generator,
    refuse_generator,
)
from ._worker import Worker

T = TypeVar("T")
ASYNC_HANDLER = "an async handler needs AsyncClient"


def refuse_awaitable(result: object) -> None:
    """This mistake is not the fault of a record."""
    if inspect.isawaitable(result) or inspect.isasyncgen(result):
        raise TypeError(ASYNC_HANDLER)


class Client:
    """`AsyncClient` for programs without asyncio. Its methods and arguments mean the same.

    Requests run on a thread of the client, which also renews sessions and messages during slow work.
    Handlers run on the calling thread, or with `concurrency` on a pool. Threads can share a client, but
    processes cannot: create it after a `fork`. It is closed by `with`, by `close`, or when the program exits.
    """

    def __init__(
        self,
        url: str | Sequence[str] = DEFAULT_URL,
        *,
        token: str | Callable[[], str] | None = None,
        timeout_ms: int = DEFAULT_TIMEOUT_MS,
        **httpx_options: Any,
    ) -> None:
        self._client = AsyncClient(url, token=token, timeout_ms=timeout_ms, **httpx_options)
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, name="sluice-client", daemon=True)
        self._thread.start()
        self._calls: set[asyncio.Task[Any]] = set()
        self._is_closed = False
        atexit.register(self.close)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def stop(self) -> None:
        """Ends all consumers, workers and streams after their current work. See `AsyncClient.stop`."""
        self._client.stop()

    def close(self) -> None:
        """See `AsyncClient.close`. Calls on other threads raise `CancelledError` or `RuntimeError`.

        Their handlers run on while their messages are released. To keep the order of keys, use `stop`.
        """
        if self._is_closed or not self._thread.is_alive():
            return
        self._is_closed = True
        atexit.unregister(self.close)

        async def stop() -> None:
            for call in self._calls:
                call.cancel()
            await asyncio.gather(*self._calls, return_exceptions=True)
            await self._client.close()
            await self._loop.shutdown_asyncgens()

        asyncio.run_coroutine_threadsafe(stop(), self._loop).result()
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    @overload
    def produce(self, topic: str, records: NewRecord, **options: Unpack[ProduceOptions]) -> Written: ...
    @overload
    def produce(self, topic: str, records: Iterable[NewRecord], **options: Unpack[ProduceOptions]) -> list[Written]: ...
    def produce(
        self, topic: str, records: NewRecord | Iterable[NewRecord], **options: Unpack[ProduceOptions]
    ) -> Written | list[Written]:
        """Writes one record or several. See `AsyncClient.produce`."""
        results = self._run(self._client._producer.produce(topic, encode_all(records), options))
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
        """Calls `handler` for each message of a queue. See `AsyncClient.work`."""
        check_handler(handler)
        if inspect.iscoroutinefunction(handler):
            raise TypeError(ASYNC_HANDLER)
        jobs: SimpleQueue[tuple[Message, Future[BaseException | None]] | None] = SimpleQueue()
        # Raised when the other jobs are finished.
        exits: list[BaseException] = []

        async def attempt(message: Message) -> BaseException | None:
            outcome: Future[BaseException | None] = Future()
            jobs.put((message, outcome))
            return await asyncio.wrap_future(outcome)

        def run(message: Message, outcome: Future[BaseException | None]) -> None:
            if not outcome.set_running_or_notify_cancel():
                return
            try:
                result = handler(message)
                if inspect.isawaitable(result) or is_generator(result):
                    exits.append(TypeError(GENERATOR_HANDLER if is_generator(result) else ASYNC_HANDLER))
                    raise exits[-1]
            except BaseException as error:  # noqa: BLE001 (the worker logs it)
                if not isinstance(error, Exception):
                    exits.append(error)
                if exits:
                    worker.stop.set()
                outcome.set_result(error)
            else:
                outcome.set_result(None)

        with self._open(Worker, queue, options) as worker, ThreadPoolExecutor(worker.concurrency) as pool:
            running = self._start(worker.run(attempt))
            running.add_done_callback(lambda _: jobs.put(None))
            try:
                while job := jobs.get():
                    run(*job) if worker.concurrency == 1 else pool.submit(run, *job)
                running.result()
            finally:
                running.cancel()  # after KeyboardInterrupt
        if exits:
            raise exits[0]

    def cancel(self, queue: str, topic: str, written: Written) -> Cancelled:
        """Cancels a message that `produce` has written. See `AsyncClient.cancel`."""
        return self._run(self._client.cancel(queue, topic, written))

    def stream(
        self, topics: str | Sequence[str], **options: Unpack[StreamOptions]
    ) -> Generator[StreamRecord, None, None]:
        """Yields all records of topics, without a group. See `AsyncClient.stream`."""
        with self._client._open_stream(topics, options) as stream:
            while record := self._run(stream.next()):
                yield record

    @contextlib.contextmanager
    def _open(self, kind: Callable[..., Member], *arguments: object) -> Iterator[Member]:
        with self._client._stoppable() as stop:
            self._client._closings[member := kind(self._client._http, stop, *arguments)] = None
            try:
                yield member
            finally:
                self._clean_up(self._client._close(member))

    def _start(self, call: Coroutine[Any, Any, T]) -> Future[T]:
        if self._is_closed or not self._thread.is_alive():
            call.close()
            raise RuntimeError("the client is closed, or was created before a fork")

        async def tracked() -> T:
            task = asyncio.create_task(call)
            self._calls.add(task)
            task.add_done_callback(self._calls.discard)
            return await task

        return asyncio.run_coroutine_threadsafe(tracked(), self._loop)

    def _run(self, call: Coroutine[Any, Any, T]) -> T:
        future = self._start(call)
        try:
            return future.result()
        finally:
            future.cancel()  # after KeyboardInterrupt

    def _clean_up(self, call: Coroutine[Any, Any, None]) -> None:
        """Does nothing after `close`, which has cleaned up everything."""
        if self._is_closed:
            call.close()
        elif threading.current_thread() is self._thread:
            # The garbage collector has closed a generator here. Waiting would be a deadlock.
            self._loop.create_task(call)
        else:
            self._run(call)

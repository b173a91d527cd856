"""Keeps the program's log handlers from harming the client.

A handler can raise, block, use Django's database (which refuses a thread with an event loop), or call the client.
So none may run on the thread of a `Client`.
"""

import asyncio
import contextlib
import contextvars
import logging
import queue
import threading
import traceback
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

# Further records are dropped while this many wait for a slow handler.
MAX_WAITING_RECORDS = 10_000
# Seconds for which the end of a worker or a client waits for the handlers.
FLUSH_TIMEOUT = 2.0
# The loggers that write records about every request.
REQUEST_LOGGERS = ("httpx2", *(f"httpcore2.{part}" for part in ("connection", "http11", "http2", "proxy", "socks")))


@contextlib.contextmanager
def printing_errors() -> Iterator[None]:
    """Treats the exception of any handler as those of the standard library treat their own."""
    try:
        yield
    except Exception:  # noqa: BLE001 (it is printed)
        with contextlib.suppress(OSError, ValueError):
            traceback.print_exc()


class SafeLogger(logging.LoggerAdapter[logging.Logger]):
    """A logger that never raises."""

    def log(self, level: int, msg: object, *args: object, **options: Any) -> None:
        with printing_errors():
            self.logger.log(level, msg, *args, stacklevel=2, **options)


class LogThread:
    """A thread that passes the log records of one event loop to their handlers."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._steps: queue.SimpleQueue[Callable[[], None] | None] = queue.SimpleQueue()
        self._thread = threading.Thread(target=self._run, name="sluice-client-log", daemon=True)
        self._is_calling_client = False
        self._dropped = 0

    def start(self) -> None:
        LOG_THREADS[self._loop] = self
        self._thread.start()

    def add(self, record: logging.LogRecord) -> None:
        if self._is_calling_client and record.name in REQUEST_LOGGERS:
            return  # A handler that produces its records would otherwise feed itself for ever.
        if self._steps.qsize() >= MAX_WAITING_RECORDS:
            self._dropped += 1
            return
        self._report_dropped()
        logger = logging.getLogger(record.name)
        self._steps.put(partial(contextvars.copy_context().run, logger.handle, record))

    @contextlib.contextmanager
    def watching_call(self) -> Iterator[None]:
        """Encloses a call of the client, to notice those that a handler makes."""
        if threading.get_ident() != self._thread.ident:
            yield
            return
        self._is_calling_client = True
        try:
            yield
        finally:
            self._is_calling_client = False

    def flush(self) -> None:
        is_flushed = threading.Event()
        self._steps.put(is_flushed.set)
        if self._loop in LOG_THREADS:
            is_flushed.wait(FLUSH_TIMEOUT)

    def close(self) -> None:
        LOG_THREADS.pop(self._loop, None)
        self._report_dropped()
        self._steps.put(None)

    def _report_dropped(self) -> None:
        if self._dropped:
            self._steps.put(partial(log.warning, "dropped %d log records, because a handler is slow", self._dropped))
            self._dropped = 0

    def _run(self) -> None:
        while self._run_next():
            pass

    def _run_next(self) -> bool:
        """A function of its own, so that the idle thread keeps no record, whose traceback could keep the client."""
        step = self._steps.get()
        if step:
            with printing_errors():
                step()
        return step is not None


def new_event_loop() -> asyncio.AbstractEventLoop:
    """Drops the debug record about a new loop. A handler that produces it would need another loop, and so on."""
    token = IS_CREATING_LOOP.set(True)
    try:
        return asyncio.new_event_loop()
    finally:
        IS_CREATING_LOOP.reset(token)


def divert(record: logging.LogRecord) -> bool:
    """A filter that takes the records that are written on the thread of a `Client`."""
    thread = LOG_THREADS.get(asyncio._get_running_loop())
    if thread:
        thread.add(record)
    return thread is None and not IS_CREATING_LOOP.get()


IS_CREATING_LOOP = contextvars.ContextVar("is_creating_loop", default=False)
LOG_THREADS: dict[asyncio.AbstractEventLoop | None, LogThread] = {}
log = SafeLogger(logging.getLogger("sluice_client"))
for name in ("sluice_client", "asyncio", *REQUEST_LOGGERS):
    logging.getLogger(name).addFilter(divert)

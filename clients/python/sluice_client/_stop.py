"""Ends consumers, workers and streams gracefully, on request or after SIGINT and SIGTERM."""

import asyncio
import contextlib
import os
import signal
import sys
import threading
import time
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass
from typing import Any

from ._log import log

# Seconds. `timeout`, and launchers that forward Ctrl-C, deliver one signal twice.
SAME_SIGNAL = 0.5
# How long a program can go on after a signal has ended its calls.
LINGER = 5.0


class Stop:
    """Tells one call to end. `set` is safe on any thread, and in a signal handler."""

    def __init__(self) -> None:
        self.since: float | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._waits: dict[asyncio.Timeout, float] = {}

    @property
    def is_set(self) -> bool:
        return self.since is not None

    def set(self) -> None:
        self.since = self.since or time.monotonic()
        if self._loop:
            with contextlib.suppress(RuntimeError):  # The loop is closed.
                self._loop.call_soon_threadsafe(self._interrupt)

    @contextlib.asynccontextmanager
    async def interrupts(self, *, not_before: float = 0) -> AsyncIterator[None]:
        """Leaves the block without an error when the call must end, but not in its first seconds."""
        self._loop = asyncio.get_running_loop()
        wait = asyncio.timeout(not_before if self.is_set else None)
        self._waits[wait] = self._loop.time() + not_before
        try:
            async with wait:
                yield
        except TimeoutError:
            if not wait.expired():
                raise
        finally:
            del self._waits[wait]

    def _interrupt(self) -> None:
        for wait, earliest in self._waits.items():
            if not wait.expired():
                wait.reschedule(earliest)


@dataclass(frozen=True)
class ReceivedSignal:
    number: int
    time: float


class Signals:
    """Handles a signal only while calls run, and only if the program has no handler for it."""

    def __init__(self) -> None:
        self._stops: set[Stop] = set()
        self._replaced: dict[int, Any] = {}
        self._first: ReceivedSignal | None = None
        self._repetition: threading.Timer | None = None

    @contextlib.contextmanager
    def setting(self, stop: Stop) -> Iterator[None]:
        self._stops.add(stop)
        if self._first:
            stop.set()
        # In a REPL or a notebook, Ctrl-C must not end the process.
        if threading.current_thread() is threading.main_thread() and not hasattr(sys, "ps1"):
            for number in (signal.SIGINT, signal.SIGTERM):
                if is_default(handler := signal.getsignal(number)):
                    self._replaced[number] = handler
                    signal.signal(number, self._handle)
        try:
            yield
        finally:
            self._stops.discard(stop)
            if not self._stops:
                self._after_last_call()

    def _after_last_call(self) -> None:
        if not self._first:
            self._restore()
        elif not self._repetition and not sys.is_finalizing():
            # The signal was meant for the whole program, which may also run a web server.
            self._repetition = threading.Timer(LINGER, os.kill, (os.getpid(), self._first.number))
            self._repetition.daemon = True
            self._repetition.start()

    def _handle(self, number: int, _: object) -> None:
        if self._first and time.monotonic() < self._first.time + SAME_SIGNAL:
            return
        if not self._stops:
            self._pass_on(number)
        elif self._first:
            os._exit(128 + number)
        else:
            self._first = ReceivedSignal(number, time.monotonic())
            for stop in self._stops.copy():
                stop.set()
            # The signal may have interrupted a write to the same stream.
            threading.Thread(
                target=log.warning, args=["stopping after the current work, or at the next signal"]
            ).start()

    def _pass_on(self, number: int) -> None:
        if self._repetition:
            self._repetition.cancel()
        self._first = self._repetition = None
        self._restore()
        # Otherwise, a later handler of the program has called this one.
        if is_default(signal.getsignal(number)):
            signal.raise_signal(number)

    def _restore(self) -> None:
        if threading.current_thread() is threading.main_thread():
            for number, handler in self._replaced.items():
                if signal.getsignal(number) == self._handle:
                    signal.signal(number, handler)

    def forget_calls(self) -> None:
        """The child of a fork, such as one of `multiprocessing`, has none of them."""
        self._stops.clear()
        self._first = self._repetition = None
        self._restore()


def is_default(handler: Any) -> bool:
    is_of_asyncio_run = isinstance(getattr(getattr(handler, "func", None), "__self__", None), asyncio.Runner)
    return is_of_asyncio_run or handler in (signal.SIG_DFL, signal.default_int_handler)


SIGNALS = Signals()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=SIGNALS.forget_calls)

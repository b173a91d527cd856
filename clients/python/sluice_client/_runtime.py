"""Values and threads that survive a fork, and never prevent the exit."""

import asyncio
import collections
import contextlib
import contextvars
import queue
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from typing import Any


class PerLoop[T]:
    """One value for each event loop, because connections and tasks work only in the loop that made them.

    The child of a fork keeps its parent's values unused. Closing them would disturb the parent.
    """

    def __init__(self, create: Callable[[], T]) -> None:
        self._create = create
        self._values: dict[asyncio.AbstractEventLoop, T] = {}

    def get(self) -> T:
        loop = asyncio.get_running_loop()
        if loop not in self._values:
            for other in list(self._values):
                if other.is_closed():
                    self._values.pop(other, None)
            self._values[loop] = self._create()
        return self._values[loop]


class ThreadPerCall(ThreadPoolExecutor):
    """An executor for DNS lookups. The default one refuses them once the main thread has ended."""

    def submit[T](self, function: Callable[..., T], /, *arguments: Any, **options: Any) -> Future[T]:
        result: Future[T] = Future()

        def run() -> None:
            if result.set_running_or_notify_cancel():
                try:
                    result.set_result(function(*arguments, **options))
                except Exception as error:  # noqa: BLE001 (the result has it)
                    result.set_exception(error)

        threading.Thread(target=run, name="sluice-client-dns", daemon=True).start()
        return result


class Threads:
    """A pool that grows on demand. Unlike in `ThreadPoolExecutor`, a call that hangs does not prevent the exit."""

    def __init__(self) -> None:
        self._calls: queue.SimpleQueue[Callable[[], None] | None] = queue.SimpleQueue()
        self._count = 0
        self._busy = 0
        # The calls that have ended, each as a function that sets its result.
        self._ended: collections.deque[Callable[[], None]] = collections.deque()
        self._has_woken_loop = False

    def run[T](self, function: Callable[[], T]) -> asyncio.Future[T]:
        """Calls `function` with a copy of the current context. Cancelling the result does not interrupt it."""
        if self._busy == self._count:
            threading.Thread(target=self._serve, name="sluice-client-pool", daemon=True).start()
            self._count += 1
        self._busy += 1
        result = asyncio.get_running_loop().create_future()
        self._calls.put(partial(self._call, partial(contextvars.copy_context().run, function), result))
        return result

    def close(self) -> None:
        for _ in range(self._count):
            self._calls.put(None)

    def _serve(self) -> None:
        while call := self._calls.get():
            call()

    def _call[T](self, function: Callable[[], T], result: asyncio.Future[T]) -> None:
        try:
            resolve = partial(result.set_result, function())
        except Exception as error:  # noqa: BLE001 (the result has it)
            # A future refuses `StopIteration`.
            is_refused = isinstance(error, StopIteration)
            resolve = partial(result.set_exception, RuntimeError(repr(error)) if is_refused else error)

        def finish() -> None:
            self._busy -= 1
            if not result.done():
                resolve()

        self._ended.append(finish)
        # Waking the loop is a system call, which costs more than a short job.
        if not self._has_woken_loop:
            self._has_woken_loop = True
            with contextlib.suppress(RuntimeError):  # The loop is closed.
                result.get_loop().call_soon_threadsafe(self._finish_ended)

    def _finish_ended(self) -> None:
        self._has_woken_loop = False
        while self._ended:
            self._ended.popleft()()

"""The thread on which a `Client` sends its requests."""

import asyncio
import concurrent.futures
import contextlib
import os
import sys
import threading
import time
from collections.abc import Callable, Coroutine
from typing import Any

from ._gevent import is_greenlet, run_in_greenlet
from ._log import LogThread, new_event_loop
from ._runtime import ThreadPerCall
from ._types import ClientClosedError

# Seconds. Any thread can receive a signal, but Python runs its handler only when the main thread wakes up.
SIGNAL_INTERVAL = 0.2
# Seconds for which a fork waits for a loop. That loop could need a lock which the forking thread holds.
FORK_TIMEOUT = 10.0


class LoopThread:
    """An event loop on a daemon thread. Under gevent, that thread is a greenlet."""

    def __init__(self) -> None:
        self.loop = new_event_loop()
        self.loop.set_default_executor(ThreadPerCall())
        self.logs = LogThread(self.loop)
        self._has_ended = False
        self._failure: BaseException | None = None

    @property
    def is_current(self) -> bool:
        return asyncio._get_running_loop() is self.loop

    @property
    def has_ended(self) -> bool:
        # After the functions of `atexit`, Python no longer runs daemon threads.
        return self._has_ended or sys.is_finalizing()

    def start(self) -> None:
        try:
            self.logs.start()
            threading.Thread(target=self._serve, name="sluice-client", daemon=True).start()
        except RuntimeError as error:
            self._failure = error
            self._end()

    def run[T](self, call: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Waits for a call on the loop. Raises `RuntimeError` if its result can never come."""
        if self.is_current:
            raise RuntimeError("the client cannot be called on its own thread, such as from a hook of httpx2")
        self._check_running()
        with self.logs.watching_call():
            future = self.submit(call)
            try:
                while not future.done() and not self.has_ended:
                    with contextlib.suppress(TimeoutError):
                        future.exception(SIGNAL_INTERVAL)
                if not future.done():
                    self._check_running()
                return future.result()
            except concurrent.futures.CancelledError:
                raise ClientClosedError from None
            finally:
                if not self.has_ended:
                    future.cancel()  # after KeyboardInterrupt
                # Its exception refers to this frame. The cycle would keep the arguments in memory.
                del future

    def submit[T](self, call: Callable[[], Coroutine[Any, Any, T]]) -> concurrent.futures.Future[T]:
        """Begins a call without waiting, which is safe on any thread and in the garbage collector."""
        return asyncio.run_coroutine_threadsafe(call(), self.loop)

    def stop(self) -> None:
        with contextlib.suppress(RuntimeError):  # The loop is closed.
            self.loop.call_soon_threadsafe(self.loop.stop)

    def _check_running(self) -> None:
        if self._failure:
            raise RuntimeError("the thread of the client has died") from self._failure
        if self.has_ended:
            raise ClientClosedError

    def _serve(self) -> None:
        try:
            if is_greenlet():
                run_in_greenlet(self.loop)
            else:
                FORK_GUARD.run_forever(self.loop)
        except BaseException as error:  # noqa: BLE001 (the calls raise it)
            self._failure = error
        # gevent ends its greenlets at the exit, and in the child of a fork their sockets are the parent's.
        if not sys.is_finalizing():
            self._end()

    def _end(self) -> None:
        self._has_ended = True
        self.logs.close()
        self.loop.close()


class ForkGuard:
    """A pause of all loops, between two of their callbacks, for the time of a fork.

    Otherwise the child inherits the locks that a loop holds, and nobody releases them. The first request holds
    several for a long time: it imports modules, and loads certificates.
    """

    def __init__(self) -> None:
        self._loops: set[asyncio.AbstractEventLoop] = set()
        # By the id of the forking thread. Each is set after its fork.
        self._forks: dict[int, threading.Event] = {}

    def run_forever(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loops.add(loop)
        # A fork that has already begun may not have seen this loop.
        while forks := self._forks.copy():
            self._loops.discard(loop)
            for is_forked in forks.values():
                is_forked.wait()
            self._loops.add(loop)
        try:
            loop.run_forever()
        finally:
            self._loops.discard(loop)

    def pause(self) -> None:
        is_forked = self._forks[threading.get_ident()] = threading.Event()

        def wait_for_fork(is_paused: threading.Event) -> None:
            is_paused.set()
            is_forked.wait()

        for loop in self._loops - {asyncio._get_running_loop()}:
            is_paused = threading.Event()
            with contextlib.suppress(RuntimeError):  # The loop is closed.
                loop.call_soon_threadsafe(wait_for_fork, is_paused)
            deadline = time.monotonic() + FORK_TIMEOUT
            while loop in self._loops and not is_paused.is_set() and time.monotonic() < deadline:
                is_paused.wait(SIGNAL_INTERVAL)

    def resume(self) -> None:
        self._forks.pop(threading.get_ident()).set()

    def forget_loops(self) -> None:
        self._loops.clear()
        self._forks.clear()


FORK_GUARD = ForkGuard()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(
        before=FORK_GUARD.pause, after_in_parent=FORK_GUARD.resume, after_in_child=FORK_GUARD.forget_loops
    )

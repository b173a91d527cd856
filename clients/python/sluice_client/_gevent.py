"""Runs an event loop in a thread that gevent has turned into a greenlet.

Such a thread differs from a real one in two ways. It shares asyncio's state with all other greenlets, and
Django refuses their queries while it sees a running loop. It also runs on in the child of a fork, where it
would read from the parent's sockets.
"""

import asyncio
import os
import sys
import threading
from dataclasses import dataclass
from typing import Any


@dataclass(frozen=True)
class AsyncioState:
    """What asyncio stores for each real thread."""

    loop: asyncio.AbstractEventLoop | None = None
    generator_hooks: tuple[Any, ...] = (None, None)

    def activate(self) -> None:
        asyncio._set_running_loop(self.loop)
        sys.set_asyncgen_hooks(*self.generator_hooks)


# The greenlets that run an event loop, each with its state when it was last suspended.
STATES: dict[Any, AsyncioState] = {}


class StateSwitcher:
    """A trace function for greenlets, which leaves each loop visible only to its own greenlet."""

    def __init__(self, previous: Any) -> None:
        self._previous = previous

    def __call__(self, event: str, greenlets: tuple[Any, Any]) -> None:
        origin, target = greenlets
        if origin in STATES:
            STATES[origin] = AsyncioState(asyncio._get_running_loop(), sys.get_asyncgen_hooks())
            AsyncioState().activate()
        if target in STATES:
            STATES[target].activate()
        if self._previous:
            self._previous(event, greenlets)


class Forked(BaseException):
    """Ends a loop that the child of a fork has inherited."""


def is_greenlet() -> bool:
    return "gevent" in sys.modules and sys.modules["greenlet"].getcurrent().parent is not None


def run_in_greenlet(loop: asyncio.AbstractEventLoop) -> None:
    greenlet = sys.modules["greenlet"]
    if not isinstance(greenlet.gettrace(), StateSwitcher):
        greenlet.settrace(StateSwitcher(greenlet.gettrace()))
    STATES[greenlet.getcurrent()] = AsyncioState()
    try:
        loop.run_forever()
    except Forked:
        # `threading` has forgotten this thread, and would report its end as an error.
        threading.Event().wait()
    finally:
        STATES.pop(greenlet.getcurrent(), None)


def end_inherited_loops() -> None:
    for inherited in STATES:
        sys.modules["gevent"].kill(inherited, Forked)
    STATES.clear()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=end_inherited_loops)

"""Checks and calls the program's handlers, and describes their failures."""

import asyncio
import contextlib
import inspect
import math
import time
import traceback
from collections.abc import Callable
from typing import Any

from ._log import log
from ._trace import in_trace_of
from ._types import Record, Reject, RetryLater

GENERATOR_HANDLER = "the handler must not be a generator"
ASYNC_HANDLER = "an async handler needs AsyncClient"
MAX_REASON_LENGTH = 500
MAX_CAUSES = 5


class HandlerTypeError(TypeError):
    """A mistake in the program, for which no record is to blame."""


def check_handler(handler: Callable[..., object], may_yield: bool = False) -> None:
    """Raises `TypeError` for mistakes that would blame a good record, or commit it unprocessed."""
    if inspect.isasyncgenfunction(handler) or (inspect.isgeneratorfunction(handler) and not may_yield):
        raise HandlerTypeError(GENERATOR_HANDLER)
    try:
        inspect.signature(handler, follow_wrapped=False).bind(None)
    except TypeError as error:
        raise HandlerTypeError(f"the handler must be a function of one argument: {error}") from None
    except ValueError:
        pass  # Some built-in functions have no signature.


def refuse_generator(result: object) -> None:
    """Finds a generator that a wrapper has hidden from `check_handler`."""
    if inspect.isgenerator(result) or inspect.isasyncgen(result):
        raise HandlerTypeError(GENERATOR_HANDLER)


def refuse_awaitable(result: object) -> None:
    if inspect.isawaitable(result) or inspect.isasyncgen(result):
        raise HandlerTypeError(ASYNC_HANDLER)


async def call_handler[T: Record](handler: Callable[[T], Any], record: T) -> Any:
    """Raises `CancelledError` only if the current task is cancelled."""
    try:
        with in_trace_of(record):
            result = handler(record)
            return await result if result is not None and inspect.isawaitable(result) else result
    except asyncio.CancelledError as error:
        task = asyncio.current_task()
        if task and task.cancelling():
            raise
        raise RuntimeError("the handler has awaited a cancelled task") from error


async def warn_of_blocked_loop(lifetime_ms: int) -> None:
    """Runs until it is cancelled, while a session or messages with this lifetime need renewals."""
    tolerance = lifetime_ms / 4_000
    interval = min(tolerance / 2, 1)
    while True:
        began = time.monotonic()
        await asyncio.sleep(interval)
        blocked = time.monotonic() - began - interval
        if blocked > tolerance:
            log.warning(
                "the event loop was blocked for %.1f s and could send no renewals, so work may be repeated. "
                "The usual cause is a handler that blocks under AsyncClient or gevent: use Client with threads for it",
                blocked,
            )


def verdict_of(error: BaseException) -> Reject | RetryLater | None:
    """Returns what a handler has decided about its message, or `None` if it has failed.

    A group, such as that of a `TaskGroup`, counts only if it has no failure. `Reject` wins, and then the longest delay.
    """
    if isinstance(error, Reject | RetryLater):
        return error
    if not isinstance(error, BaseExceptionGroup):
        return None
    verdicts = [verdict_of(member) for member in error.exceptions]
    if None in verdicts:
        return None
    return max(verdicts, key=lambda verdict: verdict.delay_ms if isinstance(verdict, RetryLater) else math.inf)


def reason_of(error: BaseException) -> str | None:
    """Describes an error and its causes as the API takes it: 1 to 500 characters, and no lone surrogate."""
    texts: list[str] = []
    cause: BaseException | None = error
    while cause is not None and len(texts) < MAX_CAUSES:
        texts.append(text_of(cause))
        cause = cause_of(cause)
    separator = "; caused by "
    share = (MAX_REASON_LENGTH - len(separator) * (len(texts) - 1)) // len(texts)
    reason = separator.join(text[:share] for text in texts if text)
    return reason.encode(errors="replace").decode() or None


def text_of(error: BaseException) -> str:
    if isinstance(error, Reject):
        with contextlib.suppress(Exception):  # Its argument can be any object.
            return str(error)
    return "".join(traceback.format_exception_only(error)).strip()


def cause_of(error: BaseException) -> BaseException | None:
    if isinstance(error, BaseExceptionGroup):
        first: BaseException = error.exceptions[0]
        return first
    return error.__cause__ if error.__suppress_context__ else error.__context__

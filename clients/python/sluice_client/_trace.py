"""Carries W3C Trace Context from a producer to a handler, if the program uses OpenTelemetry."""

import contextlib
import functools
import importlib
import sys
from collections.abc import Callable, Iterator
from typing import Any

from ._types import Record

TRACE_HEADERS = ("traceparent", "tracestate")
NO_TRACE = contextlib.nullcontext()


def trace_headers() -> dict[str, str]:
    """Returns the headers that identify the caller's span, or none outside of a span."""
    headers: dict[str, str] = {}
    if uses_opentelemetry():
        propagator().inject(headers)
    return headers


def call_in_trace[T: Record, Result](handler: Callable[[T], Result], record: T) -> Result:
    if "traceparent" not in record.headers:
        return handler(record)
    with in_trace_of(record):
        return handler(record)


def in_trace_of(record: Record) -> contextlib.AbstractContextManager[None]:
    """Makes the span of the record's producer the parent of new spans."""
    if "traceparent" not in record.headers or not uses_opentelemetry():
        return NO_TRACE
    return in_trace({name: value for name in TRACE_HEADERS if isinstance(value := record.headers.get(name), str)})


@contextlib.contextmanager
def in_trace(headers: dict[str, str]) -> Iterator[None]:
    context = sys.modules["opentelemetry.context"]
    token = context.attach(propagator().extract(headers, context.get_current()))
    try:
        yield
    finally:
        context.detach(token)


def uses_opentelemetry() -> bool:
    return hasattr(sys.modules.get("opentelemetry.trace"), "get_current_span")


@functools.cache
def propagator() -> Any:
    return importlib.import_module("opentelemetry.trace.propagation.tracecontext").TraceContextTextMapPropagator()

"""Writes a request, and waits for its reply.

The write itself does not wait. It returns a URL at which any node waits, and that is always safe to repeat. So the
loss of a node leaves the outcome unknown only during the write, and not for as long as the reply takes.
"""

import asyncio
import math
import re
import time
from dataclasses import dataclass
from typing import Self, TypedDict, cast
from urllib.parse import parse_qsl, quote

from ._call import Write, may_be_written
from ._decoding import Received, decode
from ._encoding import to_json
from ._http import Http, announce_retry, is_temporary, poll_wait_ms, retry_timeout
from ._types import (
    Json,
    ProduceOptions,
    ReadFormats,
    Record,
    ReplyTimeoutError,
    RequestOptions,
    SluiceError,
    check_range,
    checked,
)

DEFAULT_WAIT_MS = 30_000
# Seconds for which the last attempt may outlast `wait_ms`, so that its response can arrive.
RESPONSE_GRACE = 1.0
# Seconds. A node that stops, or has lost Kafka, can end every wait at once.
MIN_POLL_INTERVAL = 0.1
# A program may get the URL from its own caller, who must not choose where the client's credential goes.
REPLY_URL = re.compile(r"/api/topics/[\w.-]+/reply\?[^#\s]+", re.ASCII)


class Outcome(TypedDict, total=False):
    """The members that the library reads from a response. It has one of them."""

    reply: Received
    url: str


@dataclass(frozen=True)
class Request:
    """The arguments of a call, encoded on the caller's thread."""

    path: str
    query: Json
    body: bytes
    idempotency_key: str | None
    wait_ms: int

    @classmethod
    def of(cls, topic: str, record: object, reply_topic: str, options: RequestOptions) -> Self:
        others = checked(options, RequestOptions)
        wait_ms = others.pop("wait_ms", DEFAULT_WAIT_MS)
        query: Json = {"reply_topic": reply_topic, "timeout_ms": 0, "value_format": "json"}
        query |= checked(others.pop("reply_formats", {}), ReadFormats)
        query |= {name: others.pop(name) for name in ("correlation_header", "reply_topic_header") if name in others}
        write = Write.of(topic, [record], cast(ProduceOptions, others))
        # The formats of the record are members of the body, because those in the query are the reply's.
        body = write.records[0].removesuffix(b"}") + b"," + to_json(write.query).removeprefix(b"{")
        return cls(f"/api/topics/{quote(topic, safe='')}/request", query, body, write.idempotency_key, wait_ms)


class Exchange:
    """One call of `request` or `wait_for_reply`."""

    def __init__(self, http: Http, wait_ms: int) -> None:
        check_range("wait_ms", wait_ms)
        self._http = http
        self._poll_timeout = http.poll_timeout(wait_ms)
        self._deadline = time.monotonic() + wait_ms / 1_000
        self._failures = 0

    async def send(self, request: Request) -> Record:
        outcome = await self._write(request)
        if "reply" in outcome:
            return decode(Record, outcome["reply"], request.query)
        return await self.wait(outcome["url"])

    async def wait(self, url: str) -> Record:
        if not isinstance(url, str) or not REPLY_URL.fullmatch(url):
            raise ValueError(f"url must be that of a ReplyTimeoutError, not {url!r}")
        timeout = self._poll_timeout
        while True:
            timeout = min(timeout, self._time_left + RESPONSE_GRACE)
            wait_ms = min(poll_wait_ms(timeout), math.ceil(self._time_left * 1_000))
            next_poll_at = time.monotonic() + MIN_POLL_INTERVAL
            try:
                outcome = await self._http.once("GET", f"{url}&timeout_ms={wait_ms}", timeout=timeout, shape=Outcome)
            except SluiceError as error:
                if not is_temporary(error):
                    # The URL tells the caller that the request is stored.
                    raise SluiceError({**error.problem, "url": url}) from None
                timeout = retry_timeout(self._poll_timeout, error, self._failures)
                if not await self._pause(error):
                    raise ReplyTimeoutError(url) from error
                continue
            if "reply" in outcome:
                return decode(Record, outcome["reply"], dict(parse_qsl(url.partition("?")[2])))
            url = outcome["url"]
            if not self._time_left:
                raise ReplyTimeoutError(url)
            timeout = self._poll_timeout
            self._failures = 0
            await asyncio.sleep(next_poll_at - time.monotonic())

    async def _write(self, request: Request) -> Json:
        key = request.idempotency_key
        # Without the quotes, HTTP would drop spaces at its ends.
        headers = {"idempotency-key": to_json(key).decode()} if key else {}
        unknown = None
        while True:
            timeout = min(self._http.timeout, self._time_left + RESPONSE_GRACE)
            try:
                return await self._http.once(
                    "POST",
                    request.path,
                    request.body,
                    query=request.query,
                    extra_headers=headers,
                    timeout=timeout,
                    shape=Outcome,
                )
            except SluiceError as error:
                if may_be_written(error):
                    unknown = SluiceError({**error.problem, "code": "outcome_unknown"})
                is_safe_to_repeat = key or not unknown
                if is_temporary(error) and is_safe_to_repeat and await self._pause(error):
                    continue
                # A later refusal does not prove that an earlier attempt has failed.
                if unknown:
                    raise unknown from error
                raise

    @property
    def _time_left(self) -> float:
        return max(self._deadline - time.monotonic(), 0)

    async def _pause(self, error: SluiceError) -> bool:
        """Waits before the next attempt. Returns `False` if there is no time for one."""
        if error.retry_after >= self._time_left:
            return False
        await asyncio.sleep(min(announce_retry(error, self._failures), self._time_left))
        self._failures += 1
        return True

"""Follows topics without a group."""

import asyncio
import io
import time
from collections.abc import AsyncGenerator, AsyncIterator, Iterator, Sequence
from urllib.parse import quote

import httpx2
import msgspec

from ._decoding import Received, decode, from_json
from ._http import Http, is_temporary, pause
from ._log import log
from ._stop import Stop
from ._types import Json, SluiceError, StreamOptions, StreamRecord, checked, names

# Seconds. A stream has a byte every 15 s.
TIMEOUT = 18.0
# Seconds. A connection that ends sooner, and has no record, counts as a failed attempt.
MIN_LIFETIME = 1.0

# The records that have arrived together, or the event of a gap.
Batch = list[Received] | Json

parse_record = msgspec.json.Decoder(Received).decode


class Stream:
    def __init__(self, http: Http, stop: Stop, topics: str | Sequence[str], options: StreamOptions) -> None:
        self._stop = stop
        query: Json = {"value_format": "json", **checked(options, StreamOptions)}
        self._on_gap = query.pop("on_gap", refuse_gap)
        self._formats = query
        self._batches = follow(http, topics, query)
        self._reading = asyncio.Lock()

    async def next(self) -> Batch | None:
        """Returns `None` at the end."""
        if not self._stop.is_set:
            async with self._reading, self._stop.interrupts():
                return await anext(self._batches, None)
        return None

    async def close(self) -> None:
        self._stop.set()
        async with self._reading:
            await self._batches.aclose()

    def until_stop(self, batch: Batch) -> Iterator[StreamRecord]:
        """Runs on the caller's thread, where `on_gap` can block or call the client."""
        if isinstance(batch, dict):
            self._on_gap(batch)
            return
        for received in batch:
            if self._stop.is_set:
                return
            yield decode(StreamRecord, received, self._formats, cursor=received.cursor)


def refuse_gap(event: Json) -> None:
    detail = (
        f"Kafka no longer has some records of {event['topic']} that the stream has not read. "
        "To continue without them, pass on_gap, or this error's cursor as after"
    )
    raise SluiceError({**event, "code": "records_deleted", "detail": detail})


async def follow(http: Http, topics: str | Sequence[str], query: Json) -> AsyncGenerator[Batch]:
    if "start" in query:
        query["from"] = query.pop("start")
    path = f"/api/topics/{quote(','.join(names(topics)), safe=',')}/stream"
    attempt = 0
    while True:
        ending: Json = {}
        opened_at = None
        has_records = False
        try:
            async with http.open(
                "GET", path, timeout=TIMEOUT, query=query, is_stream=True, is_bulk_read=True
            ) as response:
                opened_at = time.monotonic()
                async for item in read(response):
                    if isinstance(item, list):
                        has_records = True
                        query["after"] = item[-1].cursor
                        yield item
                        continue
                    if "cursor" in item:
                        query["after"] = item["cursor"]
                    if item["event"] in ("gap", "recreated"):
                        yield item
                    elif item["event"] in ("end", "problem"):
                        ending = item
                if "until" in query and not ending:
                    return
                raise SluiceError({"code": "shutting_down", "detail": "the stream has ended", **ending})
        except SluiceError as error:
            # A token that has expired during the stream may have a successor.
            if not is_temporary(error) and ending.get("code") != "unauthorized":
                raise
            if has_records or (opened_at and time.monotonic() > opened_at + MIN_LIFETIME):
                log.info("reconnecting after %s", error)
                attempt = 0
            else:
                await pause(error, attempt)
                attempt += 1


async def read(response: httpx2.Response) -> AsyncIterator[Batch]:
    """Yields the records that arrive together as one list, and each event by itself."""
    # The pieces of the current line.
    pieces: list[bytes] = []
    # `aiter_lines` would also split at characters within a JSON string, such as U+2028.
    async for chunk in response.aiter_bytes():
        records: list[Received] = []
        # This finds the ends of long lines many times faster than `split`.
        for piece in io.BytesIO(chunk):
            pieces.append(piece)
            if not piece.endswith(b"\n"):
                break
            line = b"".join(pieces)
            pieces.clear()
            try:
                records.append(parse_record(line))
            except msgspec.ValidationError:
                # An event lacks the members of a record.
                if records:
                    yield records
                    records = []
                yield from_json(line)
        if records:
            yield records

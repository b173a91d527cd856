"""A member of a consumer group."""

import asyncio
import os
import re
import secrets
import socket
import time
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from typing import Any
from urllib.parse import quote

from ._decoding import Received, WithRecords, decode
from ._handlers import warn_of_blocked_loop
from ._http import EXIT_TIMEOUT, Http, at_exit, poll_wait_ms, repeat
from ._log import log
from ._read_ahead import ReadAhead
from ._stop import Stop
from ._types import (
    ConsumeOptions,
    Json,
    Place,
    Record,
    RecordError,
    SluiceError,
    Subscription,
    TopicPattern,
    checked,
    names,
    place_of,
)

# Seconds between two commits during slow work.
COMMIT_INTERVAL = 5.0
# With `until`, how long a poll waits before the node checks whether the group has caught up.
CAUGHT_UP_CHECK_MS = 500
# Without `max_records`, a poll asks for what the handler finishes in `QUICK_WORK` seconds, within these limits.
USUAL_RECORDS = 500
MOST_RECORDS = 2_000
QUICK_WORK = 0.1


class Session:
    """Methods that are not `async` can run on another thread."""

    def __init__(self, http: Http, stop: Stop, topics: Subscription, group: str, options: ConsumeOptions) -> None:
        self._http = http.for_session()
        self._stop = stop
        # With an id, subscribe can be repeated.
        spec: Json = {"consumer_id": default_id(), "value_format": "json", **checked(options, ConsumeOptions)}
        self._lifetime_ms: int = spec.get("session_timeout_ms", 30_000)
        self._poll_timeout = http.poll_timeout(self._lifetime_ms)
        self._fits_polls = "max_records" not in spec
        self._poll: Json = {
            "commit": True,
            "timeout_ms": poll_wait_ms(self._poll_timeout),
            "max_records": spec.pop("max_records", USUAL_RECORDS),
            "max_bytes_total": spec.pop("max_bytes_total", None),
        }
        if (until := spec.pop("until", None)) == "caught_up":
            self._poll |= {"check_caught_up": True, "timeout_ms": CAUGHT_UP_CHECK_MS}
        elif until is not None:
            raise ValueError(f'until must be "caught_up", not {until!r}')
        self._was_caught_up = False
        self._spec: Json = spec | {"group_id": group} | subscription_fields(topics)
        self._path = "/api/consumers/" + quote(spec["consumer_id"], safe="")
        self._cursor: str | None = None
        self._read_ahead = ReadAhead(self._http, self._path, self._poll_timeout)
        # The cursor of the last response that is processed, if reading ahead has left it uncommitted.
        self._uncommitted_cursor: str | None = None
        self._renewal: asyncio.Task[None] | None = None
        self._warning: asyncio.Task[None] | None = None
        self._processed: dict[tuple[str, int], int] = {}
        self._committed: dict[tuple[str, int], int] = {}
        self._committing = asyncio.Lock()
        # The record that the program's loop has, and the one whose handler has failed.
        self._current: Record | None = None
        self._failed_at: Place | None = None
        self._may_exist = False

    async def poll(self) -> list[Received] | None:
        """Returns the next records, or `None` after the stop. The earlier ones count as processed."""
        response = None
        if not self._warning:
            self._warning = asyncio.create_task(warn_of_blocked_loop(self._lifetime_ms))
        async with self._stop.interrupts():
            await self._stop_renewal()
            if not self._stop.is_set:
                response = await self._take_read_ahead()
            while not response and not self._stop.is_set:
                if self._cursor is None:
                    await self._subscribe()
                response = await self._consume()
            if response and not self._stop.is_set and self._should_read_ahead(len(response["records"])):
                await self._read_ahead.begin(self._poll | {"after": self._cursor})
        if not response or self._stop.is_set:
            return None
        seconds = min(self._lifetime_ms / 4_000, EXIT_TIMEOUT)
        self._renewal = repeat(min(seconds, COMMIT_INTERVAL), partial(self._commit_processed, seconds, self._http.once))
        return list(response["records"])

    def one_by_one(self, polled: list[Received]) -> Iterator[Record]:
        began = time.monotonic()
        for received in polled:
            self._current = decode(Record, received, self._spec)
            yield self._current
            self._current = None
            self._processed[received.topic, received.partition] = received.offset + 1
            if self._stop.is_set:
                return
        if polled and self._fits_polls:
            fitting = fitting_count(len(polled), began, QUICK_WORK)
            self._poll["max_records"] = min(max(fitting, USUAL_RECORDS), MOST_RECORDS)

    def blame(self, record: Record) -> RecordError:
        """Notes that the handler has failed for this record, and returns the error that says so."""
        self._failed_at = place_of(record)
        return RecordError(*self._failed_at)

    def as_batch(self, polled: list[Received]) -> Iterator[list[Record]]:
        if polled:
            yield [decode(Record, received, self._spec) for received in polled]
        self._processed = {(received.topic, received.partition): received.offset + 1 for received in polled}

    async def close(self) -> None:
        """Commits the records that are processed, leaves the group, and closes the connection."""
        try:
            await self._leave()
        finally:
            await self._http.close()

    async def _leave(self) -> None:
        self._stop.set()
        if self._warning:
            self._warning.cancel()
        await self._stop_renewal()
        await self._read_ahead.discard()
        if self._may_exist:
            self._may_exist = False
            if self._current and not self._failed_at:
                # A generator cannot see the exception of its loop, or tell it from `break`.
                log.warning("the loop has ended at %s, which comes again", place_of(self._current))
            query: Json = {}
            async with at_exit("commit"):
                if self._uncommitted_cursor or self._processed != self._committed:
                    await self._commit_processed(EXIT_TIMEOUT / 2, self._http.call)
                # Otherwise, an operator who skips the record would drop those before it.
                place = self._failed_at
                if place and self._is_committed(place.topic, place.partition):
                    query = {f"failed_{name}": value for name, value in place._asdict().items()}
            async with at_exit("leave the group"):
                # If no node has responded yet, the program should not wait for one.
                send = self._http.call if self._cursor else self._http.once
                await send("DELETE", self._path, timeout=EXIT_TIMEOUT / 2, query=query)

    def _is_committed(self, topic: str, partition: int) -> bool:
        return self._processed.get((topic, partition)) == self._committed.get((topic, partition))

    async def _subscribe(self) -> None:
        self._may_exist = True
        try:
            self._cursor = (await self._http.call("POST", "/api/consumers/subscribe", self._spec))["cursor"]
        except SluiceError:
            # After `consumer_exists`, the session is that of another program.
            self._may_exist = False
            raise

    async def _consume(self) -> Json | None:
        self._poll["after"] = self._cursor
        response = await self._advance(
            "consume", self._poll, timeout=self._poll_timeout, is_bulk_read=True, shape=WithRecords
        )
        if response:
            log_gaps(response)
            self._read_ahead.note_response(len(response["records"]), has_committed=True)
        # The second poll has committed the cursor of the first, which can have passed filtered records.
        is_caught_up = bool(response and response.get("caught_up"))
        if is_caught_up and self._was_caught_up:
            self._stop.set()
        self._was_caught_up = is_caught_up
        return response

    def _should_read_ahead(self, count: int) -> bool:
        # Polls grow only for a fast handler of single records.
        is_fast = self._fits_polls and self._poll["max_records"] > USUAL_RECORDS
        return is_fast and self._read_ahead.is_useful_after(count)

    async def _take_read_ahead(self) -> Json | None:
        if self._uncommitted_cursor:
            # If the stop interrupts a poll that commits, the last commit must not be older than that one.
            self._move_to(self._cursor, uncommitted=self._cursor)
        response = await self._read_ahead.take()
        if response:
            log_gaps(response)
            self._read_ahead.note_response(len(response["records"]), has_committed=False)
            self._move_to(response["cursor"], uncommitted=self._cursor)
        return response

    async def _advance(self, action: str, body: Json | bytes, **options: Any) -> Json | None:
        """Sends a request whose response has the next cursor. Returns `None` if the session has ended."""
        try:
            response = await self._http.call("POST", f"{self._path}/{action}", body, **options)
        except SluiceError as error:
            if error.code != "consumer_not_found":
                raise
            log.warning("the session has ended: subscribing again")
            response = None
        self._move_to(response["cursor"] if response else None)
        return response

    def _move_to(self, cursor: str | None, *, uncommitted: str | None = None) -> None:
        # These offsets belong to the old cursor. After a seek or a rebalance, they could skip records of the new one.
        self._processed = {}
        self._committed = {}
        self._cursor = cursor
        self._uncommitted_cursor = uncommitted

    async def _commit_processed(self, timeout: float, send_commit: Callable[..., Awaitable[Json]]) -> None:
        """Also renews the session, even if there is nothing to commit."""
        processed = self._processed.copy()
        await self._http.call("GET", f"{self._path}/position", timeout=timeout)
        if self._uncommitted_cursor:
            await self._commit({"cursor": self._uncommitted_cursor}, timeout, send_commit)
            self._uncommitted_cursor = None
        if processed == self._committed:
            return
        up_to: dict[str, dict[str, int]] = {}
        for (topic, partition), offset in processed.items() - self._committed.items():
            up_to.setdefault(topic, {})[str(partition)] = offset
        done = await self._commit({"cursor": self._cursor, "up_to": up_to}, timeout, send_commit)
        for (topic, partition), offset in processed.items():
            if str(partition) in done.get(topic, ()):
                self._committed[topic, partition] = offset

    async def _commit(self, body: Json, timeout: float, send: Callable[..., Awaitable[Json]]) -> Json:
        """Returns the offsets that are committed."""
        async with self._committing:
            try:
                offsets: Json = (await send("POST", f"{self._path}/commit", body, timeout=timeout))["offsets"]
            except SluiceError as error:
                # After a rebalance, the new owners of the partitions read these records again.
                if error.code != "partition_not_assigned":
                    raise
                return {}
        return offsets

    async def _stop_renewal(self) -> None:
        # A commit that is interrupted could arrive after the next one, and undo it.
        async with self._committing:
            if self._renewal:
                self._renewal.cancel()


def log_gaps(response: Json) -> None:
    for gap in response.get("gaps", []):
        log.warning("Kafka has deleted records that the group had not read: %s", gap)


def fitting_count(handled: int, began: float, seconds: float) -> int:
    """Returns how many records fit into `seconds`, if `handled` have taken the time since `began`."""
    return int(handled * seconds / max(time.monotonic() - began, 1e-6))


def subscription_fields(topics: Subscription) -> Json:
    if isinstance(topics, TopicPattern):
        return {"topic_pattern": topics.pattern}
    if isinstance(topics, re.Pattern):
        # Its flags and its syntax are Python's, which the node does not have.
        raise TypeError('to subscribe by pattern, pass TopicPattern("orders-.*") instead of a compiled expression')
    return {"topics": names(topics)}


def default_id() -> str:
    """Has at most 64 characters. The names of pods differ at their end."""
    host = re.sub(r"[^A-Za-z0-9_-]", "-", socket.gethostname().partition(".")[0])[-44:]
    return f"{host}-{os.getpid()}-{secrets.token_hex(4)}"

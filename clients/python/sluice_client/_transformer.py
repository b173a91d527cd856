"""A session that commits only in transactions, together with its output."""

import contextlib
import math
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

from ._decoding import Received, decode
from ._encoding import encode, listed, record_to_json, to_json
from ._handlers import reason_of, verdict_of
from ._http import EXIT_TIMEOUT, Http
from ._log import log
from ._session import Session, fitting_count
from ._stop import Stop
from ._stream import follow
from ._types import (
    ConsumeOptions,
    Json,
    Output,
    Place,
    Record,
    RecordError,
    Reject,
    SluiceError,
    Subscription,
    WriteFormats,
    checked,
    place_of,
)

# Seconds of work for one transaction. A transaction commits a whole poll, so slow work needs small polls.
TRANSACTION_WORK = 2.0
# Seconds for which a transformer that must stop still tries to complete its poll.
TRANSACTION_GRACE = 5.0
# Seconds for which it tries to commit the records before one that has failed. They may have moved to another member.
FAILURE_GRACE = 30.0
# The errors for which one output record is to blame, and not its topic.
RECORD_CODES = ("invalid_record", "record_too_large", "schema_mismatch")


@dataclass
class Result:
    """What has become of one input record."""

    place: Place
    output: list[bytes] = field(default_factory=list)
    error: Exception | None = None
    is_dead_letter: bool = False


class Transformer(Session):
    """To commit only the records before one that has failed, it repeats their poll with a lower `max_records`."""

    def __init__(
        self,
        http: Http,
        stop: Stop,
        topics: Subscription,
        group: str,
        options: ConsumeOptions,
        output: WriteFormats | None,
        dead_letter_topic: str | None,
    ) -> None:
        super().__init__(http, stop, topics, group, options)
        self._max_records = self._poll["max_records"]
        self._poll |= {"commit": False, "max_records": 1}
        self._formats = {"key_format": "string", **checked(output or {}, WriteFormats)}
        self._dead_letter_topic = dead_letter_topic
        # Of the current poll. `None` if the stop has interrupted it.
        self._results: list[Result] | None = None
        self._failure: Result | None = None
        self._before_failure: set[Place] = set()
        self._give_up_at = math.inf

    async def poll(self) -> list[Received] | None:
        """Raises `RecordError` for a record that has failed, when those before it are committed."""
        has_work = not self._failure or (self._before_failure and time.monotonic() < self._give_up_at)
        if has_work and (records := await super().poll()) is not None:
            return records
        if not self._failure:
            return None
        place = self._failure.place
        if not any(place.has_partition_of(other) for other in self._before_failure):
            self._failed_at = place
        raise RecordError(*place) from self._failure.error

    def inputs(self, records: list[Received]) -> Iterator[Record]:
        """Yields records for `handling`, and fits the next poll to the speed of the work."""
        began = time.monotonic()
        results: list[Result] = []
        self._results = results
        for received in records:
            record = decode(Record, received, self._spec)
            if self._stop.since and time.monotonic() > self._stop.since + TRANSACTION_GRACE:
                self._results = None
                return
            if self._failure and self._failure.place == place_of(record):
                results.append(self._failure)
                return
            results.append(Result(place_of(record)))
            yield record
            if results[-1].error and not self._can_become_dead_letter(results[-1]):
                return
        if records:
            fitting = fitting_count(len(records), began, TRANSACTION_WORK)
            self._poll["max_records"] = min(max(fitting, 1), self._max_records)

    @contextlib.contextmanager
    def handling(self, record: Record) -> Iterator[Callable[[Output], None]]:
        """Yields a function that takes the output for `record`, the last input, and catches the handler's exception."""
        assert self._results
        result = self._results[-1]

        def set_output(output: Output) -> None:
            result.output = [record_to_json(encode(new, record), record) for new in listed(output)]

        try:
            yield set_output
        except Exception as error:  # noqa: BLE001 (`poll` raises it, or it becomes a dead letter)
            result.error = error

    async def write_and_commit(self) -> None:
        if self._results is not None:
            async with self._stop.interrupts(not_before=EXIT_TIMEOUT):
                while not await self._try_to_commit(self._results):
                    pass

    async def _try_to_commit(self, results: list[Result]) -> bool:
        """Returns `False` if the node has refused the output for a record, which then has an `error`."""
        for index, result in enumerate(results):
            if result.error and not self._can_become_dead_letter(result):
                self._go_back(result, results[:index])
                return True
            if result.error:
                result.output = [await self._dead_letter(result.place, result.error)]
                result.error = None
                result.is_dead_letter = True
        records = b",".join(new for result in results for new in result.output)
        body = b'{"cursor":%b,"records":[%b]}' % (to_json(self._cursor), records)
        try:
            # Whatever the outcome is, the cursor of the response continues at the right place.
            response = await self._advance("transaction", body, query=self._formats)
        except SluiceError as error:
            if error.code not in RECORD_CODES or "record" not in error.problem:
                raise
            result_of_each_output = [result for result in results for _ in result.output]
            result_of_each_output[error.problem["record"]].error = error
            return False
        if self._failure:
            if response and response["outcome"] != "superseded":
                self._before_failure -= {result.place for result in results}
            self._poll["max_records"] = len(self._before_failure)
        return True

    def _can_become_dead_letter(self, result: Result) -> bool:
        # A pattern can match the dead letter topic. Its records would then be copied to it without end.
        is_dead_letter = result.is_dead_letter or result.place.topic == self._dead_letter_topic
        return bool(self._dead_letter_topic) and not is_dead_letter

    def _go_back(self, failure: Result, before: list[Result]) -> None:
        self._failure = failure
        self._before_failure = {result.place for result in before}
        self._give_up_at = min(self._give_up_at, time.monotonic() + FAILURE_GRACE)
        self._cursor = self._poll["after"]
        self._poll["max_records"] = len(before)

    async def _dead_letter(self, place: Place, error: Exception) -> bytes:
        log.error("%s becomes a dead letter", place, exc_info=error)
        original = await self._read_bytes(place)
        added = {
            "group": self._spec["group_id"],
            "reason": "rejected" if isinstance(verdict_of(error), Reject) else "failed",
            "detail": reason_of(error),
            **place._asdict(),
            **({"timestamp": original.timestamp} if original else {"omitted": "record"}),
        }
        headers = {f"sluice-{name}": str(value) for name, value in added.items() if value is not None}
        letter: Json = {"topic": self._dead_letter_topic, "key": None, "value": None, "headers": headers}
        if original:
            letter |= {"key": original.key, "value": original.value, "headers": original.headers | headers}
        if letter["key"] is None and letter["value"] is None:
            letter["value"] = b""  # The API refuses a record that has neither.
        return to_json(encode(letter, original))

    async def _read_bytes(self, place: Place) -> Record | None:
        """Decoding has lost the exact bytes. Returns `None` if Kafka has deleted the record since."""
        topic, partition, offset = place
        query: Json = {"partitions": partition, "offsets": f"{partition}:{offset}", "until": "end"}
        query |= {"key_format": "binary", "value_format": "binary"}
        try:
            async with contextlib.aclosing(follow(self._http, topic, query)) as batches:
                first = await anext(batches, None)
        except SluiceError as error:
            if error.code != "offset_out_of_range":
                raise
            return None
        return decode(Record, first[0], query) if isinstance(first, list) and first[0].offset == offset else None

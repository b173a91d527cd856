"""A worker of a queue. It receives only messages whose work can begin at once.

Receiving and each kind of request with receipts have at most one request open, so none waits behind another.
"""

import asyncio
import contextlib
import math
import os
import socket
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from urllib.parse import quote

from ._decoding import Received, WithRecords, decode
from ._handlers import HandlerTypeError, reason_of, verdict_of, warn_of_blocked_loop
from ._http import EXIT_TIMEOUT, Http, at_exit, is_temporary, pause, poll_wait_ms
from ._log import log
from ._receipts import Action, ReceiptSender
from ._stop import Stop
from ._types import (
    Abort,
    ClientClosedError,
    Json,
    Message,
    Reject,
    RetryLater,
    SluiceError,
    WorkOptions,
    checked,
    names,
    place_of,
)

# Seconds. A younger request probably gets messages, and would lose them if it were interrupted.
RECEIVE_GRACE = 1.0
# Seconds for which the worker waits for an aborted handler, before it goes on without it.
ABORT_GRACE = 1.0
# Seconds for each job of a full response, during which those that end share the next receive.
QUICK_JOB = 0.000_1
# Seconds between two checks of the time limits.
CHECK_INTERVAL = 0.1
# Each handler that the worker has given up on keeps a thread or a task, until it returns.
MAX_ABANDONED = 1_000
# With `until`, how long a poll waits before the worker checks whether the queue is empty.
EMPTY_CHECK_MS = 300

ACK = Action("ack")
RELEASE_AT_STOP = Action("release", reason="the worker has stopped", delay_ms=0)

# A running handler. Its result is the exception that the handler has raised.
Handling = asyncio.Future[BaseException | None]


@dataclass(eq=False)
class Job:
    """A message that the worker holds. Times are those of `time.monotonic`."""

    message: Message
    receipt: str
    received_at: float
    renewed_at: float
    handling: Handling | None = None
    # What becomes of the message after its handler is aborted. `None` if it is no longer the worker's.
    action_after_abort: Action | None = None
    grace: asyncio.TimerHandle | None = None

    @property
    def abort(self) -> Abort:
        return self.message._abort

    def __str__(self) -> str:
        return str(place_of(self.message))


class Worker:
    def __init__(self, http: Http, stop: Stop, queue: str, options: WorkOptions) -> None:
        self._http = http
        self._stop = stop
        self._path = "/api/queues/" + quote(queue, safe="")
        request: Json = {"value_format": "json", "visibility_ms": 30_000, "worker": default_name()}
        request |= checked(options, WorkOptions)
        self._concurrency: int = request.pop("concurrency", 1)
        self._job_timeout: float = request.pop("job_timeout_ms", 1_800_000) / 1_000
        self._stop_timeout: float = request.pop("stop_timeout_ms", 20_000) / 1_000
        self._budget_ends_at: float = time.monotonic() + request.pop("budget_ms", math.inf) / 1_000
        until = request.pop("until", None)
        if until not in (None, "empty"):
            raise ValueError(f'until must be "empty", not {until!r}')
        self._ends_when_empty = until == "empty"
        self._visibility: float = request["visibility_ms"] / 1_000
        self._topics = names(request.pop("topics")) if "topics" in request else None
        # The topics are named only until the queue exists, because an operator may change them.
        self._names_topics = self._topics is not None
        self._request = request
        sender = partial(ReceiptSender, http, self._path, on_refusal=self._on_refusal)
        self._renewals = sender(http.poll_timeout(request["visibility_ms"]), self._on_renewed)
        self._endings = {name: sender(EXIT_TIMEOUT / 2, self._on_ended) for name in ("ack", "release", "reject")}
        # By receipt. A message is held and renewed until its end is confirmed.
        self._held: dict[str, Job] = {}
        self._running: set[Job] = set()
        self._abandoned: set[Job] = set()
        # The jobs that the next receive acknowledges, which saves a request and a write to the delivery log.
        self._done: list[Job] = []
        self._awaits_quick_jobs = False
        self._has_changed = asyncio.Event()
        self._tasks: list[asyncio.Task[None]] = []
        self._is_closed = False
        # The first error that has ended the worker.
        self.failure: BaseException | None = None

    async def run(self, start: Callable[[Message], Handling]) -> None:
        """Returns after the stop or a `failure`, when the running jobs have ended."""
        receiving = asyncio.create_task(self._receive_until_stop(start))
        watching = asyncio.create_task(self._watch())
        warning = asyncio.create_task(warn_of_blocked_loop(self._request["visibility_ms"]))
        self._tasks = [receiving, watching, warning, asyncio.create_task(self._stop_after_budget())]
        await asyncio.wait([receiving])
        await self._until(lambda: not self._running)

    async def close(self) -> None:
        """Aborts the running jobs, releases their messages, and sends the remaining receipts."""
        self._stop.set()
        for task in self._tasks:
            task.cancel()
        self._acknowledge_separately()
        for job in self._running:
            if not job.grace:
                self._interrupt(job, RELEASE_AT_STOP)
        await self._until(lambda: not self._running)
        async with at_exit("finish all messages"):
            for sender in self._endings.values():
                await sender.flush()
        self._is_closed = True
        for job in self._held.values():
            log.warning("%s is not finished, and may come again", job)
        await asyncio.gather(*self._tasks, return_exceptions=True)
        for sender in (self._renewals, *self._endings.values()):
            await sender.close()

    async def _stop_after_budget(self) -> None:
        if self._budget_ends_at < math.inf:
            await asyncio.sleep(self._budget_ends_at - time.monotonic())
            self._stop.set()

    def _fail(self, error: BaseException) -> None:
        self.failure = self.failure or error
        self._stop.set()

    async def _until(self, condition: Callable[[], object]) -> None:
        while not condition():
            self._has_changed.clear()
            await self._has_changed.wait()

    def _room(self) -> int:
        """How many messages the worker can take. Acknowledgements that lag behind lower this."""
        return max(min(self._concurrency - len(self._running), 2 * self._concurrency - len(self._held)), 0)

    async def _receive_until_stop(self, start: Callable[[Message], Handling]) -> None:
        try:
            while True:
                async with self._stop.interrupts():
                    await self._until(self._room)
                if self._stop.is_set:
                    return
                count = self._room()
                messages = await (self._acknowledge_and_receive(count) if self._done else self._receive(count))
                for received in messages:
                    self._begin(received, start)
                if len(messages) == count > 1:
                    await self._await_quick_jobs(count)
                if self._ends_when_empty and not self._held and not self._running and await self._is_queue_empty():
                    return
        except Exception as error:  # noqa: BLE001 (`work` raises it)
            self._fail(error)

    async def _await_quick_jobs(self, count: int) -> None:
        """A request costs as much as dozens of quick jobs, so the first one that ends should not cause two."""
        self._awaits_quick_jobs = True
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(self._until(lambda: not self._running), count * QUICK_JOB)
        self._awaits_quick_jobs = False
        if self._stop.is_set or not self._room():
            self._acknowledge_separately()

    def _acknowledge_separately(self) -> None:
        self._awaits_quick_jobs = False
        while self._done:
            self._end(self._done.pop(), ACK)

    async def _acknowledge_and_receive(self, count: int) -> list[Received]:
        """Makes one attempt, which does not wait for messages. What it does not confirm goes into an `ack` request."""
        receipts = [job.receipt for job in self._done]
        body = {**self._request, "ack": receipts, "max_records": count, "timeout_ms": 0}
        timeout = self._http.poll_timeout(self._request["visibility_ms"])
        try:
            response = await self._http.once("POST", f"{self._path}/receive", body, timeout=timeout, shape=WithRecords)
        except SluiceError as error:
            # Even an overloaded node accepts an `ack` request, and the next receive deals with a lasting error.
            self._acknowledge_separately()
            if is_temporary(error):
                async with self._stop.interrupts():
                    await pause(error, 0)
            return []
        for receipt, result in zip(receipts, response["ack_results"], strict=True):
            if result != "not_confirmed":
                self._on_ended(receipt, result)
        self._done = [job for job in self._done if job.receipt in self._held]
        self._acknowledge_separately()
        return list(response["messages"])

    async def _is_queue_empty(self) -> bool:
        """An empty poll does not prove that: it also follows a change of owner, for example."""
        async with self._stop.interrupts():
            queue = await self._http.call("GET", self._path)
            return all(queue[count] == 0 for count in ("depth", "retrying", "unwritten_dead_letters"))
        return False

    async def _receive(self, count: int) -> list[Received]:
        timeout = self._http.poll_timeout(self._request["visibility_ms"])
        wait_ms = EMPTY_CHECK_MS if self._ends_when_empty else poll_wait_ms(timeout)
        # The end of a job frees the next message of its key, which an interrupted request could lose.
        is_expecting = self._held and self._request.get("order") == "key"
        grace = timeout if is_expecting else RECEIVE_GRACE
        # The last poll ends with the budget, so that it need not be interrupted.
        if (time_left := max(self._budget_ends_at - time.monotonic(), 0)) < wait_ms / 1_000:
            wait_ms = math.ceil(time_left * 1_000)
            grace = time_left + RECEIVE_GRACE
        body = {**self._request, "max_records": count, "timeout_ms": wait_ms}
        if self._names_topics:
            body["topics"] = self._topics
        try:
            async with self._stop.interrupts(not_before=grace):
                response = await self._http.call(
                    "POST", f"{self._path}/receive", body, timeout=timeout, shape=WithRecords
                )
                self._names_topics = False
                return list(response["messages"])
        except SluiceError as error:
            if error.code != "queue_not_found" or self._names_topics or self._topics is None:
                raise
            self._names_topics = True
        return []

    def _begin(self, received: Received, start: Callable[[Message], Handling]) -> None:
        now = time.monotonic()
        delivery = {"delivery_count": received.delivery_count, "replay": received.replay, "_abort": Abort()}
        message = decode(Message, received, self._request, **delivery)
        job = Job(message, received.receipt, received_at=now, renewed_at=now)
        self._held[job.receipt] = job
        if self._stop.is_set:
            self._end(job, RELEASE_AT_STOP)
        elif message.value_error:
            log.error("%s becomes a dead letter: %s", job, message.value_error)
            self._end(job, Action("reject", reason_of(Reject(message.value_error))))
        else:
            job.handling = start(message)
            job.handling.add_done_callback(partial(self._on_handled, job))
            self._running.add(job)

    def _on_handled(self, job: Job, handling: Handling) -> None:
        if job in self._abandoned:
            self._abandoned.remove(job)
            is_done = not job.abort.is_seen and not handling.cancelled() and handling.result() is None
            if is_done and not self._is_closed:
                # The node accepts this unless another worker has the message by now.
                self._end(job, ACK)
        elif job.abort.is_seen:
            # Even a handler that returns may have left its work half done.
            self._end(job, job.action_after_abort)
        elif handling.cancelled() and all(task.cancelling() for task in self._tasks if not task.done()):
            # `asyncio.run` cancels all tasks at its end.
            self._end(job, RELEASE_AT_STOP)
        else:
            error = asyncio.CancelledError() if handling.cancelled() else handling.result()
            self._end(job, self._action_for(job, error))

    def _action_for(self, job: Job, error: BaseException | None) -> Action:
        if error is None:
            return ACK
        if isinstance(error, ClientClosedError) and self._stop.is_set:
            return RELEASE_AT_STOP
        verdict = verdict_of(error)
        if isinstance(verdict, Reject):
            return Action("reject", reason_of(verdict))
        if isinstance(verdict, RetryLater):
            return Action("release", delay_ms=verdict.delay_ms)
        if isinstance(error, SystemExit | KeyboardInterrupt | HandlerTypeError):
            self._fail(error)
        else:
            log.error("the handler has failed for %s", job, exc_info=error)
        # The abort can be the cause, for example if it is part of closing the client.
        return job.action_after_abort or Action("release", reason_of(error))

    def _end(self, job: Job, action: Action | None) -> None:
        if job.grace:
            job.grace.cancel()
        self._running.discard(job)
        self._has_changed.set()
        if action is ACK and self._awaits_quick_jobs:
            self._done.append(job)
        elif action:
            self._endings[action.name].add(job.receipt, action)

    def _on_ended(self, receipt: str, result: str) -> None:
        job = self._held.get(receipt)
        self._forget(receipt)
        if job and result == "expired":
            log.warning("%s was no longer this worker's when its job ended, and may come again", job)

    def _on_renewed(self, receipt: str, result: str) -> None:
        if job := self._held.get(receipt):
            if result == "confirmed":
                job.renewed_at = time.monotonic()
            elif job in self._running:
                self._lose(job, f"the result of its renewal is {result}")

    def _on_refusal(self, receipts: list[str], error: Exception) -> None:
        self._fail(error)
        for receipt in receipts:
            if self._held.get(receipt) not in self._running:
                self._forget(receipt)

    def _forget(self, receipt: str) -> None:
        self._held.pop(receipt, None)
        self._renewals.discard(receipt)
        self._has_changed.set()

    async def _watch(self) -> None:
        """Renews all messages together, and enforces the time limits."""
        renewal = Action("extend", visibility_ms=self._request["visibility_ms"])
        renewed_at = time.monotonic()
        while True:
            await asyncio.sleep(CHECK_INTERVAL)
            now = time.monotonic()
            if now >= renewed_at + self._visibility / 4:
                renewed_at = now
                for receipt in self._held:
                    self._renewals.add(receipt, renewal)
            for job in self._running:
                self._check_time_limits(job, now)

    def _check_time_limits(self, job: Job, now: float) -> None:
        if job.grace:
            return
        if job.receipt in self._held and now > job.renewed_at + self._visibility:
            self._lose(job, "no renewal was confirmed within visibility_ms")
        elif now > job.received_at + self._job_timeout:
            reason = f"the job has not ended within job_timeout_ms ({self._job_timeout:g} s)"
            log.error("aborting %s: %s", job, reason)
            self._interrupt(job, Action("release", reason))
        elif self._stop.since and now > self._stop.since + self._stop_timeout:
            log.error("aborting %s: the job has not ended within stop_timeout_ms (%g s)", job, self._stop_timeout)
            self._interrupt(job, RELEASE_AT_STOP)

    def _lose(self, job: Job, why: str) -> None:
        """The handler keeps its place among `concurrency` until it returns or reaches a time limit."""
        log.warning("aborting %s, which is no longer this worker's: %s", job, why)
        self._forget(job.receipt)
        self._abort(job, None)

    def _interrupt(self, job: Job, action: Action) -> None:
        self._abort(job, action)
        job.grace = asyncio.get_running_loop().call_later(ABORT_GRACE, self._abandon, job)

    def _abort(self, job: Job, action: Action | None) -> None:
        """Tells the handler to end. One that has just ended, or never notices, keeps its own result."""
        assert job.handling
        has_ended = job.handling.done() and not job.handling.cancelled()
        if job.abort.is_requested or has_ended:
            return
        job.action_after_abort = action
        job.abort.is_requested = True
        if isinstance(job.handling, asyncio.Task):
            job.abort.is_seen = True
            job.handling.cancel()

    def _abandon(self, job: Job) -> None:
        log.error("the handler of %s still runs although it is aborted", job)
        self._abandoned.add(job)
        self._end(job, job.action_after_abort)
        if len(self._abandoned) > MAX_ABANDONED:
            self._fail(RuntimeError(f"more than {MAX_ABANDONED} aborted handlers have not returned"))


def default_name() -> str:
    """Has at most 100 characters. The names of pods differ at their end."""
    return f"{socket.gethostname()}:{os.getpid()}"[-100:]

"""Sends the receipts of a worker's messages in shared requests."""

import asyncio
import itertools
from collections.abc import Callable
from dataclasses import dataclass
from typing import Literal

from ._http import Http, is_temporary, pause, retry_timeout
from ._types import SluiceError

MAX_RECEIPTS = 1_000


@dataclass(frozen=True)
class Action:
    """What a request does with messages. Only messages with equal actions can share a request."""

    name: Literal["ack", "release", "reject", "extend"]
    reason: str | None = None
    delay_ms: int | None = None
    visibility_ms: int | None = None


class ReceiptSender:
    """Sends one request at a time, until each receipt has a final result. Receipts that wait share the next one."""

    def __init__(
        self,
        http: Http,
        queue_path: str,
        timeout: float,
        on_result: Callable[[str, str], None],
        on_refusal: Callable[[list[str], Exception], None],
    ) -> None:
        self._http = http
        self._queue_path = queue_path
        self._timeout = timeout
        self._on_result = on_result
        self._on_refusal = on_refusal
        # By receipt, including those of the current request.
        self._waiting: dict[str, Action] = {}
        self._sending: asyncio.Task[None] | None = None

    def add(self, receipt: str, action: Action) -> None:
        self._waiting[receipt] = action
        self._start()

    def discard(self, receipt: str) -> None:
        self._waiting.pop(receipt, None)

    async def flush(self) -> None:
        while self._waiting:
            await asyncio.wait([self._start()])

    async def close(self) -> None:
        self._waiting.clear()
        if self._sending:
            self._sending.cancel()
            await asyncio.wait([self._sending])

    def _start(self) -> asyncio.Task[None]:
        if not self._sending or self._sending.done():
            self._sending = asyncio.create_task(self._send_waiting())
        return self._sending

    async def _send_waiting(self) -> None:
        attempt = 0
        timeout = self._timeout
        while self._waiting:
            action = next(iter(self._waiting.values()))
            alike = (receipt for receipt, other in self._waiting.items() if other is action or other == action)
            receipts = list(itertools.islice(alike, MAX_RECEIPTS))
            try:
                await self._send(action, receipts, timeout)
            except Exception as error:  # noqa: BLE001 (the worker raises it)
                if isinstance(error, SluiceError) and is_temporary(error):
                    timeout = retry_timeout(self._timeout, error, attempt)
                    await pause(error, attempt)
                    attempt += 1
                    continue
                for receipt in receipts:
                    self.discard(receipt)
                self._on_refusal(receipts, error)
            attempt = 0
            timeout = self._timeout

    async def _send(self, action: Action, receipts: list[str], timeout: float) -> None:
        body = {name: value for name, value in vars(action).items() if name != "name" and value is not None}
        body["receipts"] = receipts
        response = await self._http.once("POST", f"{self._queue_path}/{action.name}", body, timeout=timeout)
        for receipt, result in zip(receipts, response["results"], strict=True):
            if result != "not_confirmed":
                self.discard(receipt)
                self._on_result(receipt, result)
            elif receipt in self._waiting:
                # It moves to the end, so that it cannot hold up other actions.
                self._waiting[receipt] = self._waiting.pop(receipt)
        if "not_confirmed" in response["results"]:
            raise SluiceError({"code": "outcome_unknown", "detail": f"the {action.name} is not confirmed"})

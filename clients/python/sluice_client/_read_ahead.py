"""Gets the next records of a backlog while a fast handler works on the current ones.

A poll with `commit` commits the cursor after which it reads, so a poll that reads ahead cannot commit. After a few of
them, the session waits for its handler, and sends an ordinary poll. So it needs no separate commits, and no
second connection.
"""

import asyncio
import contextlib
import time

from ._decoding import WithRecords
from ._http import Http, is_temporary, pause
from ._types import Json, SluiceError

# A smaller response suggests that there is no backlog.
MIN_RECORDS = 500
# These limit what comes again after a rebalance or a crash.
MAX_UNCOMMITTED_RECORDS = 16_000
MAX_UNCOMMITTED_SECONDS = 0.5
# Seconds. If the handler takes longer, the partitions of the next response may have gone to another member.
MAX_AGE = 1.0
# Seconds for which the handler waits until the poll is sent.
SENDING_TIME = 0.02


class ReadAhead:
    def __init__(self, http: Http, session_path: str, timeout: float) -> None:
        self._http = http
        self._path = f"{session_path}/consume"
        self._timeout = timeout
        self._polling: asyncio.Task[Json | None] | None = None
        self._began_at = 0.0
        self._committed_at = 0.0
        self._committed_count = 0
        self._uncommitted_count = 0

    def note_response(self, count: int, *, has_committed: bool) -> None:
        """`has_committed` says whether its poll has committed the earlier responses."""
        if has_committed:
            self._committed_at = time.monotonic()
            self._committed_count += self._uncommitted_count
            self._uncommitted_count = 0
        self._uncommitted_count += count

    def is_useful_after(self, count: int) -> bool:
        # A program that crashes at a record must get near it in a few runs, so the commits begin close together.
        limit = min(self._committed_count, MAX_UNCOMMITTED_RECORDS)
        is_commit_due = time.monotonic() > self._committed_at + MAX_UNCOMMITTED_SECONDS
        return count >= MIN_RECORDS and self._uncommitted_count < limit and not is_commit_due

    async def begin(self, poll: Json) -> None:
        """Returns when the poll is sent, because the handler may not let the event loop run."""
        is_sent = asyncio.Event()
        self._began_at = time.monotonic()
        # Waiting for records would delay the next commit.
        body = poll | {"commit": False, "timeout_ms": 0, "check_caught_up": False}
        self._polling = asyncio.create_task(self._poll(body, is_sent))
        # A program's own transport may never report it.
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(is_sent.wait(), SENDING_TIME)

    async def take(self) -> Json | None:
        """Returns the response, or `None` if an ordinary poll must follow."""
        try:
            polling = self._polling
            if not polling or time.monotonic() > self._began_at + MAX_AGE:
                return None
            await asyncio.wait([polling])
            return None if polling.cancelled() else polling.result()
        finally:
            await self.discard()

    async def discard(self) -> None:
        """The cursor of the next poll makes the node send these records again."""
        if polling := self._polling:
            self._polling = None
            polling.cancel()
            await asyncio.gather(polling, return_exceptions=True)

    async def _poll(self, body: Json, is_sent: asyncio.Event) -> Json | None:
        try:
            return await self._http.once(
                "POST", self._path, body, timeout=self._timeout, is_bulk_read=True, shape=WithRecords, is_sent=is_sent
            )
        except SluiceError as error:
            # The ordinary poll deals with a lasting error.
            if is_temporary(error):
                await pause(error, 0)
            return None
        finally:
            is_sent.set()

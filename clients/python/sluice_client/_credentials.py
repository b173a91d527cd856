"""The credential of a client, which can change while the program runs."""

import asyncio
import base64
import contextlib
import inspect
import os
import time
from collections.abc import Awaitable, Callable

from ._runtime import Threads
from ._types import SluiceError

Secret = str | Callable[[], str | Awaitable[str]] | None

# Seconds for which a client waits for the successor of a refused credential. Kubernetes can take two minutes to
# update the file of a secret.
RENEWAL_WAIT = 300.0


class AwaitedRenewal(SluiceError):
    """A 401 that is temporary, because the program's function may soon return another credential."""


class Credentials:
    def __init__(self, user: str | None, password: Secret, token: Secret) -> None:
        if user is not None or password is not None:
            if token is not None:
                raise TypeError("give either user and password, or token")
            if not user or not password:
                raise TypeError("user and password are both required, and must not be empty")
            if ":" in user:
                raise ValueError("user must have no colon, because HTTP Basic cannot carry it")
        elif token is None:
            token = os.environ.get("SLUICE_API_KEY")
        self._user = user
        self._secret = password or token
        self._was_accepted = False
        self._refused_since: float | None = None

    async def authorization(self, timeout: float) -> str | None:
        """Returns the current value of the header."""
        secret = await self._ask(self._secret, timeout) if callable(self._secret) else self._secret
        if not self._user:
            return f"Bearer {secret}" if secret else None
        if not isinstance(secret, str):
            raise TypeError(f"the password must be text, not {type(secret).__name__}")
        return "Basic " + base64.b64encode(f"{self._user}:{secret}".encode()).decode()

    def note_accepted(self) -> None:
        self._was_accepted = True
        self._refused_since = None

    def note_refused(self, error: SluiceError) -> SluiceError:
        """Returns the error for a 401. It is final at once if no credential has ever worked: that is a mistake."""
        if not callable(self._secret) or not self._was_accepted:
            return error
        self._refused_since = self._refused_since or time.monotonic()
        is_over = time.monotonic() >= self._refused_since + RENEWAL_WAIT
        return error if is_over else AwaitedRenewal(error.problem)

    async def _ask(self, function: Callable[[], str | Awaitable[str]], timeout: float) -> str:
        """A function that raises or hangs is a temporary error, because it usually asks another server."""
        try:
            # Not the default executor, where the function could wait behind the program's slow jobs.
            with contextlib.closing(Threads()) as threads:
                async with asyncio.timeout(timeout):
                    secret = await threads.run(function)
                    return await secret if inspect.isawaitable(secret) else secret
        except Exception as cause:
            detail = f"the {'password' if self._user else 'token'} function has failed: {cause!r}"
            raise SluiceError({"code": "unreachable", "detail": detail}) from cause

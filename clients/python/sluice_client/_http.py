"""Sends requests, changes to the next node after a failure, and repeats what is safe to repeat.

A machine that goes silent closes no connection, and TCP keepalive cannot see past a load balancer. So each
request tells the node when to respond at the latest, and a connection counts as broken soon after that.
"""

import asyncio
import contextlib
import copy
import inspect
import math
import random
import re
import ssl
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Any, Self

import httpx2
import msgspec

from ._credentials import AwaitedRenewal, Credentials
from ._encoding import to_json
from ._log import log
from ._runtime import PerLoop
from ._types import Json, SluiceError, check_range

# Seconds. A poll needs time for its commit, however short its session is.
MIN_POLL_TIMEOUT = 3.0
# The least time that a node gets for a request.
MIN_NODE_TIME = 0.1
# How long the last requests of a consumer or worker may delay the end of the program.
EXIT_TIMEOUT = 10.0
# It needs no credential.
LIVENESS_PATH = "/livez"
LOOPBACK = re.compile(r"https?://(localhost|127\.[\d.]+|\[::1\])([:/]|$)")
# Errors of connections and of single records have no status. A poll is `superseded` if an earlier attempt
# arrives after it.
TEMPORARY_CODES = (
    "unreachable",
    "outcome_unknown",
    "kafka_timeout",
    "kafka_unavailable",
    "overloaded",
    "shutting_down",
    "superseded",
)


def is_temporary(error: SluiceError) -> bool:
    if isinstance(error, AwaitedRenewal):
        return True
    return error.status in (408, 429, 500, 502, 503, 504) or error.code in TEMPORARY_CODES


def poll_wait_ms(timeout: float) -> int:
    return int(timeout * 1_000 * 2 / 3)


def retry_timeout(timeout: float, error: SluiceError, attempt: int) -> float:
    """A load balancer may still pick the silent node, so the first retries give up early."""
    return min(timeout, 2 + attempt) if error.status is None else timeout


def announce_retry(error: SluiceError, attempt: int) -> float:
    """Logs the backoff before the next attempt, and returns it in seconds."""
    seconds = max(error.retry_after, min(0.1 * 2 ** min(attempt, 6), 5)) * random.uniform(1, 1.5)
    log.warning("trying again in %.1f s after %s", seconds, error)
    return float(seconds)


async def pause(error: SluiceError, attempt: int) -> None:
    await asyncio.sleep(announce_retry(error, attempt))


def repeat(seconds: float, request: Callable[[], Awaitable[object]]) -> asyncio.Task[None]:
    """Sends a request at this interval until the task is cancelled."""

    async def run() -> None:
        while True:
            await asyncio.sleep(seconds)
            try:
                await request()
            except Exception as error:  # noqa: BLE001 (the next poll reports a lasting error)
                log.warning("cannot renew a session: %s", error)

    return asyncio.create_task(run())


@contextlib.asynccontextmanager
async def at_exit(action: str) -> AsyncIterator[None]:
    """Limits a last request. If it fails, records come again, so this must not hide the cause of the exit."""
    try:
        async with asyncio.timeout(EXIT_TIMEOUT):
            yield
    except (SluiceError, TimeoutError) as error:
        if getattr(error, "code", None) != "consumer_not_found":
            log.warning("cannot %s: %s", action, str(error) or "the time is over")


class Connections:
    """The connection pools of one event loop."""

    def __init__(self, options: Json) -> None:
        self._options = options
        # The program's own transport has one pool, and closing that would end all requests.
        self._has_own_transport = bool(options.get("transport") or options.get("mounts"))
        # By session. All other requests share the pool of `None`.
        self._for_requests: dict[object, httpx2.AsyncClient] = {}
        self._for_streams: httpx2.AsyncClient | None = None
        self._tls: ssl.SSLContext | None = None

    def for_requests(self, session: object) -> httpx2.AsyncClient:
        key = None if self._has_own_transport else session
        if key not in self._for_requests:
            # Waiting polls must not take the connections that renewals need.
            self._for_requests[key] = self._new_pool({"limits": httpx2.Limits(max_connections=None), **self._options})
        return self._for_requests[key]

    @property
    def for_streams(self) -> httpx2.AsyncClient:
        """Reuses no connection, because a load balancer would keep it on the node that has just ended a stream."""
        if not self._for_streams:
            options: Json = {
                **self._options,
                "limits": httpx2.Limits(max_connections=None, max_keepalive_connections=0),
            }
            self._for_streams = self._new_pool(options)
        return self._for_streams

    async def close_session(self, session: object) -> None:
        if pool := self._for_requests.pop(session, None):
            await pool.aclose()

    async def close(self) -> None:
        for pool in (*self._for_requests.values(), self._for_streams):
            if pool:
                await pool.aclose()

    def _new_pool(self, options: Json) -> httpx2.AsyncClient:
        """The pools share their trusted certificates, because loading these blocks the event loop."""
        if not self._tls and not options.get("transport"):
            names = options.keys() & {"verify", "cert", "trust_env"}
            self._tls = httpx2.create_ssl_context(**{name: options[name] for name in names})
        shared: Json = {"verify": self._tls, "cert": None} if self._tls else {}
        return httpx2.AsyncClient(**options | shared)


class Http:
    def __init__(self, url: str | Sequence[str], credentials: Credentials, timeout_ms: int, options: Json) -> None:
        self._urls = [each.rstrip("/") for each in ([url] if isinstance(url, str) else url)]
        if not self._urls or not all(each.startswith(("http://", "https://")) for each in self._urls):
            raise ValueError(f"url must be one or more addresses with http:// or https://, not {url!r}")
        if ignored := options.keys() & {"timeout", "base_url"}:
            raise TypeError(
                f"the client sets {min(ignored)} for each request: see the options url, timeout_ms and retry_ms"
            )
        check_range("timeout_ms", timeout_ms)
        self.timeout = timeout_ms / 1_000
        self._current = 0
        self._credentials = credentials
        # A transport of the package httpx would fail only in the first call, and without saying why.
        if not isinstance(transport := options.get("transport"), httpx2.AsyncBaseTransport | None):
            raise TypeError(f"transport must be an async transport of httpx2, not {type(transport)}")
        inspect.signature(httpx2.AsyncClient).bind(**options)  # A wrong name fails here, and not in the first call.
        self._connections = PerLoop(lambda: Connections(options))
        self._session: object = None

    def for_session(self) -> Self:
        """Returns a copy with its own connections and its own current node.

        A session moves to the node that gets nearly all of its requests. In a shared pool, they would use any
        idle connection, and each of those can lead to another node.
        """
        http = copy.copy(self)
        http._session = object()
        return http

    async def close(self) -> None:
        """Closes the connections of the client, or only those of the session."""
        connections = self._connections.get()
        await (connections.close_session(self._session) if self._session else connections.close())

    def poll_timeout(self, lifetime_ms: int) -> float:
        """Leaves time for several retries before a session or a message with this lifetime expires."""
        return min(max(lifetime_ms / 4_000, MIN_POLL_TIMEOUT), self.timeout)

    @contextlib.asynccontextmanager
    async def open(
        self,
        method: str,
        path: str,
        body: Json | bytes | None = None,
        *,
        timeout: float | None = None,
        needed_by: float = math.inf,
        query: Mapping[str, Any] | None = None,
        extra_headers: Mapping[str, str] | None = None,
        is_stream: bool = False,
        is_bulk_read: bool = False,
        is_sent: asyncio.Event | None = None,
    ) -> AsyncIterator[httpx2.Response]:
        """Makes one attempt, and yields a successful response before its body is read.

        `timeout` is the longest wait for the next bytes, in seconds, and by default that of the client.
        The node is asked to respond before that, and before `needed_by`, a time of `time.monotonic`.
        After a temporary error, including one that the block raises, the next request goes to the next node.
        """
        node = self._current
        timeout = timeout or self.timeout
        time_left = min(timeout, max(needed_by - time.monotonic(), MIN_NODE_TIME))
        deadline = time_left - min(time_left / 4, 2)
        headers = {
            "accept": "application/x-ndjson" if is_stream else "application/json",
            "x-request-timeout-ms": str(math.ceil(deadline * 1_000)),
            **(extra_headers or {}),
        }
        if not is_bulk_read or LOOPBACK.match(self._urls[node]):
            # For other responses, and on the same machine, compression would cost more time than it saves.
            headers["accept-encoding"] = "identity"
        if body is not None:
            headers["content-type"] = "application/json"
        content = to_json(body) if isinstance(body, dict) else body
        connections = self._connections.get()
        pool = connections.for_streams if is_stream else connections.for_requests(self._session)
        limits = httpx2.Timeout(timeout, connect=min(timeout, self.timeout / 5))

        async def send(authorization: str | None) -> httpx2.Response:
            all_headers = {**headers, "authorization": authorization} if authorization else headers
            request = pool.build_request(
                method, self._urls[node] + path, content=content, params=query, headers=all_headers, timeout=limits
            )
            if is_sent:
                request.extensions["trace"] = partial(set_when_sent, is_sent)
            return await pool.send(request, stream=True)

        authorization = await self._credentials.authorization(self.timeout)
        try:
            async with contextlib.aclosing(await self._send_renewing(send, authorization)) as response:
                if response.is_success:
                    if path != LIVENESS_PATH:
                        self._credentials.note_accepted()
                    yield response
                    return
                await response.aread()
                error = error_of(response)
        except SluiceError as raised:
            error = raised
        except httpx2.LocalProtocolError:
            # Its text could have the token.
            raise ValueError("the token or another header has characters that HTTP does not allow") from None
        except httpx2.RequestError as cause:
            is_unsent = isinstance(cause, httpx2.ConnectError | httpx2.ConnectTimeout | httpx2.PoolTimeout)
            code = "unreachable" if is_unsent else "outcome_unknown"
            error = SluiceError({"code": code, "detail": f"no response from {self._urls[node]}: {cause!r}"})
        if is_temporary(error):
            self._current = (node + 1) % len(self._urls)
        if error.status == 503 and self._session:
            # Behind a load balancer of connections, only a new one can reach another node.
            await connections.close_session(self._session)
        raise self._credentials.note_refused(error) if error.status == 401 else error

    async def _send_renewing(
        self, send: Callable[[str | None], Awaitable[httpx2.Response]], authorization: str | None
    ) -> httpx2.Response:
        """Repeats a request after a 401, if the credential has changed. A token can expire while a poll waits."""
        response = await send(authorization)
        if response.status_code != 401:
            return response
        async with contextlib.aclosing(response):
            await response.aread()
        renewed = await self._credentials.authorization(self.timeout)
        return response if renewed == authorization else await send(renewed)

    async def check_node(self, timeout: float) -> None:
        """Raises `unreachable` unless the current node responds to a request without an effect."""
        try:
            await self.once("GET", LIVENESS_PATH, timeout=timeout)
        except SluiceError as error:
            if is_temporary(error):
                raise SluiceError({"code": "unreachable", "detail": error.problem.get("detail")}) from None

    async def once(
        self, method: str, path: str, body: Json | bytes | None = None, *, shape: type = dict, **options: Any
    ) -> Json:
        """Makes one attempt. `shape` is the type of `dict` as which the response is parsed."""
        async with self.open(method, path, body, **options) as response:
            await response.aread()
        try:
            return {} if method == "DELETE" else msgspec.json.decode(response.content, type=shape)
        except ValueError:
            raise SluiceError(
                {"code": "outcome_unknown", "detail": "the response is incomplete, or is not JSON"}
            ) from None

    async def call(
        self, method: str, path: str, body: Json | bytes | None = None, *, timeout: float | None = None, **options: Any
    ) -> Json:
        """Repeats an idempotent request until it succeeds or is refused. Only small requests have a `timeout`."""
        attempt = 0
        next_timeout = timeout
        while True:
            try:
                return await self.once(method, path, body, timeout=next_timeout, **options)
            except SluiceError as error:
                if not is_temporary(error):
                    raise
                next_timeout = timeout and retry_timeout(timeout, error, attempt)
                await pause(error, attempt)
                attempt += 1


async def set_when_sent(is_sent: asyncio.Event, step: str, _: object) -> None:
    """Gets the steps of a request from httpx2."""
    if step.endswith("send_request_body.complete"):
        is_sent.set()


def error_of(response: httpx2.Response) -> SluiceError:
    problem = {"code": "http_error", "detail": f"{response.status_code} {response.text[:200]}"}
    with contextlib.suppress(ValueError, KeyError, TypeError):
        if str(response.json()["type"]).startswith("urn:sluice:"):
            problem = response.json()
    retry_after = response.headers.get("retry-after", "")
    return SluiceError({**problem, "status": response.status_code}, int(retry_after) if retry_after.isdecimal() else 0)

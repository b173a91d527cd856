"""Credentials that change. `make soak-credentials` lets a real Kafka refuse them."""

import base64
import itertools
import logging

import httpx2
import pytest
from sluice_client import AsyncClient, Record, SluiceError, _credentials
from support import Network, Node, kind_of

UNAUTHORIZED = {"type": "urn:sluice:error:unauthorized", "code": "unauthorized"}


class Gate(Network):
    """Refuses all requests but those with the `valid` token or password."""

    def __init__(self, valid: str) -> None:
        super().__init__()
        self.valid = valid
        self.refused: list[str] = []

    async def handle_async_request(self, request: httpx2.Request) -> httpx2.Response:
        basic = base64.b64encode(f"shop:{self.valid}".encode()).decode()
        if request.headers.pop("authorization") in (f"Bearer {self.valid}", f"Basic {basic}"):
            return await super().handle_async_request(request)
        self.refused.append(kind_of(request))
        return httpx2.Response(401, json=UNAUTHORIZED)


async def test_a_request_is_repeated_at_once_with_a_renewed_token(
    node: Node, topic: str, caplog: pytest.LogCaptureFixture
) -> None:
    tokens = iter(["old", "new"])
    async with AsyncClient(node.url, token=lambda: next(tokens), transport=Gate("new")) as client:
        await client.produce(topic, {"value": 0}, retry_ms=0)
    assert node.values(topic) == [0]
    assert [record for record in caplog.records if record.levelno >= logging.WARNING] == []


@pytest.mark.parametrize("call", ["consume", "work"])
async def test_a_reader_and_its_writes_wait_for_the_new_password(node: Node, topic: str, call: str) -> None:
    node.write(topic, range(3))
    output = next(node.unused_topics)
    gate = Gate("0")

    def password() -> str:
        """Learns of a change only after three refusals."""
        return str(len(gate.refused) // 3)

    def rotate() -> None:
        gate.valid = str(int(gate.valid) + 1)

    async def handle(record: Record) -> None:
        if record.value == 0:
            rotate()
        await client.produce(output, record)
        if record.value == 1:
            rotate()

    async with AsyncClient(node.url, user="shop", password=password, transport=gate) as client:
        if call == "consume":
            options = {"auto_offset_reset": "earliest", "max_records": 1, "until": "caught_up"}
            await client.consume(topic, handle, group=topic, **options)
        else:
            await client.work(topic, handle, topics=topic, until="empty")
    assert node.values(output) == [0, 1, 2]
    assert set(gate.refused) > {"produce"}


async def test_a_credential_that_has_never_worked_fails_at_once(node: Node) -> None:
    tokens = map(str, itertools.count())
    for token, requests in [(lambda: "wrong", 1), (lambda: next(tokens), 2)]:
        gate = Gate("right")
        async with AsyncClient(node.url, token=token, transport=gate) as client:
            with pytest.raises(SluiceError, match="unauthorized"):
                await client.work("jobs", print)
        assert len(gate.refused) == requests


@pytest.mark.parametrize(("token", "waits"), [("first", False), (lambda: "first", True)])
async def test_a_revoked_credential_ends_a_call(
    node: Node, topic: str, monkeypatch: pytest.MonkeyPatch, token: _credentials.Secret, waits: bool
) -> None:
    monkeypatch.setattr(_credentials, "RENEWAL_WAIT", 0.5)
    gate = Gate("first")
    async with AsyncClient(node.url, token=token, transport=gate) as client:
        await client.read_page(topic)
        gate.valid = "second"
        with pytest.raises(SluiceError, match="unauthorized"):
            await client.work(topic, print)
    assert (len(gate.refused) > 1) == waits


async def test_the_key_of_the_environment_is_the_default(
    node: Node, topic: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SLUICE_API_KEY", "of-environment")
    network = Network()
    for options in [{}, {"token": "own"}, {"token": ""}, {"user": "a", "password": "b"}]:
        async with AsyncClient(node.url, transport=network, **options) as client:
            await client.read_page(topic)
    sent = [request.headers.get("authorization") for request in network.requests]
    assert sent == ["Bearer of-environment", "Bearer own", None, "Basic YTpi"]

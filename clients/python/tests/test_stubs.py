"""A program's own tests can replace the client. `make clients` also checks this file with `mypy --strict`."""

from typing import Protocol
from unittest.mock import create_autospec

from sluice_client import Client, NewRecord, Record, Written, fake_message


class Producer(Protocol):
    def produce(self, topic: str, records: NewRecord) -> Written: ...


class Stub:
    def produce(self, topic: str, records: NewRecord) -> Written:
        return Written(partition=0, offset=7, timestamp=0)


def place_order(producer: Producer) -> int | None:
    return producer.produce("orders", {"value": {"total": 12.5}}).offset


def real_producer() -> Producer:
    return Client()


def test_a_plain_stub_replaces_the_client() -> None:
    assert place_order(Stub()) == 7


def test_a_mock_replaces_the_client() -> None:
    client = create_autospec(Client, instance=True)
    place_order(client)
    client.produce.assert_called_once_with("orders", {"value": {"total": 12.5}})


class Requester(Protocol):
    def request(self, topic: str, record: NewRecord, *, reply_topic: str, idempotency_key: str) -> Record: ...


class AcceptingBackend:
    def request(self, topic: str, record: NewRecord, *, reply_topic: str, idempotency_key: str) -> Record:
        return fake_message({"accepted": True})


def real_requester() -> Requester:
    return Client()


def test_a_plain_stub_replies_to_a_request() -> None:
    backend: Requester = AcceptingBackend()
    reply = backend.request("orders", {"value": 1}, reply_topic="results", idempotency_key="order-1")
    assert reply.value == {"accepted": True}

"""Requests and replies."""

import asyncio
import pickle
import threading
from base64 import b64encode

import httpx2
import pytest
from sluice_client import AsyncClient, Client, Reject, ReplyTimeoutError, SluiceError, fake_message
from support import Network, kind_of, until


@pytest.fixture
def replies(node):
    return next(node.unused_topics)


class LosingNetwork(Network):
    """Loses the response to the first request of one kind, after the node has served it."""

    def __init__(self, kind):
        super().__init__()
        self.losing = kind

    async def handle_async_request(self, request):
        response = await super().handle_async_request(request)
        if kind_of(request) != self.losing:
            return response
        self.losing = None
        await response.aclose()
        raise httpx2.ReadError("the node has died")


async def reply_to_first(node, topic, value):
    async with AsyncClient(node.url) as client:
        async for request in client.stream(topic, start="earliest"):
            return await client.reply(request, {"value": value})


def test_a_worker_replies_to_a_request(node, queue, replies):
    with Client(node.url) as client:
        worker = threading.Thread(
            target=client.work, args=[queue, lambda order: client.reply(order, {"value": [order.key, order.value]})]
        )
        worker.start()
        reply = client.request(queue, {"key": "anna", "value": 2**60}, reply_topic=replies)
        client.stop()
        worker.join()
    assert (reply.topic, reply.value) == (replies, ["anna", 2**60])


async def test_another_client_continues_the_wait_after_a_timeout(node, topic, replies):
    options = {"wait_ms": 2_000, "value_format": "string", "reply_formats": {"value_format": "binary"}}
    async with AsyncClient(node.url) as client:
        with pytest.raises(ReplyTimeoutError) as raised:
            await client.request(topic, {"value": "order"}, reply_topic=replies, **options)
    await reply_to_first(node, topic, b"\xff")
    async with AsyncClient(node.url) as client:
        reply = await client.wait_for_reply(pickle.loads(pickle.dumps(raised.value)).url)
        with pytest.raises(ValueError, match="url must be"):
            await client.wait_for_reply("/api/topics/a/../../whoami?x=/reply?")
    assert reply.value == b"\xff"
    assert [record["value"] for record in node.read(topic, "string")] == ["order"]


async def test_the_wait_outlasts_a_lost_response_and_several_polls(node, topic, replies):
    network = LosingNetwork("reply")
    async with AsyncClient(node.url, transport=network) as client:
        asking = asyncio.create_task(client.request(topic, {"value": 1}, reply_topic=replies, wait_ms=16_000))
        await until(lambda: asking.done() or [kind_of(each) for each in network.requests].count("reply") == 3)
        await reply_to_first(node, topic, "accepted")
        assert (await asking).value == "accepted"
    assert node.values(topic) == [1]


async def test_a_refused_wait_shows_that_the_request_is_stored(node, topic, replies):
    async def forbid(_):
        return httpx2.Response(403)

    async with AsyncClient(node.url, transport=Network(reply=forbid)) as client:
        with pytest.raises(SluiceError, match="403") as raised:
            await client.request(topic, {"value": 1}, reply_topic=replies)
    assert raised.value.problem["url"].startswith(f"/api/topics/{replies}/reply?")


async def test_without_a_key_a_write_with_an_unknown_outcome_is_not_repeated(node, topic, replies):
    async with AsyncClient(node.url, transport=LosingNetwork("request")) as client:
        with pytest.raises(SluiceError, match="outcome_unknown"):
            await client.request(topic, {"value": 1}, reply_topic=replies)
    assert node.values(topic) == [1]


async def test_with_a_key_every_repeat_gets_the_same_reply(node, topic, replies):
    async with AsyncClient(node.url, transport=LosingNetwork("request")) as client:

        def ask():
            return client.request(topic, {"value": 1}, reply_topic=replies, idempotency_key="order-1")

        first, _ = await asyncio.gather(ask(), reply_to_first(node, topic, "accepted"))
        assert first.value == "accepted"
        assert await ask() == first
    assert node.values(topic) == [1]


async def test_a_request_and_its_reply_can_use_other_headers(node, topic, replies):
    names = {"correlation_header": "id", "reply_topic_header": "reply-to"}
    async with AsyncClient(node.url) as client:
        asking = asyncio.create_task(client.request(topic, {"value": 1}, reply_topic=replies, **names))
        request = await anext(client.stream(topic, start="earliest"))
        await client.reply(request, {"value": 2}, **names)
        assert (await asking).value == 2


@pytest.mark.parametrize("partition", [b"\0\0\0\1", b"1"], ids=["spring", "nest"])
def test_a_reply_has_the_bytes_of_the_id_and_goes_to_the_named_partition(node, topic, partition):
    correlation_id = bytes(range(240, 256))
    headers = {"kafka_correlationId": correlation_id, "kafka_replyTopic": "events", "kafka_replyPartition": partition}
    with Client(node.url) as client:
        client.produce(topic, {"value": 1, "headers": headers})
        [request] = client.read_page(topic).records
        written = client.reply(request, {"value": 2, "partition": 0, "headers": {"own": "kept"}})
    query = {"partition": 1, "offset": written.offset, "max_records": 1}
    [reply] = node.http.get("/api/topics/events/records", params=query).json()["records"]
    assert reply["headers"] == {"own": "kept", "kafka_correlationId": b64encode(correlation_id).decode()}


@pytest.mark.parametrize(
    ("headers", "reason"),
    [
        ({}, "it has no header kafka_replyTopic"),
        ({"kafka_replyTopic": "a"}, "it has no header kafka_correlationId"),
        ({"kafka_replyTopic": "a", "kafka_correlationId": "1", "kafka_replyPartition": "-1"}, "is not a partition"),
    ],
)
def test_a_record_that_is_no_request_is_rejected(node, headers, reason):
    with Client(node.url) as client, pytest.raises(Reject, match=reason):
        client.reply(fake_message(1, headers=headers), {"value": 2})

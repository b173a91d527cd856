"""Concurrent calls of `produce` share requests, and still succeed or fail alone."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest
from opentelemetry import trace
from sluice_client import AsyncClient, Client, ProduceError, Written
from support import Network, forever, until


def produce_each(client, topic, records, **options):
    return asyncio.gather(*(client.produce(topic, record, **options) for record in records), return_exceptions=True)


def numbered(count):
    return [{"value": number} for number in range(count)]


def codes(results):
    return [result.code if isinstance(result, ProduceError) else None for result in results]


async def test_concurrent_calls_share_a_request_in_their_order(node, topic):
    network = Network()
    async with AsyncClient(node.url, transport=network) as client:
        results = await produce_each(client, topic, numbered(500))
    assert [result.offset for result in results] == list(range(500))
    assert node.values(topic) == list(range(500))
    assert len(network.requests) == 1


def test_threads_share_a_connection_and_get_their_own_results(node, topic):
    network = Network()
    with Client(node.url, transport=network) as client, ThreadPoolExecutor(20) as pool:
        results = list(pool.map(lambda record: client.produce(topic, record), numbered(200)))
    stored = node.values(topic)
    assert [stored[result.offset] for result in results] == list(range(200))
    assert len(network.local_addresses) == 1


async def test_a_bad_or_large_record_fails_only_its_call(node, topic):
    records = numbered(40)
    records[5]["timestamp"] = "the whole request is refused"
    records[15]["partition"] = 99
    records[25]["value"] = "x" * 2_000_000
    records[35]["value"] = {"not JSON"}
    async with AsyncClient(node.url) as client:
        results = await produce_each(client, topic, records)
    assert codes(results[5:26:10]) == ["invalid_field", "partition_not_found", "record_too_large"]
    assert isinstance(results[35], TypeError)
    good = [number for number in range(40) if number % 10 != 5]
    assert [results[number].offset for number in good] == list(range(len(good)))
    assert node.values(topic) == good


async def test_a_later_call_does_not_overtake_a_retried_one(node, topic):
    later = []

    async def refuse_first(request):
        if not later:
            later.append(asyncio.create_task(client.produce(topic, {"value": "second"})))
            raise httpx.ConnectError("refused")

    async with AsyncClient(node.url, transport=Network(produce=refuse_first)) as client:
        await client.produce(topic, {"value": "first"})
        await later[0]
    assert node.values(topic) == ["first", "second"]


async def test_each_call_chooses_what_follows_a_lost_response(node, topic):
    async def lose_first(request):
        if len(network.requests) == 1:
            raise httpx.ReadError("reset")

    network = Network(produce=lose_first)
    async with AsyncClient(node.url, transport=network) as client:
        careful = client.produce(topic, {"value": "careful"})
        insistent = client.produce(topic, {"value": "insistent"}, resend_unknown=True)
        results = await asyncio.gather(careful, insistent, return_exceptions=True)
    assert codes(results) == ["outcome_unknown", None]
    assert node.values(topic) == ["insistent"]


async def test_a_call_that_expires_or_is_cancelled_is_not_sent_again(node, topic):
    async def refuse(request):
        raise httpx.ConnectError("refused")

    network = Network(produce=refuse)
    async with AsyncClient(node.url, transport=network) as client:
        patient = asyncio.create_task(client.produce(topic, {"value": "patient"}))
        cancelled = asyncio.create_task(client.produce(topic, {"value": "cancelled"}))
        with pytest.raises(ProduceError, match="unreachable"):
            await client.produce(topic, {"value": "impatient"}, retry_ms=0)
        cancelled.cancel()
        network.before.clear()
        await patient
    assert node.values(topic) == ["patient"]


async def test_calls_are_refused_while_64_mib_are_unfinished(node, topic):
    async def stall(request):
        if "stalled" in request.url.path:
            await forever()

    async with AsyncClient(node.url, transport=Network(produce=stall)) as client:
        record = {"value": "x" * 2**20}
        calls = [asyncio.create_task(client.produce(f"stalled-{number % 2}", record)) for number in range(66)]
        await until(calls[-1].done)
        assert [call.exception().code for call in calls if call.done()] == ["overloaded"] * 2
        calls[0].cancel()
        await asyncio.wait(calls[:1])
        assert isinstance(await client.produce(topic, {"value": 1}), Written)


async def test_each_record_has_the_trace_context_of_its_call(node, topic):
    async def produce_in_trace(number):
        context = trace.SpanContext(trace_id=number, span_id=7, is_remote=False, trace_flags=trace.TraceFlags(1))
        with trace.use_span(trace.NonRecordingSpan(context)):
            await client.produce(topic, {"value": number})

    async def note_span(request):
        spans.append(trace.get_current_span())

    spans = []
    async with AsyncClient(node.url, transport=Network(produce=note_span)) as client:
        await asyncio.gather(produce_in_trace(1), produce_in_trace(2), client.produce(topic, {"value": 3}))
    parents = [record["headers"].get("traceparent") for record in node.read(topic)]
    assert parents == [f"00-{1:032}-{7:016}-01", f"00-{2:032}-{7:016}-01", None]
    assert spans == [trace.INVALID_SPAN]


def test_all_kinds_of_bytes_are_stored_as_they_are(node, topic):
    with Client(node.url) as client:
        client.produce(topic, [{"value": kind(b"\xff\x00")} for kind in (bytes, bytearray, memoryview)])
    assert [record["value"] for record in node.read(topic, "binary")] == ["/wA="] * 3


@pytest.mark.parametrize(
    "record",
    [{"key": "no value"}, {"value": float("nan")}, {"value": {"nested": b"bytes"}}, {"topic": "other", "value": 1}],
)
def test_a_record_is_refused_rather_than_changed(record):
    with Client() as client, pytest.raises((TypeError, ValueError)):
        client.produce("orders", record)

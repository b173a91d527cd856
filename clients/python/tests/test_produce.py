"""Concurrent calls of `produce` share requests, and still succeed or fail alone."""

import asyncio
import gc
import json
import socket
import threading
import tracemalloc
from concurrent.futures import ThreadPoolExecutor
from datetime import date
from decimal import Decimal

import httpx2
import pytest
from opentelemetry import trace
from sluice_client import AsyncClient, Client, ProduceError, Written
from support import DEADLINE, Network, forever, until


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
            raise httpx2.ConnectError("refused")

    async with AsyncClient(node.url, transport=Network(produce=refuse_first)) as client:
        await client.produce(topic, {"value": "first"})
        await later[0]
    assert node.values(topic) == ["first", "second"]


async def test_each_call_chooses_what_follows_a_lost_response(node, topic):
    async def lose_first(request):
        if len(network.requests) == 1:
            raise httpx2.ReadError("reset")

    network = Network(produce=lose_first)
    async with AsyncClient(node.url, transport=network) as client:
        careful = client.produce(topic, {"value": "careful"})
        insistent = client.produce(topic, {"value": "insistent"}, resend_unknown=True)
        results = await asyncio.gather(careful, insistent, return_exceptions=True)
    assert codes(results) == ["outcome_unknown", None]
    assert node.values(topic) == ["insistent"]


async def test_a_call_that_expires_or_is_cancelled_is_not_sent_again(node, topic):
    async def refuse(request):
        raise httpx2.ConnectError("refused")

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
        for call in calls:
            call.cancel()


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
    [
        {"key": "no value"},
        {"value": float("nan")},
        {"value": {"nested": b"bytes"}},
        {"topic": "other", "value": 1},
        {"value": [{1: "a", "1": "b"}]},
        {"value": 1, "headers": {1: "a"}},
        *({"value": [lost]} for lost in ({1}, Decimal(1), date(2026, 1, 31), Written(0, 0, 0), float("inf"), "\ud800")),
    ],
)
def test_a_record_is_refused_rather_than_changed(record):
    with Client() as client, pytest.raises((TypeError, ValueError)):
        client.produce("orders", record)


def test_tuples_and_subclasses_are_written_as_json(node, topic):
    subclasses = [type("Own", (kind,), {})(value) for kind, value in [(str, "a"), (int, 10**30), (float, 0.5)]]
    with Client(node.url) as client:
        client.produce(topic, {"value": (*subclasses, True, None)})
    assert node.values(topic) == [["a", 10**30, 0.5, True, None]]


async def test_refused_calls_leave_the_others_in_one_request(node, topic):
    records = numbered(200)
    for record in records[::4]:
        record["timestamp"] = -1
    network = Network()
    async with AsyncClient(node.url, transport=network) as client:
        results = await produce_each(client, topic, records)
    assert codes(results) == ["invalid_field", None, None, None] * 50
    assert [error["field"] for error in results[8].problem["errors"]] == ["records[0].timestamp"]
    assert node.values(topic) == [number for number in range(200) if number % 4]
    assert len(network.requests) == 2


async def test_a_request_that_a_proxy_finds_too_large_is_halved(node, topic):
    async def limit_size(request):
        return httpx2.Response(413) if len(request.content) > 1_000 else None

    records = numbered(8)
    records[3]["value"] = "x" * 1_000
    async with AsyncClient(node.url, transport=Network(produce=limit_size)) as client:
        assert codes(await produce_each(client, topic, records))[3] == "http_error"
    assert node.values(topic) == [0, 1, 2, 4, 5, 6, 7]


@pytest.mark.parametrize("partition", ["has no leader", "is silent"])
async def test_an_unavailable_partition_delays_only_its_keys(node, topic, partition):
    has_recovered = asyncio.Event()

    async def fail_for_key(request):
        records = json.loads(request.content)["records"]
        if has_recovered.is_set() or records[0]["key"] != "stuck":
            return None
        if partition == "is silent":
            await has_recovered.wait()
        unavailable = {"error": {"code": "kafka_unavailable"}}
        return httpx2.Response(200, json={"offsets": [unavailable] * len(records)})

    network = Network(produce=fail_for_key)
    async with AsyncClient(node.url, transport=network) as client:
        first = asyncio.create_task(client.produce(topic, {"key": "stuck", "value": 1}))
        await until(lambda: network.requests)
        second = asyncio.create_task(client.produce(topic, {"key": b"stuck", "value": 2}))
        await client.produce(topic, {"key": "other", "value": 0})
        has_recovered.set()
        await asyncio.gather(first, second)
    assert node.values(topic) == [0, 1, 2]


@pytest.mark.parametrize("exactly_once", [False, True])
async def test_retry_ms_holds_behind_a_silent_node(exactly_once):
    async with AsyncClient(transport=Network(produce=forever, transactions=forever)) as client:
        for code in ("outcome_unknown", "unreachable"):
            with pytest.raises(ProduceError, match=code):
                await client.produce("orders", {"value": 0}, retry_ms=500, exactly_once=exactly_once)


async def test_calls_that_have_timed_out_keep_no_memory():
    network = Network(produce=forever)
    async with AsyncClient(transport=network) as client:
        first = asyncio.create_task(client.produce("orders", {"value": 0}))
        await until(lambda: network.requests)
        tracemalloc.start()
        for _ in range(20):
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(client.produce("orders", {"value": "x" * 2**20}), 0.001)
            with pytest.raises(ProduceError):
                await client.produce("orders", {"value": "x" * 2**20}, retry_ms=1)
        gc.collect()
        held, _ = tracemalloc.get_traced_memory()
        tracemalloc.stop()
        first.cancel()
    assert held < 10 * 2**20


async def test_close_waits_for_unfinished_calls(node, topic):
    async with AsyncClient(node.url) as client:
        calls = produce_each(client, topic, numbered(20))
    assert [result.offset for result in await calls] == list(range(20))


def test_close_waits_for_the_call_of_another_thread(node, topic):
    has_begun = threading.Event()

    async def delay(request):
        has_begun.set()
        await asyncio.sleep(0.2)

    with ThreadPoolExecutor() as pool, Client(node.url, transport=Network(produce=delay)) as client:
        call = pool.submit(client.produce, topic, {"value": 0})
        assert has_begun.wait(DEADLINE)
    assert call.result().offset == 0


async def test_close_says_which_unfinished_calls_were_sent(monkeypatch):
    monkeypatch.setattr("sluice_client._async_client.EXIT_TIMEOUT", 0.1)
    network = Network(produce=forever)
    async with AsyncClient(transport=network) as client:
        sent = produce_each(client, "orders", numbered(1))
        await until(lambda: network.requests)
        unsent = produce_each(client, "orders", numbered(1))
    assert codes(await sent + await unsent) == ["outcome_unknown", "unreachable"]


async def test_a_frozen_node_gets_no_second_write(node, topic):
    with socket.create_server(("127.0.0.1", 0)) as frozen:
        network = Network()
        async with AsyncClient([f"http://127.0.0.1:{frozen.getsockname()[1]}", node.url], transport=network) as client:
            first = asyncio.create_task(client.produce(topic, {"key": "a", "value": 0}))
            await until(lambda: network.requests)
            await client.produce(topic, {"key": "b", "value": 1})
            first.cancel()
    assert node.values(topic) == [1]


async def test_a_write_with_a_key_is_stored_once_however_often_it_is_sent(node, topic):
    async def lose_first_response(request):
        if len(network.requests) == 1:
            await (await httpx2.AsyncHTTPTransport().handle_async_request(request)).aread()
            raise httpx2.ReadError("reset")

    key = ' order "1" \\ '
    network = Network(produce=lose_first_response)
    async with AsyncClient(node.url, transport=network) as client:
        with trace.use_span(trace.NonRecordingSpan(trace.SpanContext(trace_id=1, span_id=7, is_remote=False))):
            first = await client.produce(topic, numbered(2), idempotency_key=key)
        repeat, other = await asyncio.gather(
            client.produce(topic, numbered(2), idempotency_key=key),
            client.produce(topic, numbered(2), idempotency_key=key.strip()),
        )
        with pytest.raises(ProduceError, match="idempotency_key_reused"):
            await client.produce(topic, numbered(3), idempotency_key=key)
    assert repeat == first != other
    assert node.values(topic) == [0, 1, 0, 1]


@pytest.mark.parametrize(
    "options",
    [{"idempotency_key": key} for key in ("", "ä", "a\n", "a" * 256, 7)]
    + [{"idempotency_key": "a", "exactly_once": True}],
)
def test_a_key_that_cannot_work_is_refused(options):
    with Client() as client, pytest.raises((TypeError, ValueError), match="idempotency_key"):
        client.produce("orders", {"value": 1}, **options)

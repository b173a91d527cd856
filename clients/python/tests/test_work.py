"""Workers: shared requests, the results of handlers, and time limits."""

import asyncio
import contextlib
import contextvars
import json
import logging
import os
import socket
import threading
import time

import httpx2
import pytest
from opentelemetry import trace
from sluice_client import AsyncClient, Client, Reject, RetryLater, SluiceError
from support import DEADLINE, Network, forever, until, wait_until


def receipts(network, kind):
    """Includes those that a receive carries."""
    carried = [receipt for body in network.bodies("receive") for receipt in body.get(kind, [])]
    return carried + [receipt for body in network.bodies(kind) for receipt in body["receipts"]]


async def work_until(client, queue, handler, condition, **options):
    working = asyncio.create_task(client.work(queue, handler, **options))
    await until(lambda: working.done() or condition())
    client.stop()
    await working


def respond(result):
    async def hook(request):
        return httpx2.Response(200, json={"results": [result] * len(json.loads(request.content)["receipts"])})

    return hook


async def test_jobs_share_requests_and_a_few_connections(node, queue):
    node.write(queue, range(300))
    network = Network()
    running = set()
    most_running = 0

    async def handle(message):
        nonlocal most_running
        running.add(message.value)
        most_running = max(most_running, len(running))
        await until(lambda: any(len(body["receipts"]) == 100 for body in network.bodies("extend")))
        running.remove(message.value)

    async with AsyncClient(node.url, transport=network) as client:
        options = {"concurrency": 100, "visibility_ms": 8_000}
        await work_until(client, queue, handle, lambda: len(receipts(network, "ack")) >= 300, **options)
    assert most_running == 100
    assert len(network.bodies("ack")) < 100
    assert len(network.local_addresses) < 10
    assert network.bodies("receive")[0]["worker"] == f"{socket.gethostname()}:{os.getpid()}"
    wait_until(lambda: node.http.get(f"/api/queues/{queue}").json()["depth"] == 0)


@pytest.mark.parametrize("is_refused", [False, True])
async def test_the_next_receive_acknowledges_quick_jobs(node, queue, monkeypatch, is_refused):
    monkeypatch.setattr("sluice_client._worker.QUICK_JOB", DEADLINE)
    node.write(queue, range(12))
    values = []

    async def refuse(request):
        if is_refused and "ack" in json.loads(request.content):
            return httpx2.Response(503)

    network = Network(receive=refuse)
    async with AsyncClient(node.url, transport=network) as client:
        await client.work(queue, lambda message: values.append(message.value), concurrency=4, until="empty")
    assert sorted(values) == list(range(12))
    carried = {receipt for body in network.bodies("receive") for receipt in body.get("ack", [])}
    separate = {receipt for body in network.bodies("ack") for receipt in body["receipts"]}
    assert carried
    assert carried & separate == (carried if is_refused else set())


async def test_an_acknowledgement_waits_for_no_poll_and_no_release(node, queue):
    node.write(queue, ["fails", "succeeds"])
    is_polling = asyncio.Event()
    is_acknowledged = asyncio.Event()

    async def receive(request):
        if json.loads(request.content)["max_records"] == 1:
            is_polling.set()
            await forever()

    async def release(request):
        await is_acknowledged.wait()

    async def ack(request):
        is_acknowledged.set()

    async def handle(message):
        await is_polling.wait()
        if message.value == "fails":
            raise RuntimeError
        await until(lambda: network.bodies("release"))

    network = Network(receive=receive, release=release, ack=ack)
    async with AsyncClient(node.url, transport=network) as client:
        await work_until(client, queue, handle, is_acknowledged.is_set, concurrency=3)
    assert len(receipts(network, "ack")) == 1


async def test_a_worker_takes_no_more_messages_while_its_acknowledgements_lag(node, queue):
    node.write(queue, range(20))
    handled = []
    network = Network(ack=respond("not_confirmed"))

    def has_retried_twice():
        if len(network.bodies("ack")) < 3:
            return False
        network.before.clear()
        return True

    async with AsyncClient(node.url, transport=network) as client:
        await work_until(client, queue, handled.append, has_retried_twice)
    assert len(handled) == 2


async def fail_with_cause():
    try:
        raise ConnectionRefusedError("no mail server")
    except OSError as error:
        raise RuntimeError("cannot send " + "x" * 1_000) from error


async def await_cancelled_task():
    task = asyncio.create_task(forever())
    task.cancel()
    await task


async def cancel_own_task():
    asyncio.current_task().cancel()
    await forever()


@pytest.mark.parametrize(
    ("job", "reason"),
    [
        (fail_with_cause, "caused by ConnectionRefusedError: no mail server"),
        (await_cancelled_task, "cancelled task"),
        (cancel_own_task, "CancelledError"),
        (forever, "job_timeout_ms"),
    ],
)
async def test_a_failure_is_logged_and_left_to_the_backoff_of_the_queue(node, queue, caplog, job, reason):
    node.write(queue, [0])
    network = Network()
    async with AsyncClient(node.url, transport=network) as client:
        await work_until(client, queue, lambda _: job(), lambda: network.bodies("release"), job_timeout_ms=100)
    release = network.bodies("release")[0]
    assert release["delays_ms"] == [None]
    assert reason in release["reasons"][0]
    assert f"{queue}[0]@0" in caplog.text


async def test_retry_later_uses_no_delivery(node, queue):
    node.configure(queue, max_deliveries=1)
    node.write(queue, [0])
    counts = []

    def handle(message):
        counts.append(message.delivery_count)
        raise RetryLater(9.5) if len(counts) < 3 else Reject("enough")

    network = Network()
    async with AsyncClient(node.url, transport=network) as client:
        await work_until(client, queue, handle, lambda: network.bodies("reject"))
    assert counts == [1, 1, 1]
    assert network.bodies("release")[0]["delays_ms"] == [10]


async def test_the_result_finished_is_final(node, queue, caplog):
    node.write(queue, [0])
    network = Network(ack=respond("finished"))
    async with AsyncClient(node.url, transport=network) as client:
        await work_until(client, queue, lambda _: None, lambda: network.bodies("ack"))
    assert len(network.bodies("ack")) == 1
    assert "may come again" not in caplog.text


async def test_a_refused_acknowledgement_ends_the_worker(node, queue):
    async def deny(request):
        return httpx2.Response(403, json={"type": "urn:sluice:error:access_denied", "code": "access_denied"})

    node.write(queue, [0])
    async with AsyncClient(node.url, transport=Network(ack=deny)) as client:
        with pytest.raises(SluiceError, match="access_denied"):
            await client.work(queue, lambda _: None)


@pytest.mark.parametrize("renew", [respond("expired"), forever], ids=["expired", "no response"])
async def test_a_handler_is_cancelled_when_its_message_is_lost(node, queue, renew):
    node.write(queue, [0])
    aborted = []

    async def handle(message):
        try:
            await forever()
        except asyncio.CancelledError:
            aborted.append(message.is_aborted)

    network = Network(extend=renew)
    async with AsyncClient(node.url, transport=network) as client:
        await work_until(client, queue, handle, lambda: aborted, visibility_ms=1_000)
    assert aborted == [True]
    assert network.bodies("ack") == []


def test_a_thread_sees_that_its_message_has_expired(node, queue, caplog):
    node.write(queue, [0])

    def handle(message):
        wait_until(lambda: network.bodies("extend"))
        node.http.post(f"/api/queues/{queue}/release", json={"receipts": receipts(network, "extend")[:1]})
        wait_until(lambda: message.is_aborted)
        client.stop()

    network = Network()
    with Client(node.url, transport=network) as client:
        client.work(queue, handle, visibility_ms=4_000)
    assert network.bodies("ack") == []
    assert f"aborting {queue}[0]@0, which is no longer this worker's" in caplog.text


def test_a_thread_that_hangs_does_not_hold_up_the_next_job(node, queue, caplog):
    node.write(queue, ["hangs", "next"])
    has_ended = threading.Event()
    network = Network()
    with Client(node.url, transport=network) as client:

        def handle(message):
            if message.value == "hangs":
                has_ended.wait(DEADLINE)
            else:
                client.stop()

        client.work(queue, handle, job_timeout_ms=1_000)
    has_ended.set()
    assert "job_timeout_ms" in network.bodies("release")[0]["reasons"][0]
    assert f"the handler of {queue}[0]@0 still runs" in caplog.text


async def stop(client, working):
    client.stop()
    await working


async def close(client, working):
    await client.close()
    await working


async def cancel(client, working):
    working.cancel()
    await asyncio.wait([working])


@pytest.mark.parametrize("end", [stop, close, cancel])
async def test_a_job_that_the_end_of_the_worker_interrupts_uses_no_delivery(node, queue, end):
    node.write(queue, [0])
    has_begun = asyncio.Event()

    async def handle(message):
        has_begun.set()
        await forever()

    async with AsyncClient(node.url) as client:
        working = asyncio.create_task(client.work(queue, handle, stop_timeout_ms=100))
        await has_begun.wait()
        await end(client, working)
    assert node.receive(queue)["delivery_count"] == 1


async def test_a_worker_continues_when_its_queue_gets_other_topics(node, queue):
    other = next(node.unused_topics)
    node.write(queue, ["first"])
    values = []

    def handle(message):
        values.append(message.value)
        if values == ["first"]:
            node.configure(queue, topics=[other])
            node.write(other, ["other"])

    async with AsyncClient(node.url) as client:
        await work_until(client, queue, handle, lambda: "other" in values, topics=queue)
    assert set(values) == {"first", "other"}


async def test_a_worker_ends_when_its_queue_is_deleted_and_repeats_no_job(node, queue):
    node.write(queue, ["first"])
    values = []

    def handle(message):
        values.append(message.value)
        node.http.delete(f"/api/queues/{queue}").raise_for_status()

    async with AsyncClient(node.url) as client:
        with pytest.raises(SluiceError, match="queue_not_found"):
            await asyncio.wait_for(client.work(queue, handle, topics=queue), DEADLINE)
    assert values == ["first"]


async def test_a_blocked_event_loop_is_named_in_a_warning(node, queue, caplog):
    node.write(queue, [0])
    async with AsyncClient(node.url) as client:
        await work_until(
            client, queue, lambda _: time.sleep(0.6), lambda: "blocked" in caplog.text, visibility_ms=1_000
        )
    assert "the event loop was blocked" in caplog.text


def test_a_handler_has_the_context_of_the_caller_and_can_exit(node, queue):
    node.write(queue, [0])
    code = contextvars.ContextVar("code")
    code.set(7)

    def handle(message):
        raise SystemExit(code.get())

    with Client(node.url) as client, pytest.raises(SystemExit, match="7"):
        client.work(queue, handle)


async def test_failed_jobs_share_requests_and_keep_their_own_reasons_and_delays(node, queue):
    node.configure(queue, max_deliveries=1)
    node.write(queue, range(30))
    all_running = asyncio.Barrier(30)

    async def handle(message):
        await all_running.wait()
        text = f"job {message.value}"
        raise [RuntimeError(text), Reject(text), RetryLater(600_000 + message.value)][message.value % 3]

    network = Network()
    async with AsyncClient(node.url, transport=network) as client:
        await client.work(queue, handle, concurrency=30, until="empty")
    letters = node.read(f"{queue}.dead-letters")
    assert len(letters) == 20
    assert all(letter["headers"]["sluice-detail"].endswith(f"job {letter['value']}") for letter in letters)
    assert node.http.get(f"/api/queues/{queue}").json()["delayed"] == 10
    assert len(network.bodies("release") + network.bodies("reject")) < 10


@pytest.mark.parametrize(
    ("errors", "kind", "fields"),
    [
        ([RetryLater(1), Reject("no such user")], "reject", {"reasons": ["no such user"]}),
        ([RetryLater(1), RetryLater(60000.0)], "release", {"delays_ms": [60_000]}),
        ([Reject(), OSError()], "release", {"delays_ms": [None]}),
    ],
)
async def test_the_tasks_of_a_task_group_can_decide(node, queue, errors, kind, fields):
    async def fail(error):
        raise error

    async def handle(message):
        client.stop()
        async with asyncio.TaskGroup() as group:
            for error in errors:
                group.create_task(fail(error))

    node.write(queue, [0])
    network = Network()
    async with AsyncClient(node.url, transport=network) as client:
        await client.work(queue, handle)
    assert fields.items() <= network.bodies(kind)[0].items()


@pytest.mark.parametrize(
    ("limit", "logged"), [({"visibility_ms": 1_000}, "aborting"), ({"job_timeout_ms": 1}, "still runs")]
)
def test_a_late_handler_that_never_saw_its_abort_is_acknowledged(node, queue, caplog, limit, logged):
    def handle(message):
        wait_until(lambda: logged in caplog.text)

    node.write(queue, [0])
    network = Network(extend=forever)
    with Client(node.url, transport=network) as client:
        client.work(queue, handle, until="empty", **limit)
    assert len(set(receipts(network, "ack"))) == 1


async def test_until_empty_waits_for_a_retry_even_if_a_log_handler_raises(node, queue, monkeypatch):
    # The base class raises `NotImplementedError`.
    monkeypatch.setattr(logging.getLogger("sluice_client"), "handlers", [logging.Handler()])
    node.configure(queue, backoff_ms=1_000)
    node.write(queue, [0])
    counts = []

    def handle(message):
        counts.append(message.delivery_count)
        if len(counts) == 1:
            raise RuntimeError

    async with AsyncClient(node.url) as client:
        await client.work(queue, handle, until="empty")
    assert counts == [1, 2]


async def test_the_trace_of_the_producer_continues_in_the_handler(node, queue):
    traces = []

    def handle(message):
        traces.append(trace.get_current_span().get_span_context().trace_id)

    def produce():
        with trace.use_span(trace.NonRecordingSpan(trace.SpanContext(trace_id=5, span_id=7, is_remote=False))):
            client.produce(queue, [{"value": 0}, {"value": 1, "headers": {"traceparent": b"\xff"}}])

    with Client(node.url) as client:
        produce()
        client.work(queue, handle, until="empty")
        produce()
    async with AsyncClient(node.url) as async_client:
        await async_client.work(queue, handle, until="empty")
    assert traces == [5, 0, 5, 0]


async def test_a_replayed_message_has_the_id_of_its_replay(node, queue):
    node.write(queue, [0])
    messages = []
    async with AsyncClient(node.url) as client:
        await client.work(queue, messages.append, until="empty")
        replay = {"id": "again", "from": "earliest", "until": "latest"}
        node.http.post(f"/api/queues/{queue}/replay", json=replay).raise_for_status()
        await client.work(queue, messages.append, until="empty")
    assert [message.replay for message in messages] == [None, "again"]


def test_a_handler_that_fails_because_the_client_closes_uses_no_delivery(node, queue):
    def handle(message):
        threading.Thread(target=client.close).start()
        while True:
            client.produce(output, {"value": 0})

    output = next(node.unused_topics)
    node.write(queue, [0])
    client = Client(node.url)
    with contextlib.suppress(RuntimeError):
        client.work(queue, handle)
    assert node.receive(queue)["delivery_count"] == 1


async def test_after_its_budget_a_worker_finishes_its_job_and_returns_the_others(node, queue):
    node.configure(queue, max_deliveries=1)
    node.write(queue, [1])
    wait_until(lambda: node.http.get(f"/api/queues/{queue}").json()["depth"] == 1)
    handled = []
    ends_at = time.monotonic() + 3

    async def delay_second_response(_):
        if len(network.bodies("receive")) == 1:
            return None
        node.write(queue, [2])
        message = node.receive(queue)
        await until(lambda: time.monotonic() > ends_at + 0.2)
        return httpx2.Response(200, json={"messages": [message]})

    async def handle(message):
        handled.append(message.value)
        await until(lambda: network.bodies("release"))

    network = Network(receive=delay_second_response)
    async with AsyncClient(node.url, transport=network) as client:
        await client.work(queue, handle, budget_ms=3_000, concurrency=2)
    assert handled == [1]
    assert len(receipts(network, "ack")) == 1
    assert node.receive(queue)["value"] == 2


def test_an_idle_worker_ends_with_its_budget(node, queue):
    network = Network()
    with Client(node.url, transport=network) as client:
        client.work(queue, print, budget_ms=500)
    assert max(body["timeout_ms"] for body in network.bodies("receive")) <= 500

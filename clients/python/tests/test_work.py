"""Workers: shared requests, the results of handlers, and time limits."""

import asyncio
import contextvars
import json
import os
import socket
import threading
import time

import httpx
import pytest
from sluice_client import AsyncClient, Client, Reject, RetryLater, SluiceError
from support import DEADLINE, Network, forever, until, wait_until


def receipts(network, kind):
    return [receipt for body in network.bodies(kind) for receipt in body["receipts"]]


async def work_until(client, queue, handler, condition, **options):
    working = asyncio.create_task(client.work(queue, handler, **options))
    await until(lambda: working.done() or condition())
    client.stop()
    await working


def respond(result):
    async def hook(request):
        return httpx.Response(200, json={"results": [result] * len(json.loads(request.content)["receipts"])})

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
    assert "delay_ms" not in release
    assert reason in release["reason"]
    assert f"{queue}[0]@0" in caplog.text


async def test_retry_later_uses_no_delivery(node, queue):
    node.configure(queue, max_deliveries=1)
    node.write(queue, [0])
    counts = []

    def handle(message):
        counts.append(message.delivery_count)
        raise RetryLater(10) if len(counts) < 3 else Reject("enough")

    network = Network()
    async with AsyncClient(node.url, transport=network) as client:
        await work_until(client, queue, handle, lambda: network.bodies("reject"))
    assert counts == [1, 1, 1]
    assert network.bodies("release")[0]["delay_ms"] == 10


async def test_the_result_finished_is_final(node, queue, caplog):
    node.write(queue, [0])
    network = Network(ack=respond("finished"))
    async with AsyncClient(node.url, transport=network) as client:
        await work_until(client, queue, lambda _: None, lambda: network.bodies("ack"))
    assert len(network.bodies("ack")) == 1
    assert "may come again" not in caplog.text


async def test_a_refused_acknowledgement_ends_the_worker(node, queue):
    async def deny(request):
        return httpx.Response(403, json={"type": "urn:sluice:error:access_denied", "code": "access_denied"})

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
    assert "job_timeout_ms" in network.bodies("release")[0]["reason"]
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


async def test_a_worker_continues_when_its_queue_gets_other_topics_or_is_deleted(node, queue):
    other = next(node.unused_topics)
    node.write(queue, ["first"])
    values = []

    def handle(message):
        values.append(message.value)
        if values == ["first"]:
            node.configure(queue, topics=[other])
            node.write(other, ["other"])
        elif message.value == "other":
            node.http.delete(f"/api/queues/{queue}").raise_for_status()
            node.write(queue, ["last"])

    async with AsyncClient(node.url) as client:
        await work_until(client, queue, handle, lambda: "last" in values, topics=queue)
    assert set(values) == {"first", "other", "last"}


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

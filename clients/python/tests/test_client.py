"""Token functions, consumers and streams. The scenarios in tests/checks/clients add killed nodes."""

import asyncio
import contextlib
import json
import logging
import re
import threading
from types import SimpleNamespace

import httpx2
import pytest
from sluice_client import AsyncClient, Client, RecordError, SluiceError
from support import Network, forever, until, wait_until


async def test_a_token_function_that_raises_is_a_temporary_error(node, queue, caplog):
    node.write(queue, [0])
    failures = []

    def token():
        if failures:
            raise failures.pop()
        return "secret"

    def handle(message):
        failures.append(OSError("no issuer"))
        client.stop()

    network = Network()
    async with AsyncClient(node.url, token=token, transport=network) as client:
        await client.work(queue, handle)
    assert len(network.bodies("ack")) == 1
    assert "the token function has failed: OSError('no issuer')" in caplog.text


async def test_a_token_function_can_be_async(node, topic):
    async def token():
        return "secret"

    network = Network()
    async with AsyncClient(node.url, token=token, transport=network) as client:
        await client.produce(topic, {"value": 0})
    assert network.requests[0].headers["authorization"] == "Bearer secret"


@pytest.mark.parametrize(
    ("options", "cause"),
    [
        ({"user": "alice"}, "both required"),
        ({"password": "hunter2"}, "both required"),
        ({"user": "alice", "password": "hunter2", "token": "t"}, "either"),
        ({"user": "alice:hunter2", "password": "hunter2"}, "no colon"),
    ],
)
def test_a_login_that_cannot_work_is_refused_without_its_password(options, cause):
    with pytest.raises((TypeError, ValueError), match=cause) as refusal:
        Client(**options)
    assert "hunter2" not in str(refusal.value)


async def test_a_consumer_that_awaits_a_cancelled_task_fails_at_its_record(node, topic):
    node.write(topic, [0])

    async def handle(record):
        task = asyncio.create_task(forever())
        task.cancel()
        await task

    async with AsyncClient(node.url) as client:
        with pytest.raises(RecordError, match="offset 0"):
            await client.consume(topic, handle, group=topic, auto_offset_reset="earliest")


async def test_a_commit_whose_partitions_have_moved_is_no_failure(node, topic, caplog):
    async def refuse(request):
        code = "partition_not_assigned"
        return httpx2.Response(409, json={"type": f"urn:sluice:error:{code}", "code": code})

    node.write(topic, [7])
    network = Network(commit=refuse)
    async with AsyncClient(node.url, transport=network) as client:
        await client.consume(topic, lambda record: client.stop(), group=topic, auto_offset_reset="earliest")
    assert network.bodies("commit")
    assert "cannot commit" not in caplog.text


async def test_each_session_keeps_one_connection_of_its_own(node, topic):
    """Behind a load balancer of connections, each connection can lead to another node."""
    node.write(topic, range(30))
    upstream = httpx2.URL(node.url)
    # For each connection, the sessions whose requests it has carried, and "produce".
    users = []
    closed = []

    async def pass_on(reader, writer, seen):
        with contextlib.closing(writer):
            while data := await reader.read(65_536):
                seen.update(re.findall(rb"(?:POST|GET|DELETE) /api/\S*?(session-\d|produce)", data))
                writer.write(data)

    async def relay(client_reader, client_writer):
        seen = set()
        users.append(seen)
        node_reader, node_writer = await asyncio.open_connection(upstream.host, upstream.port)
        await asyncio.gather(pass_on(client_reader, node_writer, seen), pass_on(node_reader, client_writer, set()))
        closed.append(seen)

    async def read_all(name):
        options = {"consumer_id": name, "auto_offset_reset": "earliest", "max_records": 1}
        async with contextlib.aclosing(client.records(topic, group=f"{topic}-{name}", **options)) as records:
            async for record in records:
                await client.produce(topic, {"value": name})
                if record.offset == 29:
                    return

    async with await asyncio.start_server(relay, "127.0.0.1") as server:
        async with AsyncClient(f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}") as client:
            await asyncio.gather(read_all("session-1"), read_all("session-2"))
            of_sessions = sorted(sorted(seen) for seen in users if seen - {b"produce"})
            assert of_sessions == [[b"session-1"], [b"session-2"]]
            await until(lambda: {b"session-1"} in closed and {b"session-2"} in closed)
        await until(lambda: len(closed) == len(users))


async def test_a_session_opens_a_new_connection_after_503():
    """A node that cannot reach the owner keeps the connection open."""
    connections = []

    async def serve(reader, writer):
        connections.append(writer)
        status = 503 if len(connections) == 1 else 403
        with contextlib.closing(writer):
            while data := await reader.read(65_536):
                if data.startswith(b"POST "):
                    writer.write(b"HTTP/1.1 %d No\r\ncontent-length: 0\r\n\r\n" % status)

    async with (
        await asyncio.start_server(serve, "127.0.0.1") as server,
        AsyncClient(f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}") as client,
    ):
        with pytest.raises(SluiceError, match="403"):
            await client.consume("orders", print, group="billing")


async def test_a_stream_continues_at_once_on_a_new_connection(caplog):
    """A node behind a TCP load balancer ends its streams, and keeps their connections open."""
    requests = []

    async def serve(reader, writer):
        request = await reader.readuntil(b"\r\n\r\n")
        requests.append(re.search(rb"GET (\S+)", request)[1].decode())
        place = {"topic": "orders", "partition": 0, "offset": len(requests)}
        record = {**place, "headers": {}, "cursor": f"cursor-{len(requests)}"}
        body = f"{json.dumps(record)}\n{json.dumps({'event': 'end', 'reason': 'shutting_down'})}\n".encode()
        writer.write(b"HTTP/1.1 200 OK\r\ncontent-length: %d\r\n\r\n%b" % (len(body), body))
        await reader.read()
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1") as server:
        async with AsyncClient(f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}") as client:
            async for record in client.stream("orders"):
                if record.offset == 2:
                    client.stop()
        await asyncio.get_running_loop().shutdown_asyncgens()
    assert "after=cursor-1" in requests[1]
    assert [record for record in caplog.records if record.levelno >= logging.WARNING] == []


def test_an_async_client_works_in_one_event_loop_after_another(node, topic):
    client = AsyncClient(node.url)
    for number in range(2):
        asyncio.run(client.produce(topic, {"value": number}))
    assert node.values(topic) == [0, 1]


def test_a_dropped_client_ends_its_threads(node, topic):
    before = set(threading.enumerate())
    Client(node.url).produce(topic, {"value": 0})
    wait_until(lambda: set(threading.enumerate()) <= before)


def test_a_compiled_expression_is_refused_with_advice():
    with Client() as client, pytest.raises(TypeError, match="TopicPattern"):
        client.consume(re.compile("orders-.*"), print, group="billing")


def test_calls_raise_if_the_thread_of_the_client_dies():
    async def end_thread(request):
        raise SystemExit

    with Client(transport=Network(produce=end_thread)) as client:
        for _ in range(2):
            with pytest.raises(RuntimeError, match="has died"):
                client.produce("orders", {"value": 0})


def test_a_call_on_the_thread_of_the_client_raises():
    async def call_again(request):
        client.produce("orders", {"value": 1})

    with Client(transport=Network(produce=call_again)) as client, pytest.raises(RuntimeError, match="its own thread"):
        client.produce("orders", {"value": 0})


def test_on_gap_runs_on_the_thread_of_the_caller():
    async def report_gap(request):
        return httpx2.Response(200, text='{"event": "gap"}\n')

    threads = []
    with Client(transport=Network(stream=report_gap)) as client:
        list(client.stream("orders", until="end", on_gap=lambda _: threads.append(threading.current_thread())))
    assert threads == [threading.current_thread()]


@pytest.mark.parametrize("event", ["gap", "recreated"])
def test_a_stream_that_has_missed_records_raises_without_on_gap(event):
    async def report_gap(request):
        return httpx2.Response(200, text=json.dumps({"event": event, "topic": "orders", "cursor": "behind"}) + "\n")

    with Client(transport=Network(stream=report_gap)) as client, pytest.raises(SluiceError, match="on_gap") as raised:
        list(client.stream("orders"))
    assert (raised.value.code, raised.value.problem["cursor"]) == ("records_deleted", "behind")


def test_a_consumer_logs_the_records_that_kafka_has_deleted(caplog):
    gap = {"topic": "orders", "partition": 0, "from": 10, "to": 15}
    record = {"topic": "orders", "partition": 0, "offset": 15, "timestamp": 0, "key": None, "value": 1, "headers": {}}

    async def respond(request):
        return httpx2.Response(200, json={"cursor": "c", "records": [record], "gaps": [gap], "offsets": {}})

    with Client(transport=httpx2.MockTransport(respond)) as client:
        client.consume("orders", lambda _: client.stop(), group="billing")
    assert caplog.text.count(str(gap)) == 1


def test_a_job_ends_when_its_group_has_caught_up_and_commits_what_it_has_skipped(node, topic):
    node.write(topic, [{"n": 1}, {"n": 1}, {"n": 2}])
    options = {"group": topic, "auto_offset_reset": "earliest", "until": "caught_up"}
    with Client(node.url) as client:
        assert [record.offset for record in client.records(topic, filter={"value": {"/n": "1"}}, **options)] == [0, 1]
        node.write(topic, [{"n": 3}])
        assert [record.offset for record in client.records(topic, **options)] == [3]
        with pytest.raises(ValueError, match='until must be "caught_up"'):
            client.consume(topic, print, group=topic, until="empty")


def test_pages_continue_at_their_cursor(node, topic):
    node.write(topic, range(4))
    options = {"partition": 0, "offset": 1, "start": "earliest", "max_records": 2}
    with Client(node.url) as client:
        first = client.read_page(topic, **options)
        second = client.read_page(topic, after=first.cursor, **options)
    pages = [([record.value for record in page.records], page.has_more) for page in (first, second)]
    assert pages == [([1, 2], True), ([3], False)]


@pytest.mark.parametrize(("seconds", "options", "size"), [(0, {}, 2_000), (1, {}, 500), (0, {"max_records": 600}, 600)])
def test_polls_grow_only_for_a_fast_handler(node, topic, monkeypatch, seconds, options, size):
    node.write(topic, range(3))
    clock = SimpleNamespace(now=0, monotonic=lambda: clock.now)
    monkeypatch.setattr("sluice_client._session.time", clock)

    def handle(record):
        clock.now += seconds

    network = Network()
    with Client(node.url, transport=network) as client:
        client.consume(topic, handle, group=topic, auto_offset_reset="earliest", until="caught_up", **options)
    assert network.bodies("consume")[-1]["max_records"] == size


def test_a_transport_of_another_library_is_refused_with_advice():
    with pytest.raises(TypeError, match="httpx2"):
        Client(transport=object())


@pytest.mark.parametrize(("host", "is_compressed"), [("localhost", False), ("[::1]", False), ("localhost.test", True)])
def test_only_a_node_on_another_machine_compresses_records(node, topic, host, is_compressed):
    node.write(topic, range(100))
    address = httpx2.URL(node.url)
    encodings = []

    async def redirect(request):
        request.url = request.url.copy_with(host=address.host, port=address.port)
        request.headers["host"] = address.netloc.decode()

    async def note(response):
        encodings.append(response.headers.get("content-encoding"))

    with Client(f"http://{host}", transport=Network(records=redirect), event_hooks={"response": [note]}) as client:
        assert len(client.read_page(topic, start="earliest", max_records=100).records) == 100
    assert encodings == ["zstd" if is_compressed else None]

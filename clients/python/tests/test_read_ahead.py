"""A consumer that reads ahead keeps its promises."""

import contextlib
import itertools
import json
from types import SimpleNamespace

import httpx2
import pytest
from sluice_client import AsyncClient, Client, RecordError
from support import Network, kind_of

BACKLOG = 10_000


@pytest.fixture
def clock(monkeypatch):
    """Only the test lets time pass, so that a handler is fast on any machine."""
    clock = SimpleNamespace(now=0, monotonic=lambda: clock.now)
    for module in ("_session", "_read_ahead"):
        monkeypatch.setattr(f"sluice_client.{module}.time", clock)
    return clock


@pytest.fixture
def options(node, topic, clock):
    """Writes a backlog, and returns the options that read it."""
    node.write(topic, range(BACKLOG))
    return {"group": topic, "consumer_id": topic, "auto_offset_reset": "earliest"}


class Recorder(Network):
    """Also records the polls that read ahead, and where their responses begin."""

    def __init__(self, **before):
        super().__init__(**before)
        self.polls_ahead = []
        self.first_offsets_ahead = []

    async def handle_async_request(self, request):
        if kind_of(request) != "consume" or (body := json.loads(request.content))["commit"]:
            return await super().handle_async_request(request)
        self.polls_ahead.append(body)
        response = await super().handle_async_request(request)
        if response.is_success:
            records = json.loads(await response.aread())["records"]
            self.first_offsets_ahead += [record["offset"] for record in records[:1]]
        return response


def read_backlog(node, topic, network, options, handle=lambda: None):
    """Returns the offsets that the handler has got."""
    offsets = []
    with Client(node.url, transport=network) as client:
        for record in client.records(topic, **options):
            offsets.append(record.offset)
            handle()
            if record.offset == BACKLOG - 1:
                client.stop()
    return offsets


def first_offset(node, topic):
    """Returns where the group continues."""
    with Client(node.url) as client, contextlib.closing(client.records(topic, group=topic)) as records:
        return next(records).offset


async def test_nothing_is_committed_before_its_handler_has_returned(node, topic, options):
    network = Recorder()
    offsets = []

    def handle(record):
        offsets.append(record.offset)
        if record.offset % 500 == 0:
            committed = node.http.get(f"/api/consumers/{topic}").raise_for_status().json()["committed"]
            assert committed.get(topic, {}).get("0", 0) <= record.offset
        if record.offset == BACKLOG - 1:
            client.stop()

    async with AsyncClient(node.url, transport=network) as client:
        await client.consume(topic, handle, **options)
    assert offsets == list(range(BACKLOG))
    assert network.polls_ahead


@pytest.mark.parametrize("fails", [True, False])
def test_the_end_of_a_call_commits_exactly_what_is_processed(node, topic, options, fails):
    network = Recorder()
    offsets = []

    def handle(record):
        if record.offset in network.first_offsets_ahead:
            if fails:
                raise RuntimeError
            client.stop()
        offsets.append(record.offset)

    ending = pytest.raises(RecordError) if fails else contextlib.nullcontext()
    with Client(node.url, transport=network) as client, ending:
        client.consume(topic, handle, until="caught_up", **options)
    assert len(offsets) < BACKLOG
    assert first_offset(node, topic) == len(offsets)


def test_a_handler_that_becomes_slow_gets_no_old_response(node, topic, options, clock):
    network = Recorder()

    def handle():
        if network.polls_ahead:
            clock.now += 0.01

    assert read_backlog(node, topic, network, options, handle) == list(range(BACKLOG))
    [ahead] = network.polls_ahead
    polls = network.bodies("consume")
    following = polls[polls.index(ahead) + 1]
    assert (following["after"], following["commit"], following["max_records"]) == (ahead["after"], True, 500)


def test_an_ordinary_poll_follows_one_that_has_failed(node, topic, options):
    async def refuse_first(request):
        if len(network.polls_ahead) == 1 and not json.loads(request.content)["commit"]:
            return httpx2.Response(503)

    network = Recorder(consume=refuse_first)
    assert read_backlog(node, topic, network, options) == list(range(BACKLOG))
    assert network.polls_ahead


@pytest.mark.parametrize(("seconds", "limit"), [(0.001, {}), (0, {"max_records": 1_000})])
def test_every_poll_commits_for_a_slow_handler_and_with_max_records(node, topic, options, clock, seconds, limit):
    def handle():
        clock.now += seconds

    network = Recorder()
    read_backlog(node, topic, network, options | limit, handle)
    assert network.polls_ahead == []


def test_a_poll_commits_when_half_a_second_has_passed(node, topic, options, clock):
    async def delay(request):
        if not json.loads(request.content)["commit"]:
            clock.now += 0.6

    network = Recorder(consume=delay)
    read_backlog(node, topic, network, options)
    commits = [body["commit"] for body in network.bodies("consume")]
    assert False in commits
    assert (False, False) not in itertools.pairwise(commits)

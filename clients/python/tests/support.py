"""What the tests have in common."""

import asyncio
import json
import time
from collections.abc import Iterator
from dataclasses import dataclass

import httpx2

# Seconds.
DEADLINE = 60


@dataclass
class Node:
    url: str
    http: httpx2.Client
    unused_topics: Iterator[str]

    def configure(self, queue, **settings):
        self.http.put(f"/api/queues/{queue}", json={"topics": [queue], **settings}).raise_for_status()

    def write(self, topic, values):
        records = [{"value": value} for value in values]
        self.http.post(f"/api/topics/{topic}/produce", json={"records": records}).raise_for_status()

    def read(self, topic, value_format="json"):
        query = {"from": "earliest", "until": "end", "value_format": value_format}
        response = self.http.get(
            f"/api/topics/{topic}/stream", params=query, headers={"accept": "application/x-ndjson"}
        )
        return [json.loads(line) for line in response.raise_for_status().content.splitlines()]

    def values(self, topic):
        return [record["value"] for record in self.read(topic)]

    def receive(self, queue):
        """Waits for a message, as another worker."""
        messages = []

        def has_message():
            response = self.http.post(f"/api/queues/{queue}/receive", json={"value_format": "json"})
            messages.extend(response.raise_for_status().json()["messages"])
            return messages

        wait_until(has_message)
        return messages[0]


class Network(httpx2.AsyncHTTPTransport):
    """Records the requests to the node. `before` has an async function for some kinds of request (the last part
    of the path), which gets each one first, and can delay it, raise, or return a response in the node's place."""

    def __init__(self, **before):
        super().__init__()
        self.before = before
        self.requests = []
        self.local_addresses = set()

    async def handle_async_request(self, request):
        self.requests.append(request)
        hook = self.before.get(kind_of(request))
        if hook and (response := await hook(request)):
            return response
        response = await super().handle_async_request(request)
        self.local_addresses.add(response.extensions["network_stream"].get_extra_info("client_addr"))
        return response

    def bodies(self, kind):
        return [json.loads(request.content) for request in self.requests if kind_of(request) == kind]


def kind_of(request):
    return request.url.path.rpartition("/")[2]


def wait_until(condition):
    deadline = time.monotonic() + DEADLINE
    while not condition():
        assert time.monotonic() < deadline, "the condition was not met in time"
        time.sleep(0.02)


async def until(condition):
    while not condition():
        await asyncio.sleep(0.02)


async def forever(*_):
    await asyncio.Event().wait()

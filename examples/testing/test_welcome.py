"""Tests a worker against a real node, with pytest. `sluice` must be on the path, or in the variable SLUICE."""

import os
import re
import subprocess

import httpx2
import pytest
from sluice_client import Client, Reject


def welcome(client, message):
    """The service: it turns each signup into an email."""
    if "email" not in message.value:
        raise Reject("the signup has no email address")
    client.produce("emails", {"value": {"to": message.value["email"]}})


@pytest.fixture
def url():
    """A node with empty topics, on free ports."""
    command = [os.getenv("SLUICE", "sluice"), "dev", "--http=127.0.0.1:0", "--admin=127.0.0.1:0"]
    command += ["--topic=signups:1", "--topic=emails:1"]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True) as node:
        try:
            yield next(match[1] for line in node.stdout if (match := re.search(r"API +(http\S+)", line)))
        finally:
            node.terminate()


def test_only_a_signup_with_an_address_gets_an_email(url):
    # Without retries, a handler that fails does not keep the test waiting.
    settings = {"topics": ["signups"], "max_deliveries": 1}
    httpx2.put(f"{url}/api/queues/welcome", json=settings, timeout=30).raise_for_status()
    with Client(url) as client:
        client.produce("signups", [{"value": {"email": "ada@example.com"}}, {"value": {"name": "Bob"}}])

        client.work("welcome", lambda message: welcome(client, message), until="empty")

        def values(topic):
            return [record.value for record in client.stream(topic, start="earliest", until="end")]

        assert values("emails") == [{"to": "ada@example.com"}]
        assert values("welcome.dead-letters") == [{"name": "Bob"}]

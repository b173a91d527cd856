"""The tests share one `sluice dev`. `make clients` runs them, and so does `SLUICE=target/debug/sluice pytest`."""

import asyncio
import inspect
import os
import re
import subprocess
from pathlib import Path

import httpx2
import pytest
from support import DEADLINE, Node, wait_until

TOPICS = [f"test-{number}" for number in range(150)]


@pytest.fixture(scope="session")
def node(tmp_path_factory):
    folder = tmp_path_factory.mktemp("node")
    command = [Path(os.environ["SLUICE"]).resolve(), "dev", "--http", "127.0.0.1:0", "--admin", "127.0.0.1:0"]
    command += [f"--topic={topic}:1" for topic in TOPICS]
    log = folder / "node.log"
    with log.open("w") as output:
        process = subprocess.Popen(command, cwd=folder, stdin=subprocess.DEVNULL, stdout=output, stderr=output)

    def announcement():
        assert process.poll() is None, log.read_text()
        return re.search(r"API +(http\S+)\n", log.read_text())

    try:
        wait_until(announcement)
        url = announcement()[1]
        with httpx2.Client(base_url=url, timeout=DEADLINE, trust_env=False) as http:
            yield Node(url, http, iter(TOPICS))
    finally:
        process.kill()
        process.wait()


@pytest.fixture
def topic(node):
    """An empty topic with one partition."""
    return next(node.unused_topics)


@pytest.fixture
def queue(node, topic):
    """A queue that reads `topic` and has its name. A message that has failed does not come again in time."""
    node.configure(topic, backoff_ms=300_000)
    return topic


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem):
    """Runs each async test in an event loop of its own, with a deadline."""
    test = pyfuncitem.obj
    if not inspect.iscoroutinefunction(test):
        return None
    arguments = {name: pyfuncitem.funcargs[name] for name in inspect.signature(test).parameters}
    asyncio.run(asyncio.wait_for(test(**arguments), DEADLINE))
    return True

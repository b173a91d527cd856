"""The library in whole programs: forks, gevent, Django under gunicorn, and signals."""

import contextlib
import os
import signal
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import httpx2
import pytest
from support import DEADLINE

PROGRAMS = Path(__file__).parent / "programs"


@contextlib.contextmanager
def running(node, topic, *arguments, **options):
    env = {**os.environ, "SLUICE_URL": node.url, "TOPIC": topic, "PYTHONDONTWRITEBYTECODE": "1"}
    command = [sys.executable, *arguments]
    with subprocess.Popen(command, cwd=PROGRAMS, env=env, text=True, start_new_session=True, **options) as process:
        try:
            yield process
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


@pytest.mark.parametrize("concurrency", ["threads", "gevent"])
def test_parent_and_child_both_use_a_client_after_a_fork(node, topic, concurrency):
    with running(node, topic, "forking.py", concurrency) as program:
        assert program.wait(DEADLINE) == 0
    assert sorted(node.values(topic)) == ["after", "before"] + ["child"] * 20 + ["parent"] * 20


@pytest.mark.parametrize("options", ["-k gevent", "--preload", "-k gevent --preload -c patch_first.py"])
def test_one_client_serves_django_under_gunicorn(node, topic, options):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        arguments = [
            "-m",
            "gunicorn",
            "--no-control-socket",
            "--bind",
            f"fd://{listener.fileno()}",
            *options.split(),
            "django_site",
        ]
        with (
            running(node, topic, *arguments, pass_fds=[listener.fileno()]),
            httpx2.Client(base_url=url, timeout=DEADLINE, trust_env=False) as http,
            ThreadPoolExecutor(8) as pool,
        ):
            responses = list(pool.map(http.get, ["/order", "/unrelated"] * 10))
    assert [response.status_code for response in responses] == [200] * 20
    assert sorted(node.values(topic)) == ["order"] * 10 + ["start"]


def test_sigterm_ends_a_worker_whose_handler_hangs(node, queue):
    node.write(queue, [0])
    with running(node, queue, "hanging_worker.py", stderr=subprocess.PIPE) as program:
        _, log = program.communicate(timeout=DEADLINE)
    assert program.returncode == 0
    assert f"aborting {queue}[0]@0: the job has not ended within stop_timeout_ms" in log
    assert node.receive(queue)["delivery_count"] == 1


def test_a_log_handler_can_use_the_database_of_django_and_the_client(node, queue):
    node.write(queue, range(2))
    logs = next(node.unused_topics)
    with running(node, queue, "logging_worker.py", logs) as program:
        assert program.wait(DEADLINE) == 0
    assert f"the handler has failed for {queue}[0]@0" in node.values(logs)


def test_calls_succeed_during_the_exit(node, topic):
    with running(node, topic, "exiting.py") as program:
        assert program.wait(DEADLINE) == 0
    assert node.values(topic) == ["unfinished", "last"]


def test_a_child_can_use_the_client_after_a_fork_during_the_first_call(node, topic):
    with running(node, topic, "forking_early.py") as program:
        assert program.wait(DEADLINE) == 0
    assert sorted(node.values(topic)) == ["child", "parent"]

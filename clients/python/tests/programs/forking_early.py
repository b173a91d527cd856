"""Forks during the first call, while the thread of the client is importing a module."""

import os
import sys
import threading

from sluice_client import Client

is_importing = threading.Event()
is_forking = threading.Event()


def hold_import(event, arguments):
    if event == "import" and arguments[0].startswith("httpcore2."):
        is_importing.set()
        is_forking.wait()


sys.addaudithook(hold_import)
os.register_at_fork(before=is_forking.set)
client = Client(os.environ["SLUICE_URL"])
topic = os.environ["TOPIC"]
threading.Thread(target=client.produce, args=[topic, {"value": "parent"}]).start()
is_importing.wait()
if child := os.fork():
    os.waitpid(child, 0)
else:
    client.produce(topic, {"value": "child"})

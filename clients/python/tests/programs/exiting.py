"""Exits while a call of a daemon thread is unfinished, and produces again in the last function of `atexit`."""

import asyncio
import atexit
import os
import threading

topic = os.environ["TOPIC"]
atexit.register(lambda: client.produce(topic, {"value": "last"}))

from sluice_client import Client

has_begun = threading.Event()


async def slow_network(request):
    has_begun.set()
    await asyncio.sleep(0.2)


client = Client(os.environ["SLUICE_URL"], event_hooks={"request": [slow_network]})
threading.Thread(target=client.produce, args=[topic, {"value": "unfinished"}], daemon=True).start()
has_begun.wait()

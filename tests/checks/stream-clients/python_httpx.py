"""Prints the value of each record, with httpx-sse. That library leaves reconnecting to its user."""

import json
import sys
import time

import httpx
from httpx_sse import connect_sse

headers = {}
with httpx.Client(timeout=30, trust_env=False) as client:
    while True:
        try:
            with connect_sse(client, "GET", sys.argv[1], headers=dict(headers)) as source:
                for event in source.iter_sse():
                    if event.id:
                        headers["Last-Event-ID"] = event.id
                    if event.event == "message":
                        print("value", json.loads(event.data)["value"], flush=True)
        except httpx.TransportError:
            time.sleep(1)

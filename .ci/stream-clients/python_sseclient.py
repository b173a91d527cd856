"""Prints the value of each record, with sseclient."""

import json
import sys

from sseclient import SSEClient

# The library notices the end of a stream only when the connection is closed.
for event in SSEClient(sys.argv[1], headers={"Connection": "close"}):
    if event.event == "message":
        print("value", json.loads(event.data)["value"], flush=True)

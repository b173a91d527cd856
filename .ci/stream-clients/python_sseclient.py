"""Prints the value of each record, with sseclient."""

import json
import sys

from sseclient import SSEClient

for event in SSEClient(sys.argv[1]):
    if event.event == "message":
        print("value", json.loads(event.data)["value"], flush=True)

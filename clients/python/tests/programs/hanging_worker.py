"""A worker whose handler never returns."""

import os
import threading

from sluice_client import Client


def hang(message):
    print("working", flush=True)
    threading.Event().wait()


Client(os.environ["SLUICE_URL"]).work(os.environ["TOPIC"], hang, stop_timeout_ms=100)

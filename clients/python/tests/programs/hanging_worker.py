"""A worker whose handler never returns. SIGTERM arrives on the handler's thread, as it can in any program."""

import os
import signal
import threading

from sluice_client import Client


def hang(message):
    signal.raise_signal(signal.SIGTERM)
    threading.Event().wait()


Client(os.environ["SLUICE_URL"]).work(os.environ["TOPIC"], hang, stop_timeout_ms=100)

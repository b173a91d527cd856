"""A worker whose first job fails. All log records go to Django's database and to the topic in the argument."""

import logging
import os
import sys
import threading

from django.conf import settings
from django.db import connection
from sluice_client import Client

settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}})
client = Client(os.environ["SLUICE_URL"])
is_logged = threading.Event()


class Handler(logging.Handler):
    def emit(self, record):
        with connection.cursor() as cursor:
            cursor.execute("select 1")
        client.produce(sys.argv[1], {"value": record.getMessage()})
        if record.exc_info:
            is_logged.set()


def handle(message):
    if message.offset == 0:
        raise RuntimeError
    is_logged.wait()
    client.stop()


# At this level, asyncio, httpx2 and httpcore2 log too.
logging.basicConfig(level=logging.DEBUG, handlers=[Handler()])
client.work(os.environ["TOPIC"], handle)

"""Prints the values of a user's topic for check-credentials. reader.mjs does the same.

reader.py URL USER consume|work token|password FILE"""

import sys
from pathlib import Path

from sluice_client import Client, Record

url, user, call, kind, file = sys.argv[1:]
secret = Path(file).read_text


def handle(record: Record) -> None:
    print(f"handled {record.value}", flush=True)


with Client(url, token=secret) if kind == "token" else Client(url, user=user, password=secret) as client:
    if call == "consume":
        client.consume(user, handle, group=user, auto_offset_reset="earliest")
    else:
        client.work(user, handle, topics=user)

"""Prints the value of each record, without a library for SSE. The arguments are httpx or requests, and the URL."""

import contextlib
import json
import sys
import time

import httpx
import requests


def lines(library, url, headers):
    if library == "httpx":
        with httpx.stream("GET", url, headers=headers, timeout=30) as response:
            yield from response.iter_lines()
    else:
        with requests.get(url, headers=headers, timeout=30, stream=True) as response:
            yield from response.iter_lines(chunk_size=1, decode_unicode=True)


headers = {}
while True:
    fields = {}
    with contextlib.suppress(httpx.TransportError, requests.RequestException):
        for line in lines(*sys.argv[1:], dict(headers)):
            name, _, fields[name] = line.partition(": ")
            if not line:
                if "data" in fields and "event" not in fields:
                    print("value", json.loads(fields["data"])["value"], flush=True)
                    headers["Last-Event-ID"] = fields["id"]
                fields = {}
    time.sleep(1)

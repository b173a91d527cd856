"""Stands in for a payment provider: sends signed webhooks for an order every two seconds, and refunds every third."""

import hmac
import itertools
import json
import os
import time
from pathlib import Path

import httpx2

ITEMS = [("Teapot", 34), ("Green tea", 8.5), ("Two cups", 19), ("Kettle", 52), ("Tea strainer", 6.9)]


def send(event):
    body, now = json.dumps(event), int(time.time())
    signature = hmac.new(Path("webhook-secret").read_bytes(), f"{now}.{body}".encode(), "sha256").hexdigest()
    headers = {"Content-Type": "application/json", "Stripe-Signature": f"t={now},v1={signature}"}
    url = os.environ["SLUICE_URL"] + "/api/topics/payments/ingest"
    httpx2.post(url, content=body, headers=headers, timeout=40).raise_for_status()


for number, customer, (item, total) in zip(
    itertools.count(1), itertools.cycle(["alice", "bob"]), itertools.cycle(ITEMS)
):
    event = {"customer": customer, "order": {"id": number, "item": item, "total": total}}
    send({"type": "payment.succeeded", **event})
    if number % 3 == 0:
        send({"type": "payment.refunded", **event})
    time.sleep(2)

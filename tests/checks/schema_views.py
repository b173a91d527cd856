"""The case of tests/checks/check-console in which keys and values have schemas, in a real schema registry."""

import json

import live
from live import say
from previews import Queue

TOPICS = {"contracts": 1}
FIELDS = [{"name": "customer", "type": "string"}, {"name": "seats", "type": "int"}]


def check(harness, clients, page):
    say("views with schemas")
    body = {
        "register_key_schema": {"schema": '"string"'},
        "register_value_schema": {"schema": json.dumps({"type": "record", "name": "Contract", "fields": FIELDS})},
        "records": [{"key": f"contract-{seats}", "value": {"customer": "initech", "seats": seats}} for seats in (7, 8)],
    }
    path = "topics/contracts/produce?key_format=avro&value_format=avro"
    live.wait("the contracts are written", lambda: clients.ask(path, body), 90)
    page.open("topics/contracts", "contract-7", "initech")

    queue = Queue(harness, clients, "contracts")
    queue.finish("reject", queue.receive(2), reason="No such plan")
    page.open("queues/contracts?tab=dead_letters&key=contract-7", "No such plan\t1\t", "initech")
    page.look("schema-dead-letters")
    page.use("td a", "contracts / 0 / 0")
    page.sees("contract-7", '"seats": 7')
    page.look("schema-message")
    queue.delete()

    clients.subscribe("legal-1", "legal", "contracts")
    page.open("groups/legal?topic=contracts&partition=0", "contract-7", "initech")
    page.open("sessions/legal-1")
    page.use("button", "End session")
    page.confirm("End the session legal-1")
    page.close("has ended.")
    page.sees("on-call has ended it.")

"""The case of tests/checks/check-console that creates, changes, empties and deletes a topic."""

import json

import live
from console import KEYS, MARKUP, Clients, Console, admin
from live import say

TOPIC = "managed.refunds"


def open_setting(page: Console, name: str) -> None:
    script = f"""[...document.querySelectorAll('tr')].find(it => it.cells[0].innerText === {json.dumps(name)})
        ?.querySelector('button').click() ?? !!document.querySelector('dialog')"""
    live.wait(f"the dialog for {name} is open", lambda: page.browser.run(script), 30)
    page.sees(f"Change {name} of {TOPIC}?", within="dialog")


def created_again(harness: live.Harness, clients: Clients, page: Console) -> None:
    """The dialog names a group with unread records, and leaves a later topic with the same name alone."""
    live.wait("records are written", lambda: clients.produce(TOPIC, [{"partition": 0, "value": 1}] * 3), 60)
    offsets = {"offsets": {TOPIC: {"0": 1}}, "create": True}
    reset = lambda: admin(harness, "POST", "groups/refunders/reset-offsets", offsets)["complete"]
    live.wait("the group has its offset", reset, 60)
    page.use("button", "Delete")
    page.sees("The group refunders has up to 2 unread records.", within="dialog")
    page.type("dialog [name=name]", TOPIC)
    page.look("delete-topic")
    admin(harness, "DELETE", "groups/refunders")
    admin(harness, "DELETE", f"topics/{TOPIC}")
    admin(harness, "POST", "topics", {"topic": TOPIC, "partitions": 1})
    page.confirm("with all its records?")
    page.close("Nothing was changed.", "Another one may have its name.")
    page.sees("Partitions\n1\n")


def check(harness: live.Harness, clients: Clients, page: Console) -> None:
    say("creating, changing and deleting a topic")
    page.open("topics", "Create a topic")
    page.use("button", "Create a topic")
    page.type("dialog [name=topic]", TOPIC)
    page.type("dialog [name=partitions]", "2")
    page.confirm("Create a topic?")
    page.sees(TOPIC, "All settings have the brokers' defaults.")

    page.use("button", "Add partitions")
    page.sees("Most keys will move", within="dialog")
    page.choose("dialog [name=partitions]", "300")
    page.confirm("Add partitions")
    page.sees("at most 100 partitions", within="dialog")
    page.choose("dialog [name=partitions]", "3")
    page.confirm("Add partitions")
    page.close("The topic has 3 partitions.")

    page.use("button", "Show all")
    open_setting(page, "compression.type")
    page.choose("dialog [name=value]", MARKUP)
    page.confirm("Change")
    page.sees("Kafka refuses", MARKUP, within="dialog")
    page.choose("dialog [name=value]", "zstd")
    page.confirm("Change")
    page.close("compression.type is zstd.")
    open_setting(page, "retention.ms")
    page.choose("dialog [name=value]", "3.94d")
    page.confirm("Change")
    page.close("retention.ms is 340416000 (3 d 22 h 33 min 36 s).")
    page.sees("Retention\n3 d 22 h 33 min 36 s")
    page.use("button", "Hide defaults")
    page.sees("zstd", without="segment.bytes")
    page.look("topic-settings")
    open_setting(page, "compression.type")
    page.browser.run("document.querySelector('dialog [name=reset]').click()")
    page.confirm("Change")
    page.close("compression.type is producer.")

    page.use("button", "Empty")
    page.type("dialog [name=name]", TOPIC)
    page.confirm("Delete all records")
    page.close(f"The records of {TOPIC} are deleted.")
    created_again(harness, clients, page)

    queue = f"{harness.nodes[0].url}/api/queues/managed"
    headers = {"Authorization": f"Bearer {KEYS['shop']}"}
    live.wait("the queue exists", lambda: live.request("PUT", queue, {"topics": [TOPIC]}, headers)[0] == 200, 60)
    page.use("button", "Delete")
    page.type("dialog [name=name]", TOPIC)
    page.confirm("with all its records?")
    page.sees("is used by the queue managed", within="dialog")
    page.browser.run("document.querySelector('dialog [name=force]').click()")
    page.confirm("with all its records?")
    page.close(f"{TOPIC} is deleted.")
    live.wait("the queue is deleted", lambda: live.request("DELETE", queue, None, headers)[0] == 204, 60)
    page.sees("Create a topic", without=TOPIC + "\t")

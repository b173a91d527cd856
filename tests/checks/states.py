"""Cases of tests/checks/check-console in which a view could show something that is not true, or offer no way on."""

import contextlib

import live
from console import admin
from live import Failure, say
from previews import Queue
from queue_tasks import WEEK_MS

TOPICS = {"stock": 2, "returns": 1, "alarms": 1}


def check(harness, clients, page):
    say("states, and ways out of them")
    groups(harness, clients, page)
    queue = Queue(harness, clients, "alarms")
    failed_search(queue, page)
    phone(page)
    events(queue, clients, page)
    hidden_tab(harness, page)


def groups(harness, clients, page):
    page.open("groups/stokc", "There is no such group.")

    clients.subscribe("idle-1", "idle", "returns")
    admin(harness, "POST", "consumers/idle-1@shop/end")
    page.open("groups/idle", "The group has no members.")
    page.use("button", "Delete")
    page.confirm("It has no offsets.")
    page.close("The group idle is deleted.")
    page.sees("Other groups in Kafka")
    page.open("groups/idle", "There is no such group.")

    # The group has an offset in one partition of stock. Its last session has read another topic.
    records = [{"partition": partition, "value": 1} for partition in (0, 0, 1, 1)]
    live.wait("records are written", lambda: clients.produce("stock", records), 60)
    offsets = {"offsets": {"stock": {"0": 2}}, "create": True}
    live.wait(
        "the group has its offset",
        lambda: admin(harness, "POST", "groups/stock/reset-offsets", offsets)["complete"],
        60,
    )
    page.open("groups/stock", "Offsets")
    page.use("button", "Take over with a queue")
    page.choose("dialog [name=order]", "none")
    page.choose("dialog [name=name]", "stock jobs")
    page.confirm("Take over with a queue?")
    page.sees("Name ", within="dialog .error")
    page.choose("dialog [name=name]", "stock-jobs")
    page.confirm("Take over with a queue?")
    page.sees("Start has no offset", "in Missing offsets", within="dialog .error", without="start.offsets")
    page.type("dialog [name=offsets]", "stock / 1 / 1")
    page.look("missing-offsets")
    page.confirm("Take over with a queue?")
    page.sees("Depth\n1\n")
    admin(harness, "DELETE", "queues/stock-jobs")

    clients.subscribe("stock-1", "stock", "returns")
    admin(harness, "POST", "consumers/stock-1@shop/end")
    page.open("groups/stock", "returns / 0", "Other offsets", "stock / 0\t2")
    page.look("other-offsets")
    page.use("button", "Delete")
    page.confirm("Its offsets in stock will be lost.")
    page.close("The group stock is deleted.")
    page.sees("Other groups in Kafka")


@contextlib.contextmanager
def unreachable(page, pattern):
    page.browser.call("Network.enable")
    page.browser.call("Network.setBlockedURLs", urls=[pattern])
    yield
    page.browser.call("Network.disable")


def failed_search(queue, page):
    queue.produce(["wake-up", "bedtime"], delay_ms=WEEK_MS)
    page.open("queues/alarms?tab=messages", "wake-up")
    with unreachable(page, "*/messages?*"):
        page.browser.run("document.dispatchEvent(new Event('visibilitychange'))")
        page.sees("This is the state of", "wake-up")
        page.look("stale-rows")
        page.type("[name=key]", "bedtime")
        page.sees("The node is not responding.", without="wake-up")

    page.open("events", "Queue created")
    with unreachable(page, "*/api/events?*"):
        page.type("[name=queue]", "other")
        page.sees("There is no data yet.", without="Queue created")
    page.sees("No event matches.")


def phone(page):
    def expect_in_view(selector, text):
        script = f"""[...document.querySelectorAll('{selector}')].map(it => it.getBoundingClientRect())
            .every(box => box.width > 0 && box.right <= innerWidth)"""
        page.sees(text)
        if not page.browser.run(script):
            raise Failure(f"{text!r} is out of view on a phone")

    page.show_as("light", "phone")
    page.open("queues", "alarms")
    expect_in_view("td:nth-child(2)", "State")
    page.open("runbook/My session has vanished")
    expect_in_view("td:last-child", "session_timeout")
    page.look("runbook-table")


def events(queue, clients, page):
    """An application cancels on the client port. Its first cancels are events, and a flood of them is not."""
    keys = [f"alarm-{number}" for number in range(12)]
    queue.produce(keys, delay_ms=WEEK_MS)
    for key in keys:
        clients.ask("queues/alarms/cancel", {"key": key})
    for action in ("pause", "pause", "resume"):
        admin(queue.harness, "POST", f"queues/alarms/{action}")
    queue.delete()
    page.open(
        "events?queue=alarms", *(f"on-call has {deed} it" for deed in ("created", "paused", "resumed", "deleted"))
    )
    shown = page.text()
    if shown.count("shop has cancelled 1 of its messages, selected by key.") != 10 or shown.count("has paused") != 1:
        raise Failure(f"there must be ten events of cancels, and one of a pause: {shown}")


def hidden_tab(harness, page):
    def has_stream():
        return admin(harness, "GET", "streams?search=returns")["total"] > 0

    page.open("topics/returns", "Live view")
    live.wait("the page has a stream", has_stream, 30)
    window = page.browser.call("Browser.getWindowForTarget")["windowId"]
    page.browser.call("Browser.setWindowBounds", windowId=window, bounds={"windowState": "minimized"})
    live.wait("the hidden page has no stream", lambda: not has_stream(), 30)
    page.browser.call("Browser.setWindowBounds", windowId=window, bounds={"windowState": "normal"})
    live.wait("the page has a stream again", has_stream, 30)


def check_without_quorum(harness, page, survivor):
    """Kills the other nodes. The page is that of `survivor`."""
    page.open("overview", "Nodes")
    for node in harness.nodes:
        if node is not survivor:
            node.kill()

    def is_true():
        nodes = page.text(".columns table")
        return nodes.count("Alive") == 1 and "Not responding" in nodes

    live.wait("only the node of the page is shown as alive", is_true, 60)
    page.look("no-quorum")

"""What somebody on call does with a queue, for tests/checks/check-console: take over a group, find an order, free a hung
job, sort out dead letters, replay, cancel an import, and hand the group back."""

import time

import live
from console import KEYS, MARKUP, admin
from live import Failure, say

TOPICS = {"bills": 1}
# The group has committed so many bills.
COMMITTED = 5
DECLINED = 60
WEEK_MS = 7 * 86_400_000


class Worker:
    def __init__(self, clients, name, queue="bills"):
        self.clients = clients
        self.queue = queue
        self.name = name

    def receive(self, count):
        """Returns exactly so many messages."""
        messages = []

        def has_all():
            body = {"worker": self.name, "max_records": count - len(messages), "timeout_ms": 5000}
            response = self.clients.ask(f"queues/{self.queue}/receive", body | {"visibility_ms": 3_000_000})
            messages.extend((response or {}).get("messages", []))
            return len(messages) == count

        live.wait(f"{self.name} has {count} messages", has_all, 90)
        return messages

    def expect(self, *keys):
        messages = self.receive(len(keys))
        if sorted(it["key"] for it in messages) != sorted(keys):
            raise Failure(f"{self.name} has got {messages}, and not {keys}")
        return messages

    def finish(self, action, messages, **fields):
        body = {"receipts": [it["receipt"] for it in messages], **fields}
        live.wait(f"{action} succeeds", lambda: self.clients.ask(f"queues/{self.queue}/{action}", body), 60)


def check(harness, clients, page):
    say("the tasks of a queue")
    headers = {"Authorization": f"Bearer {KEYS['on-call']}"}
    url = f"{harness.nodes[0].admin_url}/api"
    began = time.strftime("%Y-%m-%dT%H:%M:%S", time.localtime(time.time() - 60))

    def produce(*keys, tenant="acme", **fields):
        fields["headers"] = {"tenant": tenant}
        records = [{"key": key, "value": {"bill": key, "total": 12.5}, **fields} for key in keys]
        live.wait("bills are written", lambda: clients.produce("bills", records), 60)

    produce(*["old"] * COMMITTED, "4711", "4711")
    offsets = {"offsets": {"bills": {"0": COMMITTED}}, "create": True}
    commit = lambda: live.request("POST", f"{url}/groups/bills/reset-offsets", offsets, headers)[1].get("complete")
    live.wait("the group has its offset", commit, 90)
    take_over(page)
    worker = Worker(clients, "billing-1")
    find_order(page, worker, produce)
    produce("hung")
    free_hung_job(page, Worker(clients, f"w{MARKUP}"), worker)
    sort_dead_letters(page, worker, produce)
    replay(page, worker, began)
    page.open("events?queue=bills", "Queue created", "Queue paused", "Queue resumed", "on-call has started the replay")
    page.sees("Message taken back", "Messages cancelled", "selected by state")
    settings = {"topics": ["bills"], "tenant_header": "tenant", "backoff_ms": 3_000_000}
    live.call("PUT", f"{url}/queues/bills", settings, headers)
    move_to_another_node(page)
    wait_for_measurement(harness)
    cancel_failing_import(page, worker, produce)
    hand_over(page, worker, produce)


def take_over(page):
    page.open("groups", "Other groups in Kafka")
    page.use("td a", "bills")
    page.use("button", "Take over with a queue")
    page.sees("cannot be changed later", within="dialog")
    if not page.browser.run("document.querySelector('dialog .primary').disabled"):
        raise Failure("a group can be taken over without choosing the order")
    page.look("take-over")
    page.choose("dialog [name=order]", "none")
    page.confirm("Take over with a queue?")
    page.sees("Depth\n2\n")


def find_order(page, worker, produce):
    done, rejected = worker.expect("4711", "4711")
    worker.finish("ack", [done])
    worker.finish("reject", [rejected], reason="No such customer")
    produce("4711", "4711", delay_ms=WEEK_MS)
    page.sees("Delayed\n2\n", "Dead letters\n1\n")
    page.use(".tabs a", "Messages")
    page.sees("4711", "old", "Ended", within="table")
    page.type("[name=key]", "4711")
    page.sees("Acknowledged", "Dead", "No such customer", "due in 6 d", within="table", without="old")
    page.look("messages")
    page.use("td a", f"bills / 0 / {rejected['offset']}")
    page.sees("Attempts\n1", "Last error\nNo such customer", '"total": 12.5', "tenant\nacme")
    page.look("message")
    page.use("button", "Discard")
    page.confirm("Discard: bills / 0 /")
    page.close("The dead letter is discarded.")
    page.sees("Discarded", within=".notice")
    page.use("h1 a", "bills")
    page.sees("Dead letters\n0\n")
    page.use(".figures a[href*=delayed]")
    page.use("td button", "Run now")
    page.confirm("Run now: bills / 0 /")
    page.close("The message is due now.")
    page.sees("Delayed\n1\n")
    page.use("button", "Cancel these messages")
    page.sees("State: Delayed", "1 message will be cancelled.", within="dialog")
    page.confirm("Cancel these messages of bills?")
    page.sees("1 message cancelled.", "Delayed\n0\n")
    page.press("Escape")


def free_hung_job(page, hung, worker):
    messages = hung.expect("hung", "4711")
    hung.finish("ack", [it for it in messages if it["key"] == "4711"])
    page.open("queues/bills", f"{hung.name}\tshop 10.0.3.7\t2", f"{worker.name}\tshop 10.0.3.7\t2")
    page.look("queue")
    page.open("queues/bills?tab=messages&state=in_flight", hung.name)
    page.sees("hung", within="table", without="4711")
    page.use("td button", "Take back")
    page.confirm("Take back: bills / 0 / 9?")
    page.close("The message is taken back.")
    worker.finish("ack", worker.expect("hung"))


def sort_dead_letters(page, worker, produce):
    produce(*(f"card-{number}" for number in range(DECLINED)))
    worker.finish("reject", worker.receive(DECLINED), reason="The card was declined")
    produce("odd-1", "odd-2")
    worker.finish("reject", worker.receive(2), reason=MARKUP)
    page.use(".tabs a", "Dead letters")
    page.sees(f"The card was declined\t{DECLINED}\t", "<b *\t2\t", MARKUP, '{"bill": "odd-1"', without="card-0\t")
    page.look("dead-letters")
    page.use(".pager button", "Next")
    page.sees("card-0\t", without="odd-1")
    page.use(".preview td button", "Discard")
    page.confirm(f"Discard {DECLINED} dead letters of bills?")
    page.sees("Dead letters\n2\n", without="The card was declined")
    page.close(f"{DECLINED} dead letters discarded.")
    page.use("button", "Redrive all")
    page.confirm("Redrive 2 dead letters of bills?")
    page.sees("There are no dead letters.")
    page.close("2 dead letters redriven.")
    worker.finish("ack", worker.expect("odd-1", "odd-2"))


def replay(page, worker, began):
    page.use("button", "Pause")
    page.confirm("Pause bills?")
    page.use("header button", "Replay")
    page.choose("dialog [name=from]", began)
    page.type("dialog [name=key]", "old")
    page.sees(f"{COMMITTED} messages written in this period will be delivered again.", "written, not processed")
    page.look("replay")
    page.confirm("Replay records to bills?")
    page.close("has started")
    page.sees("Replaying:")
    page.use("button", "Resume")
    page.confirm("Resume bills?")
    worker.finish("ack", worker.expect("old"))
    page.look("replaying")
    page.use("button", "Stop replay")
    page.confirm("Stop the replay")
    page.use(".tabs a", "Replays")
    page.sees("Stopped", "Depth\n0\n", without="Replaying:")


def move_to_another_node(page):
    page.open("queues/bills", "Owner\nsluice-")
    page.use("dd button", "Move")
    page.focus("dialog [name=node]")
    target = page.browser.run("document.activeElement.value")
    page.look("move-queue")
    page.confirm("Move bills to another node?")
    page.sees(f"Owner\n{target}", "Queue moved", "Finished\n0 /s")


def wait_for_measurement(harness):
    """Failures count only from the first measurement of a new owner on."""
    now = time.time() * 1000
    rates = lambda: admin(harness, "GET", "backlog?name=bills")["rates"]
    live.wait("the queue is measured", lambda: any(it["at"] > now for it in rates()), 60)


def cancel_failing_import(page, worker, produce):
    produce(*(f"import-{number}" for number in range(20)), tenant="globex")
    worker.finish("release", worker.receive(5), reason="The tax service is down")
    produce("kept")
    page.sees("Nearly all deliveries have been failing", "State\nFailing", seconds=150)
    page.look("failing")
    page.use("td a[href*=globex]")
    page.use("button", "Cancel these messages")
    page.sees("Tenant: globex", "20 messages will be cancelled.", within="dialog")
    page.look("cancel")
    page.confirm("Cancel these messages of bills?")
    page.sees("20 messages cancelled.", "Depth\n1\n")
    page.press("Escape")
    page.sees("Cancelled", within="table", without="Acknowledged")
    worker.finish("ack", worker.expect("kept"))


def hand_over(page, worker, produce):
    produce("slow", "fast")
    slow, fast = worker.expect("slow", "fast")
    worker.finish("ack", [fast])
    page.use("button", "Hand over")
    page.confirm("Hand bills over to Kafka consumers?")
    page.sees("Waiting for 1 message", f"bills / 0 / {slow['offset']}", within="dialog")
    page.look("hand-over")
    worker.finish("ack", [slow])
    page.sees("You can now start the consumers", "There is no such queue.")
    page.press("Escape")
    page.open("groups/bills", "Lag\n0\n")

"""Cases of tests/checks/check-console in which the data change under an open dialog. An action must do no more than
its dialog has said, and its result must stay on the page."""

import os
import pty
import signal
import subprocess
import time

import live
from console import KEYS, LOSE_NEXT_POST, Console, admin
from live import Failure, say
from queue_tasks import WEEK_MS, Worker

# Several partitions, so that both brokers lead some.
TOPICS = {"backlog": 4, "reminders": 4, "letters": 1, "parcels": 1, "postings": 1, "archives": 1}


class Queue(Worker):
    """A new queue with the name of its topic, and its worker."""

    def __init__(self, harness, clients, name):
        super().__init__(clients, f"{name}-1", name)
        self.harness = harness
        admin(harness, "PUT", f"queues/{name}", {"topics": [name]})

    def produce(self, keys, **fields):
        records = [{"key": key, "value": 1, **fields} for key in keys]
        live.wait("jobs are written", lambda: self.clients.produce(self.queue, records), 60)

    def count(self, state):
        return len(admin(self.harness, "GET", f"queues/{self.queue}/messages?state={state}&limit=100")["messages"])

    def expect_count(self, state, count):
        if (found := self.count(state)) != count:
            raise Failure(f"{self.queue} must have {count} messages that are {state}, and has {found}")

    def move(self):
        owner = next(it["node"] for it in admin(self.harness, "GET", "queues")["queues"] if it["queue"] == self.queue)
        target = next(node.name for node in self.harness.nodes if node.name != owner)
        admin(self.harness, "POST", f"queues/{self.queue}/move", {"node": target})

    def delete(self):
        admin(self.harness, "DELETE", f"queues/{self.queue}")


class Command:
    """A `sluice` command in a terminal, where it asks before it acts."""

    def __init__(self, harness, line):
        self.terminal, own_end = pty.openpty()
        os.set_blocking(self.terminal, False)
        command = [harness.program("sluice"), *line.split(), "--url", harness.nodes[0].admin_url]
        env = {**os.environ, "SLUICE_API_KEY": KEYS["on-call"]}
        self.process = subprocess.Popen(command, stdin=own_end, stdout=own_end, stderr=own_end, env=env)
        self.output = b""
        for step in ((os.close, self.terminal), (os.close, own_end), (self.process.wait,), (self.process.kill,)):
            harness.cleanup.callback(*step)

    def shows(self, text):
        def is_shown():
            try:
                self.output += os.read(self.terminal, 1 << 16)
            except BlockingIOError:
                return text.encode() in self.output

        try:
            live.wait(f"the command shows {text!r}", is_shown, 60)
        except Failure as failure:
            raise Failure(f"{failure}\n{self.output.decode()}") from None

    def confirm(self, result):
        os.write(self.terminal, b"y\n")
        self.shows(result)


def check(harness, clients, page):
    say("data that change under a dialog")
    replay(harness, Queue(harness, clients, "backlog"), page)
    cancel(harness, Queue(harness, clients, "reminders"), page)
    redrive(harness, Queue(harness, clients, "letters"), page)
    hand_over(harness, Queue(harness, clients, "parcels"), page)
    skip(harness, page)
    delete_group(harness, page)
    end_session(harness, clients, page)
    take_back_and_delete(harness, Queue(harness, clients, "archives"), page)
    create_queue(harness, page)


def replay(harness, queue, page):
    """A worker drains the backlog between the preview and its confirmation, and the owner changes."""
    queue.produce(f"job-{number}" for number in range(62))
    done = queue.receive(32)
    queue.finish("ack", done)
    command = Command(harness, "queues replay backlog --from earliest")
    command.shows("until latest: 32.")
    page.open("queues/backlog", "Depth\n30\n")
    page.use("header button", "Replay")
    page.choose("dialog [name=from]", time.strftime("%Y-%m-%dT%H:%M:%S", time.localtime(time.time() - 600)))
    page.sees("32 messages written in this period", "leaves out 30 messages", within="dialog")
    queue.finish("ack", queue.receive(30))
    queue.move()
    page.confirm("Replay records to backlog?")
    page.close("has started")
    page.sees("Replaying: up to 32 messages left", without="%")

    def finish_replay():
        queue.finish("ack", queue.expect(*(it["key"] for it in done)))
        newest = lambda: admin(harness, "GET", "queues/backlog/replays")["replays"][0]
        live.wait("the replay has finished", lambda: newest()["state"] == "finished", 30)

    finish_replay()
    command.confirm("has started")
    finish_replay()
    queue.delete()


def cancel(harness, queue, page):
    queue.produce(["first"], delay_ms=WEEK_MS)
    page.open("queues/reminders?tab=messages&state=delayed", "first")
    page.use("button", "Cancel these messages")
    page.sees("1 message will be cancelled.", within="dialog")
    queue.produce((f"later-{number}" for number in range(5)), delay_ms=WEEK_MS)
    queue.move()
    page.confirm("Cancel these messages of reminders?")
    page.close("1 message cancelled.")
    queue.expect_count("delayed", 5)

    command = Command(harness, "queues cancel reminders --state delayed --all")
    command.shows("(number: 5)")
    queue.produce(["last"], delay_ms=WEEK_MS)
    command.confirm("cancelled: 5.")
    queue.expect_count("delayed", 1)

    # The response is lost, and the user confirms again.
    page.open("queues/reminders?tab=messages&state=delayed&key=last", "last")
    page.use("button", "Cancel these messages")
    page.sees("1 message will be cancelled.", within="dialog")
    page.browser.run(LOSE_NEXT_POST)
    page.confirm("Cancel these messages of reminders?")
    page.sees("The node did not respond.", within="dialog")
    page.confirm("Cancel these messages of reminders?")
    page.sees("1 message had already been cancelled.", within="dialog", without="in the preview")
    page.press("Escape")

    queue.produce(["single"], delay_ms=WEEK_MS)
    page.open("queues/reminders?tab=messages&state=delayed", "single")
    page.use("td button", "Cancel message")
    page.browser.run(LOSE_NEXT_POST)
    page.confirm("Cancel message: reminders")
    page.sees("The node did not respond.", within="dialog")
    page.confirm("Cancel message: reminders")
    page.close("The message had already been cancelled.")

    # The refusal outlives the row.
    queue.produce(["quick"])
    page.open("queues/reminders?tab=messages&state=waiting", "quick")
    page.use("td button", "Cancel message")
    queue.finish("ack", queue.expect("quick"))
    page.confirm("Cancel message: reminders")
    page.sees("No message was found.")
    page.look("too-late")
    page.close("Nothing was changed.")
    queue.delete()


def redrive(harness, queue, page):
    def fail(*keys):
        queue.produce(keys)
        queue.finish("reject", queue.expect(*keys), reason="No such address")

    fail("a", "b")
    page.open("queues/letters?tab=dead_letters", "No such address\t2\t")
    command = Command(harness, "queues redrive letters --all")
    command.shows("(number: 2)")
    page.use("button", "Discard all")
    fail("c")
    page.sees("No such address\t3\t")
    command.confirm("redriven: 2.")
    page.confirm("Discard 2 dead letters of letters?")
    page.close("0 dead letters discarded.", "The other 2")
    queue.expect_count("dead", 1)

    # The dead letter is redriven, and its message fails again.
    page.sees("No such address\t1\t", "letters / 0 / 2", without="letters / 0 / 0")
    page.use("td button.danger:not(.preview *)", "Discard")
    page.sees("Discard: letters / 0 / 2?", within="dialog")
    admin(harness, "POST", "queues/letters/redrive", {"all": True})
    received = queue.expect("a", "b", "c")
    queue.finish("reject", [it for it in received if it["key"] == "c"], reason="Out of stamps")
    letters = lambda: admin(harness, "GET", "queues/letters/dead-letters")["dead_letters"]
    live.wait("the second dead letter is written", letters, 30)
    page.confirm("Discard: letters")
    page.close("Nothing was changed.", "may have failed again")
    queue.expect_count("dead", 1)
    queue.delete()


def hand_over(harness, queue, page):
    """The node still serves the last request when the user stops waiting."""

    def hold_one():
        queue.produce(["slow", "fast"])
        slow, fast = queue.expect("slow", "fast")
        queue.finish("ack", [fast])
        return slow

    slow = hold_one()
    page.open("queues/parcels", "In flight\n1\n")
    page.use("button", "Hand over")
    page.confirm("Hand parcels over")
    page.use("dialog button", "Stop waiting")
    page.sees("The queue stays", within="dialog")
    page.confirm("Hand parcels over")
    page.use("dialog button", "Stop waiting")
    queue.finish("ack", [slow])
    page.sees("There is no such queue.")
    page.close("You can now start the consumers")
    page.open("events?queue=parcels", "on-call has created it for parcels.", "on-call has handed it over")

    # No consumer has committed since, so taking the group back needs a recovery.
    page.open("groups/parcels", "Offsets")
    page.use("button", "Take over with a queue")
    page.choose("dialog [name=order]", "none")
    page.confirm("Take over with a queue?")
    page.sees("was handed over", "Recover", within="dialog .error", without="recover")
    page.look("recover")
    page.browser.run("document.querySelector('dialog [name=recover]').click()")
    page.confirm("Take over with a queue?")
    page.sees("Depth\n0\n")

    slow = hold_one()
    command = Command(harness, "queues hand-over parcels --yes")
    command.shows("Messages left for the workers: 1.")
    command.process.send_signal(signal.SIGINT)
    command.shows("Stopping")
    queue.finish("ack", [slow])
    command.shows("start the consumers")


def reset_books(harness, offset, topic="postings"):
    body = {"offsets": {topic: {"0": offset}}, "create": True}
    live.wait("the group is reset", lambda: admin(harness, "POST", "groups/books/reset-offsets", body)["complete"], 60)


def skip(harness, page):
    def expect_offset(offset):
        if (found := admin(harness, "GET", "groups/books")["partitions"][0]["committed"]) != offset:
            raise Failure(f"the group must be at {offset}, and is at {found}")

    harness.call("fill", topic="postings", records=1300)
    reset_books(harness, 20)
    page.open("groups/books?topic=postings&partition=0", "Committed offset\n20")
    page.use("main button", "Skip")
    command = Command(harness, "groups reset-offsets books postings --to latest")
    command.shows("skipped: up to 1280,")
    reset_books(harness, 3)
    page.sees("Committed offset\n3")
    page.confirm("Skip the record at offset 20?")
    page.close("Nothing was skipped, because the group has moved to offset 3.")
    command.confirm("outdated")
    expect_offset(3)

    page.use("button", "Reset offsets")
    page.choose("dialog [name=kind]", "offset")
    page.choose("dialog [name=offset]", "1;234")
    page.sees("Offset must be", within="dialog .error", without="`")
    page.choose("dialog [name=offset]", "1,234")
    page.sees("Up to 1,231 records skipped", within="dialog")
    page.confirm("Reset the offsets of books?")
    page.close("The offsets are reset")
    expect_offset(1234)

    # The page behind the dialog follows the group, and the preview does not.
    page.use("button", "Reset offsets")
    page.choose("dialog [name=kind]", "latest")
    page.sees("Up to 66 records skipped", within="dialog")
    reset_books(harness, 1200)
    page.sees("Committed offset\n1,200")
    page.confirm("Up to 66 records skipped")
    page.sees("Left as they are", "Up to 66 records skipped", within="dialog")
    expect_offset(1200)
    page.use("dialog button", "Refresh the preview")
    page.sees("Up to 100 records skipped", within="dialog")
    page.show_as("light", "phone")
    if page.browser.run("(it => it.scrollWidth > it.clientWidth)(document.querySelector('dialog .scroll'))"):
        raise Failure("the preview of a reset is wider than a phone")
    page.show_as("light", "laptop")
    page.press("Escape")


def delete_group(harness, page):
    """The group gets an offset in a topic that the question has not named."""
    page.open("groups/books", "The group has no members.")
    page.use("button", "Delete")
    command = Command(harness, "groups delete books")
    command.shows("with its offsets in postings?")
    reset_books(harness, 0, "archives")
    page.confirm("Its offsets in postings will be lost.")
    page.close("Nothing was changed.", "offsets of the group have changed")
    command.confirm("offsets of the group have changed")
    admin(harness, "DELETE", "groups/books")


def end_session(harness, clients, page):
    """Another session takes the id."""
    clients.subscribe("clerk", "early", "postings")
    page.open("sessions/clerk@shop", "early")
    page.use("button", "End session")
    admin(harness, "POST", "consumers/clerk@shop/end")
    clients.subscribe("clerk", "late", "postings")
    page.confirm("It leaves the group early")
    page.close("Nothing was changed.", "a new one has its id")
    admin(harness, "POST", "consumers/clerk@shop/end")
    for group in ("early", "late"):
        admin(harness, "DELETE", f"groups/{group}")


def take_back_and_delete(harness, queue, page):
    """Somebody else is quicker to take a job back, and later resumes the queue."""
    queue.produce(["hung"])
    queue.expect("hung")
    page.open("queues/archives?tab=messages&state=in_flight", queue.name)
    page.use("td button", "Take back")
    admin(harness, "POST", "queues/archives/messages/take-back", {"topic": "archives", "partition": 0, "offset": 0})
    Worker(queue.clients, "healthy", "archives").expect("hung")
    page.confirm("Take back: archives")
    page.close("Nothing was changed.", "has since been delivered")
    queue.expect_count("in_flight", 1)

    admin(harness, "POST", "queues/archives/pause")
    page.use("header button", "Delete")
    admin(harness, "POST", "queues/archives/resume")
    page.confirm("Delete archives?")
    page.close("Nothing was changed.", "resumed")
    queue.delete()


def create_queue(harness: live.Harness, page: Console) -> None:
    """Somebody else is quicker to take the name."""
    page.open("queues", "Create a queue")
    page.use("button", "Create a queue")
    for name, value in [("name", "contested"), ("topics", "postings"), ("order", "none")]:
        page.choose(f"dialog [name={name}]", value)
    admin(harness, "PUT", "queues/contested", {"topics": ["archives"]})
    page.confirm("Create a queue?")
    page.close("Nothing was changed.", "already exists")
    if (topics := admin(harness, "GET", "queues/contested")["topics"]) != ["archives"]:
        raise Failure(f"the dialog has replaced the topics of the queue with {topics}")
    admin(harness, "DELETE", "queues/contested")

"""Ordinary incidents for tests/checks/check-console, side by side. Each must get its sentence in the console and in
the admin API, and its series of `sluice_alert`, on which the alerts fire."""

import contextlib
import subprocess
import threading

import live
from live import Failure, say

TOPICS = {"claims": 1, "transfers": 1, "renders": 2, "mails": 1, "notices": 4}
# No other group than `full` has so many members.
FULL = [f"full-{number}" for number in range(4)]
KAFKA_PROPERTIES = {"group.max.size": str(len(FULL))}

FAILURE = "times on offset 17 of claims[0]."
CRASH = "It probably crashes, but no record is known as the cause"
TRANSACTION = "at offset 0 of transfers[0], and holds back 301 records."
HANG = "has neither polled nor committed for"
# The kind of the alert, its view and name there, and a part of its sentence.
EXPECTED = [
    ("no_workers", "queues", "renders", "It has messages, but no worker."),
    ("dead_letters", "queues", "mails", "It has open dead letters."),
    ("hanging", "groups", "hangs", HANG),
    ("open_transaction", "groups", "audit", TRANSACTION),
    ("crash_loop", "groups", "importer", FAILURE),
    ("crash_loop", "groups", "indexer", CRASH),
]


class Incidents:
    def __init__(self, harness, clients, page, keys):
        self.harness, self.clients, self.page, self.keys = harness, clients, page, keys
        self.is_checked = threading.Event()

    def request(self, method, path, body=None):
        url, headers = f"{self.harness.nodes[0].url}/api/{path}", {"Authorization": f"Bearer {self.keys['shop']}"}
        return live.request(method, url, body, headers)

    def admin(self, path, node=0):
        headers = {"Authorization": f"Bearer {self.keys['viewer']}"}
        return live.call("GET", f"{self.harness.nodes[node].admin_url}/{path}", None, headers)

    def start(self):
        self.harness.call("open_transaction", topic="transfers")
        for topic, records in [("claims", 1000), ("transfers", 300), ("renders", 5000), ("mails", 30)]:
            self.harness.call("fill", topic=topic, records=records)
        for work in [self.fail_jobs, self.wait_for_commit, self.work, self.crash, self.crash_with_one_id]:
            threading.Thread(target=work, daemon=True).start()
        for name in FULL:
            threading.Thread(target=self.clients.subscribe, args=(name, "full", "notices"), daemon=True).start()

    def poll(self, name, until=999):
        """Returns when the session has delivered the claim at this offset."""

        def has_it():
            response = self.clients.ask(f"consumers/{name}/consume", {"timeout_ms": 5000, "max_records": until + 1})
            return response and any(record["offset"] >= until for record in response["records"])

        live.wait(f"{name} has got its claims", has_it, 90)

    def commit(self, name, offset):
        return self.clients.ask(f"consumers/{name}/commit", {"offsets": {"claims": {"0": offset}}})

    def delete(self, name, query=""):
        live.wait(f"{name} is deleted", lambda: self.request("DELETE", f"consumers/{name}{query}")[0] in (204, 404), 90)

    def fail_jobs(self):
        for queue in ("renders", "mails"):
            spec = {"topics": [queue], "start": "earliest"}
            live.wait("the queue exists", lambda q=queue, s=spec: self.request("PUT", f"queues/{q}", s)[0] < 300, 90)
        receipts = []
        while len(receipts) < 30:
            body = {"max_records": 30, "timeout_ms": 5000, "visibility_ms": 600_000}
            response = self.clients.ask("queues/mails/receive", body) or {"messages": []}
            receipts += [it["receipt"] for it in response["messages"]]
        live.wait("jobs are rejected", lambda: self.clients.ask("queues/mails/reject", {"receipts": receipts[:18]}), 90)
        live.wait("jobs are done", lambda: self.clients.ask("queues/mails/ack", {"receipts": receipts[18:]}), 90)

    def wait_for_commit(self):
        self.clients.subscribe("audit-1", "audit", "transfers")
        self.clients.consume("audit-1", "10.0.8.1")

    def work(self):
        """As the libraries do, both renew their sessions. One handler takes a record a second, the other hangs."""
        for group, last in [("steady", 999), ("hangs", 99)]:
            self.clients.subscribe(f"{group}-1", group, "claims")
            self.poll(f"{group}-1", last)
        done = iter(range(3, 1000, 3))
        self.clients.repeat(3, lambda: self.commit("steady-1", next(done)))
        self.clients.repeat(3, self.renew)

    def renew(self):
        with contextlib.suppress(Failure):
            self.request("GET", "consumers/hangs-1/position")

    def crash(self):
        """After an exception, a library commits what is done, and names the record. The next process has another id."""
        for name in (f"importer-{number}" for number in range(4)):
            self.clients.subscribe(name, "importer", "claims")
            self.poll(name)
            live.wait("the commit succeeds", lambda name=name: self.commit(name, 17), 90)
            self.delete(name, "?failed_topic=claims&failed_partition=0&failed_offset=17")

    def crash_with_one_id(self):
        """A process that is killed subscribes again under its id."""
        self.clients.subscribe("indexer-1", "indexer", "claims")
        self.poll("indexer-1")
        live.wait("the commit succeeds", lambda: self.commit("indexer-1", 17), 90)
        while not self.is_checked.wait(8):
            self.clients.subscribe("indexer-1", "indexer", "claims")
            self.poll("indexer-1")

    def check(self):
        say("incidents")
        page = self.page
        for kind, view, name, sentence in EXPECTED:
            page.open(f"{view}/{name}", name)
            page.sees(sentence, within=".alerts")
            live.wait(f"{name} has a curve", lambda: page.browser.run("!!document.querySelector('polyline')"), 60)
            page.look(f"{kind}-{name}")
            self.terminal_shows(f"{view} show {name}", sentence)
            label = f'{view[:-1]}="{name}"'
            live.wait(f"{kind} has its metric", lambda k=kind, it=label: self.has_metric(k, it), 30)
        page.use(".alerts a", "Runbook")
        page.sees("crash_loop", "skip")
        page.open("groups/indexer", CRASH)
        page.sees(without="Show the record")
        page.open("groups/importer", FAILURE)
        page.use(".alerts p a", "Show the record")
        page.sees("Next records", "claims / 0", "Fails", "Skip")
        page.look("failed-record")
        page.open("groups/audit", "Lag\n301")
        page.use("td a", "Next record")
        page.sees("An open transaction of the producer", "holds back 301 records", within=".empty")
        page.look("held-back")
        page.open("topics/transfers", "Retention\nUnlimited", "Groups\naudit", "0\t0\t0\t301")
        page.sees("holds back 301 records", without="No records yet")
        page.look("topic-held-back")
        page.open("topics/mails", "Queues\nmails")
        for session, sentence in [("hangs-1", HANG), ("audit-1", TRANSACTION), ("indexer-1", CRASH)]:
            page.open(f"sessions/{session}", session, sentence)
        # It has not polled for even longer than the one that hangs.
        page.open("sessions/steady-1", "steady-1", "This session is healthy.")
        page.open("queues", "renders\tNo workers", "mails\tDead letters")
        page.look("queues")

        page.open("groups/full", f"Members\n{len(FULL)}")
        spec = {"group_id": "full", "topics": ["notices"]}
        if (refusal := self.request("POST", "consumers/subscribe", spec)[1]).get("code") != "group_join_refused":
            raise Failure(f"a full group has not refused a session: {refusal}")
        page.open("overview", "group_join_refused", "renders\tNo workers\t5,000\t")
        page.look("alerts")
        page.use(".alerts button", "more")
        page.sees("Kafka has refused to admit sessions", within=".alerts")
        page.sees(*(sentence for *_, sentence in EXPECTED), within=".alerts", without="steady")
        self.terminal_shows("status", *(sentence for *_, sentence in EXPECTED), status=2)
        for name in FULL:
            self.delete(name)
        self.is_checked.set()

        # Skipping the record ends the alert.
        page.open("groups/importer?topic=claims&partition=0", FAILURE, "Fails")
        page.use(".row button", "Skip")
        page.confirm("Skip the record at offset 17?")
        page.sees("Committed offset\n18", without=FAILURE)
        page.close("The record at offset 17 is skipped.")

    def terminal_shows(self, line, *texts, status=0):
        url, key = self.harness.nodes[1].admin_url, self.keys["viewer"]
        command = [self.harness.program("sluice"), *line.split(), "--url", url, "--api-key", key]

        def is_shown():
            done = subprocess.run(command, capture_output=True, text=True, check=False)
            return done.returncode == status and all(text in done.stdout for text in texts)

        live.wait(f"sluice {line} shows {texts}", is_shown, 60)

    def has_metric(self, kind, label):
        lines = [line for node in range(3) for line in self.admin("metrics", node).splitlines()]
        parts = ("sluice_alert{", f'kind="{kind}"', 'severity="warning"', label)
        return any(all(part in line for part in parts) for line in lines)

    def check_without_kafka(self):
        page = self.page
        page.open("overview", "Kafka unreachable sluice-0, sluice-1, sluice-2", "Lag of groups\n\nUnknown")
        page.look("no-kafka")
        self.terminal_shows("status", "kafka_unreachable", status=1)
        page.open("queues/renders", "Depth\n–")
        page.sees("Unknown", "max 5,000", within=".chart")

        def known_lags():
            sessions = [it["live"] or {} for it in self.admin("api/consumers")["consumers"]]
            return [it for it in sessions + self.admin("api/groups")["groups"] if it.get("lag_records") is not None]

        live.wait("no lag is known", lambda: not known_lags(), 60)
        gauges = ("sluice_group_lag_records{", "sluice_queue_depth_messages{", "sluice_queue_oldest_waiting_seconds{")
        live.wait("no backlog has a metric", lambda: not any(it in self.admin("metrics") for it in gauges), 60)

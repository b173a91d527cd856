"""The cases of tests/checks/check-console in which the page of a topic could say something that is not true."""

import live
from console import Clients, Console, admin
from live import Failure, say

# The name is too long for one line of a phone.
TOPIC = "managed.warehouse.stock-movements.v2"
TOPICS = {TOPIC: 2}
VIEW = f"topics/{TOPIC}"


def write(clients: Clients, partition: int, keys: list[str]) -> None:
    records = [{"partition": partition, "key": key, "value": 1} for key in keys]
    live.wait("records are written", lambda: clients.produce(TOPIC, records), 60)


def expect_on_phone(page: Console, selector: str, text: str) -> None:
    """Expects that an element with this text is in view, and that nothing of it is cut off."""
    script = f"""[...document.querySelectorAll({selector!r})].some(it => it.innerText.includes({text!r})
        && it.clientWidth > 0 && it.scrollWidth <= it.clientWidth && it.getBoundingClientRect().right <= innerWidth)"""
    page.sees(text)
    page.show_as("light", "phone")
    if not page.browser.run(script):
        raise Failure(f"{text!r} is cut off or missing on a phone")
    page.show_as("light", "laptop")


def native_consumer(harness: live.Harness, clients: Clients, page: Console) -> None:
    write(clients, 1, ["old-0", "old-1", "old-2"])
    harness.call("commit", group="stocktaking", topic=TOPIC, offsets=[(1, 1)])
    page.open("topics?search=stock-movements")
    expect_on_phone(page, "td", TOPIC)
    page.open(VIEW, "Groups\nstocktaking\n", "old-2")
    expect_on_phone(page, "summary > span", "1 / 2")
    page.use("dd a", "stocktaking")
    page.sees("The group has no members.", f"{TOPIC} / 1")


def searches(page: Console) -> None:
    page.open(f"{VIEW}?key_prefix=nothing", "No recent record matches the filter.")
    if page.browser.run("[...document.querySelectorAll('.toolbar :is(input, select)')].some(it => !it.labels.length)"):
        raise Failure("a field has no label")
    page.open(f"{VIEW}?key_prefix=nothing&partition=1", "No record in partition 1 from here on matches the filter.")
    page.open(f"{VIEW}?offset=2", "Enter a partition too")
    page.use(".empty a", "1")
    page.sees("old-2", "There are no more in partition 1.", without="old-1")


def pause(clients: Clients, page: Console) -> None:
    page.open(VIEW, "Live view", "old-2")
    page.use("button", "Pause")
    page.sees("Resume")
    write(clients, 0, [f"missed-{number}" for number in range(120)])
    page.use("button", "Resume")
    page.sees("missed-119", "Only the newest 100 records are shown.", without="missed-0\n")
    page.look("resumed")
    page.use("a", "Show all records since the pause")
    page.sees("missed-0\n", without="old-2")


def going_back(page: Console) -> None:
    page.open("topics", "Create a topic")
    page.open(VIEW, "Add partitions")
    page.use("button", "Add partitions")
    page.sees("Most keys will move", within="dialog")
    page.browser.run("history.back()")
    page.sees("Create a topic", without="Most keys will move")


def created_again(harness: live.Harness, clients: Clients, page: Console) -> None:
    page.open(VIEW, "missed-119")
    admin(harness, "DELETE", VIEW)
    admin(harness, "POST", "topics", {"topic": TOPIC, "partitions": 2})
    write(clients, 1, ["new-0"])
    page.sees("new-0", "The topic was deleted and created again.", without="missed-")
    admin(harness, "DELETE", f"{VIEW}/records")
    page.sees("No records yet", without="new-0")


def check(harness: live.Harness, clients: Clients, page: Console) -> None:
    say("the page of a topic")
    native_consumer(harness, clients, page)
    searches(page)
    pause(clients, page)
    going_back(page)
    created_again(harness, clients, page)


def check_frozen_kafka(harness: live.Harness, page: Console) -> None:
    """Leaves Kafka frozen. The stream of the page stays open, and has no error."""
    page.open("topics/orders", "Live view", "order-")
    harness.call("freeze_kafka")
    page.sees("This data is stale", without="Live view")
    page.look("frozen-kafka")

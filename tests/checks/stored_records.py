"""The console's cases for records: each view shows what is stored, and a search by time misses no partition."""

import json
import time

import live
from console import KEYS, LOSE_NEXT_POST, admin
from live import Failure, say

TOPICS = {"journal": 3, "oddities": 1, "oddities.dead": 1, "readings": 1}
# A parser would reorder these members, drop one, and round the last.
ODD_JSON = '{"b":1,"10":2,"2":3,"b":4,  "n":12345678901234567890.50}'
KEY = " two  spaces "
SHOWN_KEY = "␣two  spaces␣"
READING = {"type": "record", "name": "Reading", "fields": [{"name": "id", "type": "long"}]}


def call(clients, method, path, body=None):
    return live.call(method, f"{clients.nodes[0].url}/api/{path}", body, {"Authorization": f"Bearer {KEYS['shop']}"})


def write_texts(clients, topic, records):
    call(clients, "POST", f"topics/{topic}/produce?key_format=string&value_format=string", {"records": records})


def expect_texts(page, selector, expected):
    def shown():
        return page.browser.run(f"[...document.querySelectorAll({json.dumps(selector)})].map(it => it.innerText)")

    try:
        live.wait(f"{selector} shows {expected}", lambda: shown() == expected, 30)
    except Failure as failure:
        raise Failure(f"{failure}, but {shown()}") from None


def expect_values(page, expected):
    expect_texts(page, "summary > :last-child", [str(value) for value in expected])


def check_search(clients, page):
    say("a search by time")
    start = int(time.time()) * 1000 - 600_000
    for partition in range(3):
        numbers = range(partition, 300, 3)
        records = [{"partition": partition, "timestamp": start + 1000 * n, "value": str(n)} for n in numbers]
        write_texts(clients, "journal", records)
    page.open(f"topics/journal?from={start + 100_000}&until={start + 170_000}")
    expect_values(page, range(100, 150))
    page.use("a", "Next")
    expect_values(page, range(150, 170))
    page.sees("There are no more.")
    page.open("topics/journal?partition=1&offset=98")
    expect_values(page, [295, 298])
    page.use("summary")
    row_time = page.text("summary time")
    page.sees(row_time, str(start + 295_000), within=".record")
    page.sees(time.strftime("%Y", time.localtime(start / 1000 + 295)), within="summary time")
    page.open("topics/journal?partition=3", "No records were read.")


def expect_odd_record(page, headers):
    expect_texts(page, ".record pre", [ODD_JSON])
    page.sees(SHOWN_KEY, within=".record")
    expect_texts(page, ".record dt:has(code)", [header["key"] for header in headers])
    expect_texts(page, ".record dt:has(code) + dd", [header["value"] for header in headers])


def check_views(clients, page):
    say("records as they are stored")
    settings = {"topics": ["oddities"], "dead_letter_topic": "oddities.dead"}
    call(clients, "PUT", "queues/oddities", settings)
    headers = [{"key": str(60 - n % 60), "value": f"h{n}"} for n in range(120)]
    others = ['"text"', "text", "null", None, "", "a\nb\u202e"]
    records = [{"key": KEY, "value": ODD_JSON, "headers": headers}, *({"key": "k", "value": it} for it in others)]
    write_texts(clients, "oddities", records)
    page.open("topics/oddities?partition=0")
    expect_values(page, [ODD_JSON, '"text"', "text", "null", "tombstone", "empty", "a\\nb\\u{202e}"])
    expect_texts(page, "summary > :last-child > .mark", ["tombstone", "empty"])
    page.open("topics/oddities")
    page.type("[name=key_prefix]", " two ")
    expect_values(page, [ODD_JSON])
    page.use("summary")
    expect_odd_record(page, headers)
    page.use("button", "Indent")
    page.sees('"b": 1,\n  "10": 2,\n  "2": 3,\n  "b": 4,\n  "n": 12345678901234567890.50\n}', within=".record")
    page.look("stored-record")

    page.open("queues/oddities?tab=messages", "oddities / 0 / 6")
    page.type("[name=key]", KEY)
    page.sees(SHOWN_KEY, "oddities / 0 / 0", without="oddities / 0 / 6")
    page.use("a", "oddities / 0 / 0")
    expect_odd_record(page, headers)
    for offset in (0, 4):
        call(
            clients, "POST", "queues/oddities/messages/reject", {"topic": "oddities", "partition": 0, "offset": offset}
        )
    page.open("queues/oddities?tab=dead_letters", SHOWN_KEY, ODD_JSON, "tombstone")


def write_in_dialog(page, topic, offset, value_format=None, **fields):
    page.use("button", "Write a record")
    if value_format:
        page.choose("dialog [name=value_format]", value_format)
    for name, text in fields.items():
        page.type(f"dialog [name={name}]", text)
    page.confirm(f"Write a record to {topic}?")
    page.close(f"at offset {offset}.")


def check_writing(clients, page):
    say("records as they are typed")
    page.open("topics/oddities", "tombstone")
    write_in_dialog(page, "oddities", 7, key=KEY, value=ODD_JSON, headers="a: 1\na:  2")
    write_in_dialog(page, "oddities", 8, "json", key='"k"', value="null")
    write_in_dialog(page, "oddities", 9, "tombstone", key="k")
    stored = call(clients, "GET", "topics/oddities/records?partition=0&offset=7&as_text=true&headers_format=list")
    found = [(it["key"], it["value"], [header["value"] for header in it["headers"]]) for it in stored["records"]]
    if found != [(KEY, ODD_JSON, ["1", " 2"]), ('"k"', "null", []), ("k", None, [])]:
        raise Failure(f"the dialog has written {found}")

    page.use("button", "Write a record")
    page.browser.run(LOSE_NEXT_POST)
    page.confirm("Write a record to oddities?")
    page.sees("the record may have been written", "Write it again", within="dialog")
    page.press("Escape")


def check_schemas(clients, page):
    say("records with schemas")
    schema = {"subject": "readings-value", "format": "avro", "schema": json.dumps(READING)}
    # The registry needs long for its first request.
    live.wait("the schema is registered", lambda: clients.ask("schemas", schema), 120)
    call(clients, "PUT", "queues/readings", {"topics": ["readings"]})
    page.open("topics/readings")
    page.sees("No records yet")
    large = f'{{"id":{2**60 + 1}}}'
    write_in_dialog(page, "readings", 0, "json", value='{"id": "plain"}')
    write_in_dialog(page, "readings", 1, "avro", value=large)
    expect_values(page, [large, '{"id": "plain"}'])

    # The dialog now begins with the format of the topic.
    page.use("button", "Write a record")
    page.type("dialog [name=value]", '{"id": "one"}')
    page.confirm("Write a record to readings?")
    page.sees("id", within="dialog .error")
    page.press("Escape")

    page.open("topics/readings?partition=0&offset=1")
    expect_values(page, [large])
    page.choose("select[name=format]", "binary")
    page.sees("AAAAA", within="summary")
    page.open("queues/readings?message=readings/0/1", str(2**60 + 1), "Decoded with the schema avro")


def check(harness, clients, page):
    check_search(clients, page)
    check_views(clients, page)
    check_writing(clients, page)
    check_schemas(clients, page)
    for queue in ("oddities", "readings"):
        admin(harness, "POST", f"queues/{queue}/pause")
        admin(harness, "DELETE", f"queues/{queue}")

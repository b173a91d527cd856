"""What the library reads, it writes back exactly. The scenario `copy` tests `transform`, which needs a real Kafka."""

import dataclasses
import pickle

from sluice_client import Client, Record
from support import Node

VALUES = ["9007199254740993", "null", None, '{"b": 2.50, "1": [-0, 1e2, "\\u00e9\\"]"]}', "0.1234567890123456789"]
HEADERS = [
    {"key": "a", "value": "/w==", "value_encoding": "base64"},
    {"key": "b", "value": None},
    {"key": "a", "value": "2"},
]


def write_texts(node: Node, topic: str) -> None:
    records: list[object] = [{"key": "[1.0, 2]", "value": value, "headers": HEADERS} for value in VALUES]
    records.append({"headers": HEADERS, "tombstone": True})
    node.http.post(f"/api/topics/{topic}/produce?value_format=string", json={"records": records}).raise_for_status()


def stored(node: Node, topic: str) -> list[tuple[object, ...]]:
    return [(record["key"], record["value"], record["all_headers"]) for record in node.read(topic, "string")]


def read(client: Client, topic: str) -> list[Record]:
    return list(client.stream(topic, start="earliest", until="end", key_format="json"))


def test_a_record_has_all_headers_and_says_whether_it_is_a_tombstone(node: Node, topic: str) -> None:
    write_texts(node, topic)
    with Client(node.url) as client:
        number, null, tombstone, *_ = read(client, topic)
    assert [(record.value, record.tombstone) for record in (null, tombstone)] == [(None, False), (None, True)]
    assert number.headers == {"b": None, "a": "2"}
    assert number.all_headers == [("a", b"\xff"), ("b", None), ("a", "2")]
    assert pickle.loads(pickle.dumps(number)) == number
    assert vars(number) == dataclasses.asdict(number)


def test_a_record_of_a_stream_or_a_queue_is_written_back_exactly(node: Node, topic: str) -> None:
    write_texts(node, topic)
    of_stream = next(node.unused_topics)
    of_queue = next(node.unused_topics)
    with Client(node.url) as client:
        client.produce(of_stream, read(client, topic), key_format="json")
        client.work(
            topic,
            lambda message: client.produce(of_queue, message, key_format="json"),
            topics=topic,
            until="empty",
            key_format="json",
        )
    assert stored(node, of_stream) == stored(node, of_queue) == stored(node, topic)


def test_the_changes_of_a_record_are_written(node: Node, topic: str) -> None:
    write_texts(node, topic)
    with Client(node.url) as client:
        record = read(client, topic)[3]
        record.value["b"] = 3
        del record.headers["b"]
        client.produce(topic, record, key_format="json")
    _, value, headers = stored(node, topic)[-1]
    assert value == '{"b":3,"1":[-0,1e2,"é\\"]"]}'
    assert headers == [HEADERS[0], HEADERS[2]]


def test_a_changed_record_keeps_the_text_of_its_other_numbers(node: Node, topic: str) -> None:
    text = '{"a":1.000000000000000001,"items":[{"p":2.50},{"p":2.5},-0,0],"rate":0.1234567890123456789,"old":3.10}'
    node.http.post(f"/api/topics/{topic}/produce?value_format=string", json={"records": [{"value": text}]})
    with Client(node.url) as client:
        [record] = read(client, topic)
        record.value.update(own=1.0, old=3.2, renamed=record.value.pop("rate"), inner={"a": record.value["a"]})
        client.produce(topic, record)
    assert node.read(topic, "string")[-1]["value"] == (
        '{"a":1.000000000000000001,"items":[{"p":2.50},{"p":2.5},-0,0],"old":3.2,"own":1.0,'
        '"renamed":0.1234567890123456789,"inner":{"a":1.000000000000000001}}'
    )


def test_a_record_that_is_longer_than_a_chunk_of_the_stream_is_read_whole(node: Node, topic: str) -> None:
    values = ["a", "é" * 100_000, "b"]
    node.write(topic, values)
    with Client(node.url) as client:
        assert [record.value for record in read(client, topic)] == values

"""Finds the JSON texts of the records in a response.

Parsing alone would turn `2.50` into `2.5`, and round a long fraction. A key or value that is passed on unchanged is
therefore written with the text that was read. The texts are searched only then.
"""

import json
import re
from collections.abc import Iterator
from functools import cached_property, partial
from typing import Any

# The member of a parsed record that has a function, which returns the record's text.
TEXT = "_text"
SEPARATORS = re.compile(r"[ \t\r\n,:]*")
DECODER = json.JSONDecoder()


def parse_response(body: bytes) -> dict[str, Any]:
    response = dict(json.loads(body))
    name = "records" if "records" in response else "messages"
    if isinstance(records := response.get(name), list):
        texts = RecordTexts(body, name)
        for index, record in enumerate(records):
            record[TEXT] = partial(texts.get, index)
    return response


def parse_line(line: bytes) -> dict[str, Any]:
    """Parses a record or an event of a stream."""
    item: dict[str, Any] = json.loads(line)
    if "event" not in item:
        item[TEXT] = line.decode
    return item


class RecordTexts:
    def __init__(self, body: bytes, name: str) -> None:
        self._body = body
        self._name = name

    @cached_property
    def _all(self) -> list[str]:
        return list(items_of(member_of(self._body.decode(), self._name)))

    def get(self, index: int) -> str:
        return self._all[index]


def items_of(text: str) -> Iterator[str]:
    """Yields the texts of the items of a valid array, or of the names and values of an object in turn."""
    text = text.lstrip()
    end = 1
    while (gap := SEPARATORS.match(text, end)) and text[gap.end()] not in "]}":
        _, end = DECODER.raw_decode(text, gap.end())
        yield text[gap.end() : end]


def member_of(text: str, name: str) -> str:
    """Returns the text of a member of a valid object. Its name must have no escapes."""
    items = items_of(text)
    return next((value for found, value in zip(items, items, strict=True) if found == f'"{name}"'), "null")

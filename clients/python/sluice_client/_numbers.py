"""Gives the unchanged numbers of a changed key or value the text that was read.

Parsing turns `2.50` into `2.5`, and rounds a long fraction. A number counts as unchanged if the input has its value
at the same place, or else in a member of the same name, or else anywhere. The last does not apply to whole numbers:
a handler's own `1.0` must not become `1.000000000000000001`.
"""

import json
import re
from collections import defaultdict
from itertools import chain, repeat

import msgspec

# The texts that were read, by their value. `None` where numbers with the same value have different texts.
Texts = dict[float, bytes | None]
# Beyond this, every float is a whole number.
MAX_EXACT = 2.0**53
# It can also match within a string.
NEGATIVE_ZERO_PATTERN = re.compile(rb"-0(?![^,\]}\s])")
NEGATIVE_ZERO = msgspec.Raw(b"-0")

# The text of a float is the only `bytes` in the result.
with_float_texts = msgspec.json.Decoder(float_hook=str.encode).decode


def refuse_unusual(text: str) -> None:
    if msgspec.json.encode(float(text)).decode() != text:
        raise ValueError(text)


# msgspec turns the error of a hook into `ValidationError`.
parse_usual = msgspec.json.Decoder(float_hook=refuse_unusual).decode


def keep_number_texts(data: object, source: msgspec.Raw) -> object:
    """Returns `data`, or a copy with the texts from `source`."""
    text = bytes(source)
    if NEGATIVE_ZERO_PATTERN.search(text):
        # `-0` is parsed as the integer 0, and msgspec has no hook for integers.
        read = json.loads(text, parse_float=str.encode, parse_int={"-0": NEGATIVE_ZERO}.get)
    elif has_only_usual_floats(source):
        return data
    else:
        read = with_float_texts(source)
    numbers = Numbers()
    outside_members: Texts = {}
    numbers.remember(read, outside_members)
    return numbers.restore(data, read, outside_members)


def has_only_usual_floats(source: msgspec.Raw) -> bool:
    """Whether each would be written with the text that it has."""
    try:
        parse_usual(source)
    except msgspec.ValidationError:
        return False
    return True


class Numbers:
    """The texts of the floats that were read. In each method, `of_name` has those for the name of the nearest member."""

    def __init__(self) -> None:
        self._by_name: defaultdict[str, Texts] = defaultdict(dict)
        self._anywhere: Texts = {}

    def remember(self, read: object, of_name: Texts) -> None:
        if isinstance(read, bytes):
            number = float(read)
            is_common = number.is_integer() and abs(number) < MAX_EXACT
            for texts in (of_name,) if is_common else (of_name, self._anywhere):
                texts[number] = read if texts.get(number, read) == read else None
        elif isinstance(read, dict):
            for name, member in read.items():
                self.remember(member, self._by_name[name])
        elif isinstance(read, list):
            for item in read:
                self.remember(item, of_name)

    def restore(self, data: object, read: object, of_name: Texts) -> object:
        """`read` is what the input has at the same place."""
        if isinstance(data, float):
            is_in_place = isinstance(read, bytes) and float(read) == data
            text = read if is_in_place else of_name.get(data) or self._anywhere.get(data)
            return msgspec.Raw(text) if isinstance(text, bytes) else data
        if isinstance(data, dict):
            members = read if isinstance(read, dict) else {}
            return {name: self.restore(each, members.get(name), self._by_name[name]) for name, each in data.items()}
        if isinstance(data, (list, tuple)):
            items = chain(read if isinstance(read, list) else [], repeat(None))
            return [self.restore(each, next(items), of_name) for each in data]
        return NEGATIVE_ZERO if read is NEGATIVE_ZERO and data == 0 and data is not False else data

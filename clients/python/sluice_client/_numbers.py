"""Gives the unchanged numbers of a changed key or value the text that was read.

Parsing turns `2.50` into `2.5`, and rounds a long fraction. A number counts as unchanged if the input has its value
at the same place, or else in a member of the same name, or else anywhere. The last does not apply to whole numbers:
a handler's own `1.0` must not become `1.000000000000000001`.
"""

import json
import re
from collections.abc import Callable, Hashable
from typing import Any

import msgspec

# The names and indexes that lead to a number.
Path = tuple[str | int, ...]
# Beyond this, every float is a whole number.
MAX_EXACT = 2.0**53
# It can also match within a string.
NEGATIVE_ZERO = re.compile(rb"-0(?![^,\]}\s])")

# The text of a float is the only `bytes` in the result.
with_float_texts = msgspec.json.Decoder(float_hook=str.encode).decode


def refuse_unusual(text: str) -> None:
    if msgspec.json.encode(float(text)).decode() != text:
        raise ValueError(text)


# msgspec turns the error of a hook into `ValidationError`.
parse_usual = msgspec.json.Decoder(float_hook=refuse_unusual).decode


def keep_number_texts(data: object, source: msgspec.Raw) -> object:
    """Returns `data`, or a copy with the texts from `source`."""
    data = keep_negative_zeros(data, bytes(source))
    if has_only_usual_floats(source):
        return data
    # `None` where numbers with the same value have different texts.
    texts: dict[Hashable, bytes | None] = {}

    def remember(text: bytes, path: Path) -> None:
        for clue in clues(float(text), path):
            texts[clue] = text if texts.get(clue, text) == text else None

    def restore(number: float, path: Path) -> object:
        for clue in clues(number, path):
            if text := texts.get(clue):
                return msgspec.Raw(text)
        return number

    map_leaves(with_float_texts(source), bytes, remember)
    return map_leaves(data, float, restore)


def has_only_usual_floats(source: msgspec.Raw) -> bool:
    """Whether each would be written with the text that it has."""
    try:
        parse_usual(source)
    except msgspec.ValidationError:
        return False
    return True


def keep_negative_zeros(data: object, source: bytes) -> object:
    """Restores each `-0` that is still at its place. It is parsed as the integer 0, for which msgspec has no hook."""
    if not NEGATIVE_ZERO.search(source):
        return data
    texts: dict[Path, bytes] = {}

    def remember(text: bytes, path: Path) -> None:
        texts[path] = text

    def restore(number: int, path: Path) -> object:
        is_unchanged = number == 0 and not isinstance(number, bool) and texts.get(path) == b"-0"
        return msgspec.Raw(b"-0") if is_unchanged else number

    map_leaves(json.loads(source, parse_int=str.encode), bytes, remember)
    return map_leaves(data, int, restore)


def clues(number: float, path: Path) -> list[Hashable]:
    """Returns what identifies a number, the most exact first."""
    name = next((step for step in reversed(path) if isinstance(step, str)), None)
    is_common = number.is_integer() and abs(number) < MAX_EXACT
    return [(number, path), (number, name)] if is_common else [(number, path), (number, name), number]


def map_leaves[Leaf](data: Any, kind: type[Leaf], change: Callable[[Leaf, Path], object], path: Path = ()) -> object:
    if isinstance(data, dict):
        return {name: map_leaves(member, kind, change, (*path, name)) for name, member in data.items()}
    if isinstance(data, (list, tuple)):
        return [map_leaves(item, kind, change, (*path, index)) for index, item in enumerate(data)]
    return change(data, path) if isinstance(data, kind) else data

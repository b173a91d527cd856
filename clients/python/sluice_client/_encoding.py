"""Turns a program's records into the JSON of a request, and refuses what JSON would not keep."""

import math
from base64 import b64encode
from collections.abc import Iterable, Mapping

import msgspec

from ._decoding import from_json, text_of
from ._numbers import keep_number_texts
from ._types import Json, Record

BYTES = (bytes, bytearray, memoryview)
# The test for `Mapping` is slow, so `dict` comes first.
MAPPINGS = (dict, Mapping)
PARTS = ("key", "value")


def listed(records: object) -> Iterable[object]:
    """Returns one record or several as several."""
    if isinstance(records, (*MAPPINGS, str, bytes)) or not isinstance(records, Iterable):
        return [records]
    return records


def encode(record: object, origin: Record | None = None) -> Json:
    """Returns a record as a request has it. `origin` is the record from which it was made."""
    if not isinstance(record, MAPPINGS):
        raise TypeError(f'expected a record such as {{"value": 1}}, or a list of records, not {type(record).__name__}')
    if "value" not in record:
        raise TypeError('a record must have a "value". For a tombstone, it is None')
    fields: Json = dict(record)
    # A tombstone with a key needs no mark.
    needs_mark = origin and origin.value is None and (not origin.tombstone or fields.get("key") is None)
    if origin and needs_mark and fields["value"] is None:
        fields.setdefault("tombstone", origin.tombstone)
    if origin and "headers" in fields:
        fields.setdefault("all_headers", origin.all_headers)
    if all_headers := fields.pop("all_headers", None):
        fields["all_headers"] = [encode_header(*header) for header in all_headers]
    for part in PARTS:
        if isinstance(fields.get(part), BYTES):
            fields |= {part: b64encode(fields[part]).decode(), f"{part}_encoding": "base64"}
    if headers := fields.get("headers"):
        fields |= encode_headers(headers)
    return fields


def encode_headers(headers: object) -> Json:
    if not isinstance(headers, MAPPINGS):
        raise TypeError(f"the headers of a record must be a mapping, not {type(headers).__name__}")
    binary = {name: b64encode(value).decode() for name, value in headers.items() if isinstance(value, BYTES)}
    return {"headers": {**headers, **binary}, "binary_headers": list(binary)} if binary else {"headers": dict(headers)}


def encode_header(name: str, value: object) -> Json:
    if isinstance(value, BYTES):
        return {"key": name, "value": b64encode(value).decode(), "value_encoding": "base64"}
    return {"key": name, "value": value}


def record_to_json(fields: Json, origin: Record | None) -> bytes:
    """Returns the text of an encoded record. What is unchanged from `origin` has the text that was read."""
    text = to_json(fields)
    if not origin:
        return text
    kept: Json = {}
    for part in PARTS:
        data = fields.get(part)
        read = text_of(origin, part)
        if data is None or read is None:
            continue
        # A `dict` can be the same one, and yet be changed.
        if data is getattr(origin, part) and is_parsed_from(data, read):
            kept[part] = read
        elif (with_texts := keep_number_texts(data, read)) is not data:
            kept[part] = with_texts
    return unchecked_json(fields | kept) if kept else text


def is_parsed_from(data: object, read: msgspec.Raw) -> bool:
    text = unchecked_json(data)
    return text == bytes(read) or text == unchecked_json(from_json(read))


def to_json(value: object) -> bytes:
    """Raises `TypeError` or `ValueError` for anything that JSON cannot hold, such as NaN."""
    text = unchecked_json(value)
    # msgspec turns NaN into null, and a set into a list. Parsing its result is faster than a search for those.
    if from_json(text) != value:
        check_json(value)
    return text


def check_json(value: object) -> None:
    if isinstance(value, dict):
        for name, member in value.items():
            # `1` and `"1"` would even become the same.
            if not isinstance(name, str):
                raise TypeError(f"the keys of a dict in a record must be text, because JSON would not keep {name!r}")
            check_json(member)
    elif isinstance(value, (list, tuple)):
        for item in value:
            check_json(item)
    elif isinstance(value, float) and not math.isfinite(value):
        raise ValueError(f"a record cannot have {value}, because JSON would not keep it")
    elif value is not None:
        as_built_in(value)


def as_built_in(value: object) -> str | int | float:
    """Converts a text or a number of a subclass, such as `numpy.float64`."""
    match value:
        case str():
            return str.__str__(value)
        case int():
            return int(value)
        case float():
            return float(value)
    raise TypeError(f"a record cannot have {type(value).__name__}, because JSON would not keep it")


unchecked_json = msgspec.json.Encoder(enc_hook=as_built_in).encode

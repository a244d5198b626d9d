"""The `$python` field, which records what a value's JSON form and annotation leave open.

An object has it beside its own fields: `{"$python": "Denied", "by": "ana"}`. Any other value is
wrapped: `{"$python": "tuple", "$value": [1, 2]}`. A string is short for `{"type": string}`.

| Entry | Meaning |
| --- | --- |
| `type` | A member of the annotated union, a built-in type, a `module:class`, or a codec |
| `unset` | JSON Pointers to the fields of a model that were not set explicitly |
| `form` | The fields are a record's state, not its input: `validated` or `unvalidated` |
| `fields` | The fields whose state differs from the model's visible JSON form |
| `dumped` | The fields that only the model's own serializers and validators can convert |
| `private` | Attributes that are not fields |
| `pairs` | A mapping is an array of keys and values. This also escapes a key named `$python` |
| `text` | A number that JSON cannot hold is a string |
| `zone`, `fold`, `factory`, `maxlen` | The attributes of a time, `defaultdict` or `deque` |
| `exact`, `changes`, `details`, `run` | A tool's result, its context changes, and framework state |
"""

from __future__ import annotations

import json
import marshal
from enum import Enum, auto
from typing import Any

MARKER = "$python"
VALUE = "$value"

#: The marker after its length, so that a longer string does not match.
_MARSHALLED = marshal.dumps(MARKER, 2)[1:]

_ENTRIES: dict[str, type] = {
    "type": str,
    "unset": list,
    "form": str,
    "fields": dict,
    "dumped": dict,
    "private": dict,
    "pairs": bool,
    "text": bool,
    "zone": str,
    "fold": int,
    "factory": str,
    "maxlen": int,
    "exact": list,
    "changes": dict,
    "details": dict,
    "run": dict,
}

Marker = dict[str, Any]


class Channel(Enum):
    """Who is at the other end. It decides which markers are written, and which are trusted."""

    #: Python code of the same application. Everything is recorded and restored.
    CALL = auto()
    #: A result that any language may read. Values without an annotation keep their JSON form.
    OUTPUT = auto()
    #: Data from anyone. A marker can only choose among the annotated types, and validation runs.
    EXTERNAL = auto()
    #: A function with a journal of runtime version 1, whose fingerprints depend on the old rules.
    VERSION_1 = auto()


def mark(body: Any, marker: Marker) -> Any:
    if not marker:
        return body
    short = marker["type"] if marker.keys() == {"type"} else marker
    if isinstance(body, dict) and MARKER not in body and VALUE not in body:
        return {MARKER: short, **body}
    return {MARKER: short, VALUE: body}


def unmark(data: Any) -> tuple[Any, Marker]:
    """Reverses `mark`. A field that is not a well-formed marker is ordinary data."""
    if type(data) is not dict or MARKER not in data:
        return data, {}
    marker = {"type": data[MARKER]} if isinstance(data[MARKER], str) else data[MARKER]
    if not isinstance(marker, dict) or not marker:
        return data, {}
    if any(type(entry) is not _ENTRIES.get(name) for name, entry in marker.items()):
        return data, {}
    if VALUE in data and len(data) == 2:
        return data[VALUE], dict(marker)
    return {name: item for name, item in data.items() if name != MARKER}, dict(marker)


def with_type(data: Any, name: str) -> Any:
    body, marker = unmark(data)
    return mark(data, {"type": name}) if "type" in marker else mark(body, {"type": name, **marker})


def has_markers(data: Any) -> bool:
    """May report a marker that is only text. Serializing is faster than a walk in Python."""
    if not isinstance(data, (dict, list)):
        return False
    try:
        return _MARSHALLED in marshal.dumps(dict(data) if isinstance(data, dict) else data, 2)
    except ValueError:  # It has an instance of a subclass.
        return f'"{MARKER}"' in json.dumps(data)

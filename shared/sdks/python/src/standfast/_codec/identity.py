"""The form of a call's arguments that its fingerprint covers."""

from __future__ import annotations

import contextlib
from collections import deque
from collections.abc import Mapping, MappingView, Set, ValuesView
from typing import Any

from . import records
from .annotations import PRIMITIVES, is_custom, is_record
from .coded import is_coded, plain_value
from .comparison import is_same
from .encoding import Invalid, dumps, is_secret, json_form, set_order
from .frames import readable
from .registry import registered


def identity_of(value: Any) -> Any:
    """Returns JSON for a value that `pack` accepts.

    It has no markers and no defaults, so a release can add an annotation or a field with a default
    without blocking open tasks.
    """
    kind = type(value)
    if kind in PRIMITIVES:
        try:
            return json_form(value)
        except Invalid:
            return str(value)
    if registered(kind):
        return identity_of(plain_value(value))
    if is_coded(value):
        with contextlib.suppress(Invalid):  # Its annotation has converted it.
            return readable(value, identity_of)[1]
    if is_record(kind):
        return _record(value)
    if isinstance(value, Mapping):
        if all(type(key) is str for key in value):
            return {key: identity_of(item) for key, item in value.items()}
        return sorted((identity_of(pair) for pair in value.items()), key=dumps)
    if isinstance(value, Set) and not isinstance(value, MappingView):
        return sorted(map(identity_of, value), key=set_order)
    if isinstance(value, (list, tuple, deque, Set, ValuesView)):
        return list(map(identity_of, value))
    try:
        return json_form(value)
    except Invalid:
        if not is_custom(kind) or is_secret(value):
            raise
        return records.adapter(kind).dump_python(value, mode="json")


def _record(record: Any) -> Any:
    cls, unset, fields = type(record), records.unset_of(record), {}
    for name, item in records.fields_of(record).items():
        default = records.default_of(cls, name)
        # A stored model keeps an old default, which is not a change in the task's code.
        is_default = name in unset and default is not records.MISSING and type(item) in PRIMITIVES
        if is_default or is_same(item, default) or records.is_excluded(cls, name):
            continue
        try:
            fields[name] = identity_of(item)
        except Invalid:  # Only the model knows how to serialize this field.
            dump = records.dump(record)
            fields[name] = dump.get(name, dump) if isinstance(dump, dict) else dump
    return fields

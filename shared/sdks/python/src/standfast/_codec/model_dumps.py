"""Pydantic's JSON form of a model, made repeatable and checked for masked secrets."""

from __future__ import annotations

from collections.abc import Set
from typing import Any

from . import records
from .annotations import is_record
from .encoding import SECRET, Invalid, is_secret, json_form, set_order
from .markers import Channel, Marker

_MASK = "**********"


def checked_dump(model: Any) -> Any:
    """Returns the dump for a reader that will not rebuild the model."""
    dump = json_form(model)
    for part, data, pointer in records.align(model, dump):
        try:
            if is_secret(part) and data and data in (_MASK, str(part)):
                raise Invalid(SECRET)
            if records.is_model(type(part)):
                records.require_loaded(part)
        except Invalid as error:
            for key in reversed(pointer.split("/")[1:]):
                error.within(int(key) if key.isdecimal() else key)
            raise
        _sort(part, data)
    return dump


def tidy_dump(record: Any, channel: Channel) -> tuple[Any, Marker]:
    """Returns the dump, or `MISSING` if there is none, and a marker for its unset fields.

    Defaults are stored, so that approvers see them and a later release cannot change them. Between
    Python functions, an unset field that is `None` by default is simply omitted.
    """
    try:
        dump = json_form(records.dump(record))
        parts = list(records.align(record, dump))
        for part, _, _ in parts:
            if is_record(type(part)):
                records.require_restorable(part)
    except Exception:
        return records.MISSING, {}
    unset = []
    for part, data, pointer in parts:
        _sort(part, data)
        if channel is not Channel.OUTPUT and isinstance(data, dict):
            for name in records.unset_of(part) & data.keys():
                is_none = data[name] is None and records.default_of(type(part), name) is None
                if is_none and channel is Channel.CALL:
                    del data[name]
                else:
                    unset.append(records.child_pointer(pointer, name))
    return dump, {"unset": sorted(unset)} if unset else {}


def _sort(part: Any, data: Any) -> None:
    if isinstance(part, Set) and isinstance(data, list):
        data.sort(key=set_order)

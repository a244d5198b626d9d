"""Keeps what can be kept of a receipt that cannot be stored in full."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from typing import Any

from . import records
from .annotations import is_record
from .encoding import encode
from .packing import pack

DEPTH_MAX = 8
"""Bounds the work for a value that contains itself."""


def salvage(value: Any, depth: int = DEPTH_MAX) -> Any:
    """Returns the JSON form of a value, with `None` for secrets and other invalid parts."""
    try:
        return pack(value, Any, "receipt")
    except ValueError:
        if not depth:
            return None
    if is_record(cls := type(value)):
        fields = dict.fromkeys(records.field_names(cls))
        with contextlib.suppress(Exception):  # Reading a field that is not loaded may raise.
            fields |= records.fields_of(value)
        value = {k: v for k, v in fields.items() if not records.is_excluded(cls, k)}
    if isinstance(value, Mapping):
        return encode({k: salvage(v, depth - 1) for k, v in value.items()}, "receipt", lossy=True)
    if isinstance(value, (list, tuple)):
        return [salvage(item, depth - 1) for item in value]
    return None

"""The data fields of an exception, which a task reads as `error.data`."""

from __future__ import annotations

import contextlib
import re
from enum import Enum
from types import MemberDescriptorType
from typing import Any

from ..errors import CallError
from . import records
from .annotations import is_record
from .classes import BUILT_IN_NAMES
from .decoding import decode
from .encoding import dumps, encode
from .markers import MARKER, Channel, has_markers
from .packing import pack

DATA_BYTES_MAX = 16 << 10
"""The server drops more."""

DEPTH_MAX = 8
"""Deeper parts are omitted, which also ends a cycle."""

FAILURE = "_standfast_failure"
"""The attribute of a library's exception, or the extension of its request, for `failure_of`."""

DESCRIPTION = "$class"
"""The entry of the data's marker from which the exception is rebuilt."""

_SENSITIVE = re.compile(
    r"headers?$|^hdrs$|cookie|passw|passphrase|secret|credential|authorization|^auth$|^env(iron)?$"
    r"|token$|(api|access|private|signing)[_-]?key$|^(request|request_info|config|cmd|dsn)$",
    re.IGNORECASE,
)
_URL_LOGIN = re.compile(r"(?<=://)[^/@\s]+@")
_URL_QUERY = re.compile(r"^((?:\w+://|/)[^?\s]*)\?\S*$")
_OMITTED: Any = object()


def failure_of(error: BaseException) -> BaseException:
    """Returns the exception that decides about retries if nothing catches `error`.

    A provider's exception keeps its own class, so it cannot also be `Permanent` or `RateLimited`.
    """
    fields = vars(error)
    found = fields.get(FAILURE)
    with contextlib.suppress(Exception):  # Most exceptions have no request.
        found = found or (fields.get("request") or fields["_request"]).extensions[FAILURE]
    return found if isinstance(found, BaseException) else error


def data_of(error: BaseException, bytes_max: int = DATA_BYTES_MAX) -> dict[str, Any]:
    """Returns the public attributes that are data, without those that tend to hold credentials.

    Objects such as an HTTP client's request and response are not data. Each field has its JSON
    form, and the marker has a second copy of those that need one to keep their type.
    """
    plain, exact = {}, {}
    for name, attribute in _attributes(error).items():
        with contextlib.suppress(Exception):
            if (value := _cleaned(attribute, DEPTH_MAX)) is not _OMITTED:
                packed = pack(value, Any, name, Channel.CALL)
                plain[name] = encode(value, name)
                if has_markers(packed):
                    exact[name] = packed
    while len(dumps(data := plain | ({MARKER: exact} if exact else {}))) > bytes_max and plain:
        largest = max(plain, key=lambda name: len(dumps(plain[name])))
        del plain[largest]
        exact.pop(largest, None)
    return data


def read_data(stored: Any) -> dict[str, Any]:
    """Reverses `data_of`."""
    data = dict(stored) if isinstance(stored, dict) else {}
    if isinstance(data.get(MARKER), dict):
        for name, packed in data.pop(MARKER).items():
            with contextlib.suppress(ValueError):
                if name != DESCRIPTION:
                    data[name] = decode(packed, Any, name, Channel.OUTPUT)
    return data


def is_sensitive(name: str) -> bool:
    return bool(_SENSITIVE.search(name.lstrip("_")))


def safe_data(value: Any) -> Any:
    """Returns a value without credentials, or `None` if it is not data."""
    return None if (cleaned := _cleaned(value, DEPTH_MAX)) is _OMITTED else cleaned


def attributes_of(error: BaseException) -> dict[str, Any]:
    found = {}
    for cls in reversed(type(error).__mro__):
        for name, member in vars(cls).items():
            # `AttributeError.obj` can be anything, such as the application's settings.
            if isinstance(member, MemberDescriptorType) and cls is not AttributeError:
                if (value := getattr(error, name, None)) is not None:
                    found[name] = value
    found |= vars(error)
    return {k: v for k, v in found.items() if not k.startswith("__") and k != FAILURE}


def _attributes(error: BaseException) -> dict[str, Any]:
    if isinstance(error, CallError):  # An uncaught failure reaches the parent task with its data.
        return error.data
    found = attributes_of(error)
    with contextlib.suppress(Exception):
        found.setdefault("status_code", int(found["response"].status_code))
    return {k: v for k, v in found.items() if not k.startswith("_") and not _SENSITIVE.search(k)}


def _cleaned(value: Any, depth: int) -> Any:
    kind = type(value)
    if not depth:
        return _OMITTED
    if isinstance(value, Enum):
        return _cleaned(value.value, depth - 1)
    if isinstance(value, str):
        return _URL_QUERY.sub(r"\1", _URL_LOGIN.sub("", str.__str__(value)))
    if is_record(kind):
        fields = records.fields_of(value)
        return _cleaned(
            {k: v for k, v in fields.items() if not records.is_excluded(kind, k)}, depth
        )
    if kind is dict:
        safe = ((k, v) for k, v in value.items() if not _SENSITIVE.search(str(k)))
        entries = ((key, _cleaned(item, depth - 1)) for key, item in safe)
        return {key: item for key, item in entries if item is not _OMITTED}
    if kind in (list, tuple, set, frozenset):
        items = [_cleaned(item, depth - 1) for item in value]
        return _OMITTED if any(item is _OMITTED for item in items) else kind(items)
    is_container = hasattr(kind, "__iter__") and kind not in (bytes, bytearray)
    return value if kind in BUILT_IN_NAMES and not is_container else _OMITTED

"""Stores a tool's result so that it keeps its type, while other readers see its JSON form."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Collection
from typing import Any

from .._codec import Channel, decode, encode
from .._codec.markers import mark, unmark
from .._functions.identity import digest
from .._own_data.objects import Reader, Writer, exactly_packed
from ..errors import CodecError
from ..types import Json


def pack_result(value: Any) -> Any:
    """Raises `CodecError` if the value cannot be restored."""
    with contextlib.suppress(CodecError):
        return exactly_packed(value)
    exact, shown = Writer().write(value), encode(value, "result", lossy=True)
    shown = str(value) if shown is None else shown
    return mark(shown, {"exact": [_digest(shown), exact]})


def unpack_result(stored: Any) -> Any:
    shown, marker = unmark(stored)
    if "exact" not in marker:
        return decode(stored, Any, "result", Channel.CALL)
    original, exact = marker["exact"]
    is_corrected = original != _digest(shown)
    return shown if is_corrected else Reader().read(exact)


def _digest(shown: Any) -> str:
    # A store may write a number in another notation.
    numbers = json.loads(json.dumps(shown), parse_int=float)
    return digest(json.dumps(numbers, sort_keys=True).encode())


def with_details(stored: Any, details: Json, lasting: Collection[str] = ()) -> Any:
    """Adds the framework's own state to a stored result. Other readers ignore it.

    The `lasting` details are stored as changes, which the server keeps when it corrects a result.
    """
    body, marker = unmark(stored)
    if changes := {key: it for key, it in details.items() if key in lasting}:
        marker["changes"] = {"details": changes}
    if others := {key: it for key, it in details.items() if key not in lasting}:
        marker["details"] = others
    return mark(body, marker) if details else stored


def split_details(stored: Any) -> tuple[Any, Json]:
    body, marker = unmark(stored)
    details = marker.pop("details", {}) | marker.pop("changes", {}).get("details", {})
    return mark(body, marker) if details else stored, details

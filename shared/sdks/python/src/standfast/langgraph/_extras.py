"""What a stored outcome has besides its result: events, changes to the state, and how it ended."""

from __future__ import annotations

from typing import Any

from .._codec.markers import mark, unmark
from ..types import Json

_LASTING = ("edits", "events", "of", "sender")
"""These still apply after a correction, because the code does not run again."""


def split_extras(stored: Any) -> tuple[Any, Json]:
    body, marker = unmark(stored)
    extras = marker.pop("run", None)
    return (mark(body, marker), extras) if extras else (stored, {})


def to_output(stored: Any) -> Any:
    """`changes` is the only entry of the marker that `standfast correct` keeps."""
    return _move(stored, "run", "changes")


def from_output(output: Any) -> Any:
    return _move(output, "changes", "run")


def _move(value: Any, source: str, target: str) -> Any:
    body, marker = unmark(value)
    rest = dict(marker.pop(source, {}))
    if not (moved := {key: rest.pop(key) for key in _LASTING if key in rest}):
        return value
    marker[target] = marker.get(target, {}) | moved
    return mark(body, marker | ({source: rest} if rest else {}))

"""Converts a conversation's state to and from JSON.

Every turn converts the whole state. The codec tries each member of a union, which takes tens of
milliseconds per Pydantic AI message, so lists of those use that framework's own serializer.
"""

from __future__ import annotations

import contextlib
import copy
import dataclasses
import sys
from typing import Any

from .._codec import Channel, decode, dumps, pack
from .._codec.markers import MARKER
from ..errors import CodecError
from ..types import Json

_MODULE = "pydantic_ai.messages"
_MARKERS = {"request": f"{_MODULE}:ModelRequest", "response": f"{_MODULE}:ModelResponse"}


def fields_of(state: Any) -> Json:
    if dataclasses.is_dataclass(state):
        return {it.name: getattr(state, it.name, None) for it in dataclasses.fields(state)}
    return state if isinstance(state, dict) else getattr(state, "__dict__", {})


def pack_state(state: Any, annotation: Any) -> Any:
    if _is_history(state):
        return _dump(state)
    if histories := {name: it for name, it in fields_of(state).items() if _is_history(it)}:
        with contextlib.suppress(CodecError):  # A validator may require messages.
            emptied = _replace(state, {name: [] for name in histories})
            rest = pack(emptied, annotation, "state", Channel.CALL)
            if all(fields_of(rest).get(name) == [] for name in histories):
                return rest | {name: _dump(it) for name, it in histories.items()}
    return pack(state, annotation, "state", Channel.CALL)


def decode_state(data: Any, annotation: Any) -> Any:
    # The codec reads whatever this cannot, or explains the error.
    with contextlib.suppress(ValueError):
        if _is_dump(data):
            return _load(data)
        if histories := {name: _load(it) for name, it in fields_of(data).items() if _is_dump(it)}:
            emptied = data | {name: [] for name in histories}
            rest = decode(emptied, annotation, "state", Channel.CALL)
            if histories.keys() <= fields_of(rest).keys():
                return _replace(rest, histories)
    return decode(data, annotation, "state", Channel.CALL)


def comparable(state: Any) -> Any:
    """Omits the IDs and timestamps of messages, which differ between two runs of a turn."""
    if _is_history(state):
        return [(it.part_kind, getattr(it, "content", None)) for m in state for it in m.parts]
    fields = fields_of(state).items()
    return {name: comparable(it) if _is_history(it) else it for name, it in fields} or state


def _replace(state: Any, fields: Json) -> Any:
    other = copy.copy(state)
    for name, value in fields.items():
        if isinstance(other, dict):
            other[name] = value
        else:
            object.__setattr__(other, name, value)
    return other


def _is_history(value: Any) -> bool:
    if type(value) is not list or not value or not (module := sys.modules.get(_MODULE)):
        return False
    return all(type(it) in (module.ModelRequest, module.ModelResponse) for it in value)


def _is_dump(data: Any) -> bool:
    if type(data) is not list or not data or _MODULE not in sys.modules:
        return False
    return all(type(it) is dict and it.get(MARKER) in _MARKERS.values() for it in data)


def _dump(history: list[Any]) -> list[Json]:
    items = sys.modules[_MODULE].ModelMessagesTypeAdapter.dump_python(history, mode="json")
    return [{MARKER: _MARKERS[it["kind"]], **it} for it in items]


def _load(data: list[Json]) -> Any:
    return sys.modules[_MODULE].ModelMessagesTypeAdapter.validate_json(dumps(data))

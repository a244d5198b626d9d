"""Stores messages, commands and state updates as readable JSON.

A part that comes from a node's input is stored as a reference, so that a node which returns the
whole history stores only what it has added.
"""

from __future__ import annotations

import contextlib
import functools
import itertools
import json
import math
import operator
from collections.abc import Callable
from typing import Any

from langchain_core import messages
from langchain_core.messages.base import TextAccessor
from langgraph.types import Command, Overwrite, Send

from .._agents.results import pack_result, unpack_result
from .._codec import encode
from .._codec.annotations import is_record
from .._codec.markers import MARKER
from .._codec.records import fields_of
from .._functions.identity import digest
from .._own_data.objects import Reader, Writer
from .._own_data.snapshots import Snapshot, follow, load_edit
from ..errors import CodecError
from ..types import Json

TAG = "$langchain"
INTERRUPT = "interrupt"

SHARED_CHARS_MIN = 256
SHARED_ITEMS_MIN = 2
"""A shorter string or list is more readable than a reference to it."""

_KINDS = ("AI", "Chat", "Function", "Human", "System", "Tool")
_MESSAGES = ["RemoveMessage", *(f"{it}Message{end}" for it in _KINDS for end in ("", "Chunk"))]
_FIELDS: dict[Any, tuple[str, ...]] = {
    Command: ("graph", "update", "resume", "goto"),
    Send: ("node", "arg", "timeout"),
    Overwrite: ("value",),
}
_CLASSES = {it: getattr(messages, it) for it in _MESSAGES} | {it.__name__: it for it in _FIELDS}


class _TextWriter(Writer):
    """`message.text` is a subclass of `str`."""

    def write(self, value: Any, depth: int = 0) -> Any:
        return super().write(str(value) if type(value) is TextAccessor else value, depth)


class Packer:
    """Create it before the node runs, which may change `state` in place."""

    def __init__(self, state: Any = None) -> None:
        self._state = state
        self._before = Snapshot({} if state is None else {"state": state}, ())
        fields = state.items() if type(state) is dict else ()
        self._texts = {id(v): (k, v) for k, v in fields if type(v) is str and type(k) is str}

    def pack(self, value: Any) -> Any:
        kind = type(value)
        if kind is str and len(value) >= SHARED_CHARS_MIN and id(value) in self._texts:
            return {TAG: "state", "path": [[self._texts[id(value)][0]]]}
        if value is None or kind in (str, bool) or (kind is float and math.isfinite(value)):
            return value
        if kind is TextAccessor and id(value) not in self._before.nodes:
            return {TAG: "text", "text": str(value)}
        if id(value) in self._before.nodes and kind is not tuple:
            return {TAG: "state", "path": self._before._path(value)[1:]}
        if kind is list:
            return self._list(value)
        if kind is dict and all(type(key) is str and key not in (TAG, MARKER) for key in value):
            return {key: self.pack(item) for key, item in value.items()}
        if kind is tuple:
            return {MARKER: "tuple", "$value": [self.pack(item) for item in value]}
        if _CLASSES.get(kind.__name__) is kind:
            return {TAG: kind.__name__, **self.pack(_fields(value))}
        try:
            packed = pack_result(value)
        except CodecError:
            return {TAG: "object", "value": _TextWriter().write(value)}
        return {TAG: "packed", "value": packed} if kind is dict and TAG in value else packed

    def _list(self, items: list[Any]) -> Any:
        found: Any = len(items) >= SHARED_ITEMS_MIN and self._sources.get(id(items[0]))
        source, start = found or (found, 0)
        same = map(operator.is_, items, source.parts.items[start:] if source else ())
        if (count := sum(itertools.takewhile(bool, same))) < SHARED_ITEMS_MIN:
            return [self.pack(item) for item in items]
        span, rest = [start, start + count], [self.pack(item) for item in items[count:]]
        return {TAG: "slice", "of": self.pack(source.value), "span": span, "then": rest}

    @functools.cached_property
    def _sources(self) -> dict[int, Any]:
        """The first list of the state that has an item, and the item's index."""
        found: dict[int, Any] = {}
        for node in self._before.nodes.values():
            if node.parts and type(node.value) is list:
                for index, item in enumerate(node.parts.items or ()):
                    found.setdefault(id(item), (node, index))
        return found

    def edits(self) -> list[Json]:
        """Returns the state's changes. They are absolute, as parallel nodes see each other's."""
        before, after = self._before, Snapshot({"state": self._state}, ())
        writer, stored = _TextWriter(before.writer(after)._known), []
        for edit in before.edits_to(after):
            if edit.kind == "index":
                edit.new = list(edit.target)[edit.key :]
            else:
                edit.old = None
            stored.append(before.store(edit, writer))
        return stored


def _fields(value: Any) -> Json:
    if names := _FIELDS.get(type(value)):
        return {name: getattr(value, name) for name in names}
    given = {k: v for k, v in value if k != "type" and v is not None}
    is_kept = ("content", "artifact").__contains__
    return {k: v for k, v in given.items() if is_kept(k) or v or type(v) not in (list, dict)}


def pack(value: Any) -> Any:
    return Packer().pack(value)


def unpack(stored: Any, state: Any = None) -> Any:
    read = functools.partial(unpack, state=state)
    if type(stored) is not dict:
        return list(map(read, stored)) if type(stored) is list else stored
    if MARKER in stored:
        return tuple(read(stored["$value"])) if stored[MARKER] == "tuple" else unpack_result(stored)
    match stored.get(TAG):
        case "state":
            return follow(state, stored["path"])
        case "slice":
            return read(stored["of"])[slice(*stored["span"])] + read(stored["then"])
        case "text":
            return TextAccessor(stored["text"])
        case "object":
            return Reader().read(stored["value"])
        case "packed":
            return unpack_result(stored["value"])
    fields = {key: read(item) for key, item in stored.items() if key != TAG}
    return _CLASSES[stored[TAG]](**fields) if TAG in stored and not is_interrupt(stored) else fields


def is_interrupt(stored: Any) -> bool:
    """The tag is part of the value, so that a corrected question is still a question."""
    return type(stored) is dict and stored.get(TAG) == INTERRUPT


def apply_edits(stored: list[Json], state: Any) -> None:
    reader = Reader(lambda path: follow(state, path[1:]))
    for edit in [load_edit(it, reader) for it in stored]:
        if edit.kind == "index":
            edit.old = list(edit.target)[edit.key :]
        edit.apply()


def shown(value: Any) -> Any:
    """Returns the JSON that a person sees. It omits message IDs, which may be random."""
    if isinstance(value, messages.BaseMessage):
        calls = {"tool_calls": it} if (it := getattr(value, "tool_calls", None)) else {}
        value = {"type": value.type, "content": value.content, **calls}
    elif type(value) is dict:
        return {str(key): shown(item) for key, item in value.items()}
    elif type(value) in (list, tuple):
        return [shown(item) for item in value]
    return encode(value, "value", lossy=True)


def digests(input: Any, digest_of: Callable[[Any], str]) -> Json:
    """Stands in for a node's input, so that the journal does not hold the state at every step."""
    fields = fields_of(input) if is_record(type(input)) else input
    named = fields.items() if isinstance(fields, dict) else [("input", input)]
    return {str(name): digest_of(item) for name, item in named}


def value_digest(value: Any) -> str:
    return f"digest:{digest(json.dumps(_compared(value, ()), sort_keys=True).encode())}"


def _compared(value: Any, parents: tuple[int, ...]) -> Any:
    """Omits message IDs, which may be random, and live objects, which each process recreates."""
    if value is None or type(value) in (str, int, float, bool):
        return value
    if id(value) in parents:
        return None
    part = functools.partial(_compared, parents=(*parents, id(value)))
    if isinstance(value, messages.BaseMessage):
        return shown(value)
    if isinstance(value, (list, tuple)):
        return list(map(part, value))
    if isinstance(value, dict):
        return {json.dumps(part(key)): part(item) for key, item in value.items()}
    if is_record(type(value)):
        return part(fields_of(value))
    with contextlib.suppress(CodecError):
        return encode(value, "value")
    with contextlib.suppress(CodecError):
        return pack_result(value)
    return None

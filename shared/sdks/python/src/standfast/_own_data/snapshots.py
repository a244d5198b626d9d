"""Finds the edits between two states of an object graph, and applies or reverts them in place."""

from __future__ import annotations

import argparse
import contextlib
import dataclasses
import functools
import io
import itertools
import operator
from collections.abc import Callable, Collection, Container, Iterable, Iterator
from dataclasses import dataclass
from decimal import Decimal
from enum import Enum
from types import CellType
from typing import Any, Literal, NamedTuple

from .._codec.annotations import PRIMITIVES
from .._codec.classes import BUILT_IN_NAMES
from .._codec.comparison import is_same
from .._codec.frames import checksum, is_tabular
from .._codec.records import MISSING
from .._functions.identity import token
from ..types import Json
from .objects import (
    Parts,
    Reader,
    Writer,
    has_parts,
    has_slots,
    is_application,
    is_connection,
    name_of,
    parts_of,
    set_attribute,
)
from .ownership import is_outside
from .variables import holds_data

ARRAY_ITEMS_MAX = 100_000
"""Only the shape of a larger array is checked for changes, unless it is from NumPy or pandas."""

APPENDED_CHARS_MIN = 64
"""A string of this length that grows is taken for a log, and only its new end is stored."""

NUMBERS = (int, float, Decimal)

Kind = Literal["attribute", "key", "index"]


@dataclass
class Edit:
    """Replaces `old` with `new`. At an `index`, both are lists. Elsewhere they can be `MISSING`."""

    target: Any
    kind: Kind
    key: Any
    old: Any
    new: Any

    def __post_init__(self) -> None:
        is_container = self.kind != "index" and isinstance(self.new, (dict, list, set))
        #: The items with which a new container started.
        self.initial = parts_of(self.new).items if is_container else None

    @property
    def slot(self) -> tuple[int, Kind, Any]:
        return id(self.target), self.kind, None if self.kind == "index" else self.key

    def current(self) -> Any:
        if self.kind == "attribute":
            return parts_of(self.target).attributes.get(self.key, MISSING)
        if self.key not in self.target:
            return MISSING
        return None if isinstance(self.target, set) else self.target[self.key]

    def apply(self) -> None:
        target, key, new = self.target, self.key, self.new
        if self.kind == "attribute":
            set_attribute(target, key, new)
        elif self.kind == "index":
            rest = [target.pop() for _ in range(len(target) - key)][::-1]
            target.extend([*new, *rest[len(self.old) :]])
        elif isinstance(target, set):
            target.discard(key) if new is MISSING else target.add(key)
        elif new is MISSING:
            target.pop(key, None)
        else:
            target[key] = new

    def revert(self, edited_by_others: Collection[int]) -> None:
        """Keeps what other code has since added to the same list, number or new container."""
        if self.kind == "index":
            return self._revert_items()
        now, old = self.current(), 0 if self.old is MISSING else self.old
        if self.initial is not None and id(self.new) in edited_by_others:
            for edit in _item_edits(self.new, type(self.initial)(), self.initial):
                edit.revert(edited_by_others)
        elif is_unchanged(now, self.new):
            dataclasses.replace(self, new=self.old).apply()
        elif all(type(it) in NUMBERS for it in (now, old, self.new)):
            dataclasses.replace(self, new=now - (self.new - old)).apply()
        elif all(type(it) is str for it in (now, old, self.new)):
            if self.new.startswith(old) and now.startswith(self.new):
                dataclasses.replace(self, new=old + now[len(self.new) :]).apply()

    def _revert_items(self) -> None:
        items = list(self.target)
        for item in self.new:
            start = min(self.key, len(items))
            nearest = itertools.chain(range(start, len(items)), reversed(range(start)))
            if (
                index := next((n for n in nearest if is_unchanged(items[n], item)), None)
            ) is not None:
                del items[index]
        items[self.key : self.key] = self.old
        Edit(self.target, "index", 0, list(self.target), items).apply()


class _Node(NamedTuple):
    value: Any
    #: `None` for a live object.
    parts: Parts | None
    parent: Any
    is_attribute: bool
    key: Any


class Snapshot:
    """A shallow copy of each object below `roots`, except below those whose IDs are `skipped`."""

    def __init__(self, roots: dict[str, Any], skipped: Container[int]) -> None:
        self.nodes: dict[int, _Node] = {}
        self._foreign: set[int] = set()
        self._skipped, self.extensions = skipped, 0
        self.extend(roots)

    def extend(self, roots: dict[str, Any]) -> None:
        """Adds contexts, and variables, which are named `STEP VARIABLE`."""
        self.extensions += 1
        vars(self).pop("_index", None)
        contexts = {name: it for name, it in roots.items() if " " not in name}
        self._add(contexts, lambda value: id(value) in self._skipped)
        self._add_variables({name: it for name, it in roots.items() if " " in name})

    def _add_variables(self, roots: dict[str, Any]) -> None:
        """The frameworks' own objects in them are left out, like the worker's."""
        known, is_foreign = len(self.nodes), functools.partial(is_outside, shared=self._skipped)
        # A context may consist of the attributes of a tool's `self`.
        new = {k: v for k, v in roots.items() if id(getattr(v, "__dict__", v)) not in self.nodes}
        self._add(new, is_foreign)
        added = itertools.islice(self.nodes.items(), known, None)
        self._foreign.update(id for id, it in added if not it.parts and is_foreign(it.value))

    def _add(self, roots: dict[str, Any], is_skipped: Callable[[Any], bool]) -> None:
        found: list[Any] = [(root, None, False, name) for name, root in roots.items()]
        for value, parent, is_attribute, key in found:
            if id(value) in self.nodes:
                continue
            parts = None
            if (parent is None and id(value) not in self._skipped) or (
                has_parts(value) and not is_skipped(value)
            ):
                parts = attributes, items = parts_of(value)
                entries = items.items() if isinstance(items, dict) else enumerate(items or ())
                for is_named, children in ((True, attributes.items()), (False, entries)):
                    found += [
                        (v, value, is_named, k) for k, v in children if type(v) not in PRIMITIVES
                    ]
            self.nodes[id(value)] = _Node(value, parts, parent, is_attribute, key)

    def is_current(self) -> bool:
        """Whether nothing has changed. This is many times faster than taking another snapshot."""
        views, lengths, members, owners, tables, others = self._index
        with contextlib.suppress(RuntimeError):  # A thread is changing a container.
            return (
                all(map(operator.is_, map(vars, owners), tables))
                and list(map(len, views)) == lengths
                and all(map(operator.is_, itertools.chain.from_iterable(views), members))
                and all(_is_alike(it.parts, parts_of(it.value)) for it in others)
            )
        return False

    @functools.cached_property
    def _index(self) -> tuple[list[Any], ...]:
        """Live views of the plain containers, their copies, and the nodes that are not plain."""
        views: list[Any] = []
        copies: list[Any] = []
        owners, others = [], []
        for node in self.nodes.values():
            value, kind = node.value, type(node.value)
            if node.parts is None or kind in (tuple, frozenset):
                continue
            attributes, items = node.parts
            if kind in (list, set):
                views.append(value)
                copies.append(items)
            elif kind is dict and isinstance(items, dict):
                views += value, value.values()
                copies += items, items.values()
            elif items is None and not has_slots(value) and _has_table(value, attributes):
                owners.append(value)
                views += vars(value), vars(value).values()
                copies += attributes, attributes.values()
            else:
                others.append(node)
        members = list(itertools.chain.from_iterable(copies))
        return views, list(map(len, copies)), members, owners, list(map(vars, owners)), others

    def below(self, roots: Iterable[Any]) -> set[int]:
        """Returns the IDs of the objects that some of its roots led to."""
        pending, found = list(roots), set[int]()
        for value in pending:
            if (node := self.nodes.get(id(value))) and node.parts and id(value) not in found:
                found.add(id(value))
                attributes, items = node.parts
                pending += attributes.values()
                pending += items.values() if isinstance(items, dict) else items or ()
        return found

    def overlaps(self, other: Snapshot) -> bool:
        common = (self.nodes[it] for it in self.nodes.keys() & other.nodes.keys())
        return any(it.parts and not isinstance(it.value, (tuple, frozenset)) for it in common)

    def is_mutable(self) -> bool:
        """Whether code that has the roots can make a change that a step would record."""
        nodes = (it for it in self.nodes.values() if it.key != "__pydantic_fields_set__")
        data = (it for it in nodes if it.parts and not _is_frozen(it.value))
        return any(
            type(it.value) is not CellType or holds_data(it.value, self._skipped) for it in data
        )

    def edits_to(self, later: Snapshot) -> Iterator[Edit]:
        for id, (value, old, *_) in self.nodes.items():
            if old and id in later.nodes and (new := later.nodes[id].parts):
                if old.attributes or new.attributes:
                    yield from _entry_edits(value, "attribute", old.attributes, new.attributes)
                if old.items or new.items:
                    yield from _item_edits(value, old.items, new.items)

    def opaque_states(self, ids: Collection[int] | None = None) -> dict[int, Any]:
        """Summarises the objects that hold data, but whose changes cannot be stored."""
        ids = self.nodes if ids is None else ids
        opaque = ((id, it) for id in ids if (it := self.nodes.get(id)) and not it.parts)
        own = (it for it in opaque if it[0] not in self._foreign and it[0] not in self._skipped)
        return {id: _summary(it.value) for id, it in own}

    def label(self, value: Any) -> str:
        root, *way = self._way(value)
        names = (_suffix(it.parent, it.is_attribute, it.key) for it in way)
        return str(root.key.partition(" ")[2] or "context") + "".join(names)

    def place(self, edit: Edit) -> str:
        return self.label(edit.target) + _suffix(edit.target, edit.kind == "attribute", edit.key)

    def _way(self, value: Any) -> list[_Node]:
        way = [self.nodes[id(value)]]
        while way[-1].parent is not None:
            way.append(self.nodes[id(way[-1].parent)])
        return way[::-1]

    def _path(self, value: Any) -> list[Any]:
        """Returns the name of a root, followed by attribute names and by keys in brackets."""
        root, *way = self._way(value)
        return [root.key, *(it.key if it.is_attribute else [Writer().write(it.key)] for it in way)]

    def writer(self, later: Snapshot) -> Writer:
        def known(value: Any) -> Any:
            is_scalar = type(value) in BUILT_IN_NAMES and not (has_parts(value) and value != ())
            return self._path(value) if id(value) in self.nodes and not is_scalar else None

        def parts(value: Any) -> Parts:
            node = later.nodes.get(id(value))
            return node.parts if node and node.parts else parts_of(value)

        return Writer(known, parts)

    def store(self, edit: Edit, writer: Writer) -> Json:
        old, new = edit.old, edit.new
        stored = {"in": self._path(edit.target), edit.kind: writer.write(edit.key)}
        if edit.kind == "index":
            parts = self.nodes[id(edit.target)].parts
            sizes = {"of": len((parts and parts.items) or ()), "remove": len(old)}
            return stored | sizes | {"insert": [writer.write(it) for it in new]}
        if type(old) is type(new) is str and len(old) >= APPENDED_CHARS_MIN and new.startswith(old):
            return stored | {"of": len(old), "append": writer.write(new[len(old) :])}
        if type(old) in NUMBERS and type(new) in NUMBERS:
            stored["from"] = writer.write(old)
        elif old is not MISSING and new is not MISSING:
            stored["replaces"] = _digest(old)
        return stored if new is MISSING else stored | {"to": writer.write(new)}

    def classes(self) -> dict[str, type]:
        values = (it.value for it in self.nodes.values() if it.parts or isinstance(it.value, Enum))
        return {name_of(cls): cls for cls in set(map(type, values))}


def _has_table(value: Any, attributes: Json) -> bool:
    table = getattr(value, "__dict__", None)
    return type(table) is dict and len(table) == len(attributes)


def _is_alike(old: Any, new: Parts) -> bool:
    for before, after in zip(old, new, strict=True):
        if len(before or ()) != len(after or ()):
            return False
        if before and not all(map(operator.is_, before, after or ())):
            return False
        if isinstance(after, dict) and not all(map(operator.is_, before.values(), after.values())):
            return False
    return True


def _is_frozen(value: Any) -> bool:
    cls = type(value)
    is_frozen_class = getattr(getattr(cls, "__dataclass_params__", None), "frozen", False)
    is_frozen_model = getattr(cls, "model_config", {}).get("frozen", False)
    return bool(is_frozen_class or is_frozen_model or issubclass(cls, (tuple, frozenset)))


def _suffix(parent: Any, is_attribute: bool, key: Any) -> str:
    if type(parent) is CellType:
        return ""
    return f".{key}" if is_attribute else f"[{key!r}]"


def follow(value: Any, path: list[Any]) -> Any:
    for step in path:
        is_attribute = isinstance(step, str)
        value = parts_of(value).attributes[step] if is_attribute else value[Reader().read(step[0])]
    return value


def load_edit(stored: Json, reader: Reader) -> Edit:
    target = reader.read({"at": stored["in"]})
    if "index" in stored:
        start = stored["index"]
        old = list(itertools.islice(target, start, start + stored["remove"]))
        return Edit(target, "index", start, old, [reader.read(it) for it in stored["insert"]])
    kind: Kind = "key" if "key" in stored else "attribute"
    key = reader.read(stored[kind])
    edit = Edit(target, kind, key, MISSING, reader.read(stored.get("to", MISSING)))
    edit.old = edit.current()
    if "append" in stored:
        edit.new = edit.old + stored["append"]
    return edit


def is_field_missing(stored: Json, edit: Edit) -> bool:
    """Whether the edited field is gone. If it was renamed, the new one would lose the value."""
    return edit.old is MISSING and bool(stored.keys() & {"from", "replaces"})


def has_other_base(stored: Json, edit: Edit, reader: Reader) -> bool:
    """Whether the edit was made to another value, or to a list of another length."""
    if "of" in stored:
        return bool(len(edit.target if edit.kind == "index" else edit.old) != stored["of"])
    if "from" in stored:
        return not is_same(edit.old, reader.read(stored["from"]))
    return isinstance(digest := stored.get("replaces"), str) and digest != _digest(edit.old)


def _digest(value: Any) -> str:
    return token(repr(value) if type(value) in (*PRIMITIVES, Decimal) else "")


def is_applied(stored: Json, edit: Edit) -> bool:
    """Whether a list or string has an addition already, because it outlived the task's last run."""
    if "append" in stored:
        return bool(edit.old.startswith(stored["append"], stored["of"]))
    if edit.kind != "index" or len(edit.target) == stored["of"]:
        return False
    if not edit.new:
        return bool(len(edit.target) < stored["of"])
    return is_same(list(edit.target)[edit.key : edit.key + len(edit.new)], edit.new)


def is_unchanged(one: Any, other: Any) -> bool:
    return one is other or (type(one) is type(other) in PRIMITIVES and one == other)


def _entry_edits(target: Any, kind: Kind, old: Any, new: Any) -> Iterator[Edit]:
    kept = old.keys() & new.keys()
    if kind == "key" and isinstance(target, dict):
        # A key that has moved is deleted and added again.
        remaining = iter(old)
        kept = set(itertools.takewhile(lambda key: key in remaining, new))
    yield from (Edit(target, kind, k, v, MISSING) for k, v in old.items() if k not in kept)
    for key, item in new.items():
        if key not in kept or not is_unchanged(old[key], item):
            yield Edit(target, kind, key, old[key] if key in kept else MISSING, item)


def _item_edits(target: Any, old: Any, new: Any) -> Iterator[Edit]:
    is_alike = len(old) == len(new) and all(map(operator.is_, old, new))
    if isinstance(old, dict):
        if not (is_alike and all(map(operator.is_, old.values(), new.values()))):
            yield from _entry_edits(target, "key", old, new)
    elif not is_alike:
        start = [*map(is_unchanged, old, new), False].index(False)
        old, new = old[start:], new[start:]
        end = [*map(is_unchanged, reversed(old), reversed(new)), False].index(False)
        if old or new:
            yield Edit(target, "index", start, old[: len(old) - end], new[: len(new) - end])


def _summary(value: Any) -> Any:
    with contextlib.suppress(Exception):
        if is_tabular(value):
            return checksum(value)
    with contextlib.suppress(Exception):
        if isinstance(value, (io.StringIO, io.BytesIO)):
            return hash(value.getvalue())
        if isinstance(value, (bytearray, itertools.count)):
            return hash(repr(value))
        if hasattr(type(value), "__length_hint__"):
            return operator.length_hint(value)
        if hasattr(type(value), "__array__"):
            is_small = value.size <= ARRAY_ITEMS_MAX
            return value.shape, is_small and hash(repr(value.__array__().tolist()))
        if isinstance(value, (dict, list, set)):
            return len(value)
        is_own = is_application(type(value).__module__) and not is_connection(value)
        if is_own or isinstance(value, argparse.Namespace):
            public = {k: v for k, v in vars(value).items() if not k.startswith("_")}
            data = ((k, v) for k, v in public.items() if type(v) in BUILT_IN_NAMES)
            return {k: len(v) if has_parts(v) else v for k, v in data}
    return None

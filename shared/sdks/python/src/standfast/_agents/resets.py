"""Detects that code has reset a module-level context to the values from before a tool's changes.

A replay repeats the task's own code, but not the changes that this process has already applied.
"""

from __future__ import annotations

from typing import Any

from .._functions.execution import Execution
from ..errors import UsageError
from .langchain_hook import fail_task
from .snapshots import Edit, Snapshot

ENTRIES_MAX = 100_000
"""How many logs, and how many values, the process remembers."""

Place = tuple[str, str, Any]
"""The label of an object, and the kind and key of an edit."""

#: For each log, the digests of the values before it first changed them.
_found: dict[str, dict[Place, int]] = {}
#: For each context and place, the digest of the value that a tool has last left there.
_left: dict[tuple[int, Place], int] = {}


def note_changes(log: str, edits: list[Edit], before: Snapshot, after: Snapshot) -> None:
    for edit in edits:
        place = before.label(edit.target), edit.kind, edit.slot[2]
        _found.setdefault(log, {}).setdefault(place, _digest(before, id(edit.target), place))
        _left[next(iter(before.nodes)), place] = _digest(after, id(edit.target), place)
    while len(_found) > ENTRIES_MAX:
        del _found[next(iter(_found))]
    while len(_left) > ENTRIES_MAX:
        del _left[next(iter(_left))]


def refuse_reset(execution: Execution, log: str, step: str, now: Snapshot) -> None:
    ids = {now.label(node.value): id for id, node in now.nodes.items()}
    for place, found in _found.get(log, {}).items():
        left = _left.get((next(iter(now.nodes)), place), found)
        if left != found and place[0] in ids and _digest(now, ids[place[0]], place) == found:
            error = UsageError(
                f"the module-level `{place[0]}` was reset since {step} changed it, so this replay "
                "would lose that change; create the context in the task, and retry"
            )
            fail_task(execution, error)  # The agent could pass an exception to its model.
            raise error


def _digest(snapshot: Snapshot, id: int, place: Place) -> int:
    _, kind, key = place
    attributes, items = snapshot.nodes[id].parts or ({}, None)
    values = attributes if kind == "attribute" else items
    if isinstance(values, dict):
        values = [values[key]] if key in values else []
    return hash(_describe(snapshot, values or []))


def _describe(snapshot: Snapshot, values: list[Any]) -> str:
    """Reads the snapshot's copies, since the objects may have changed."""
    texts, pending, seen = [], list(values), set()
    for value in pending:
        if not (node := snapshot.nodes.get(id(value))) or not node.parts:
            texts.append(repr(value))
        elif id(value) not in seen:
            seen.add(id(value))
            attributes, items = node.parts
            texts.append(f"{len(attributes)}+{len(items or ())}")
            pending += attributes.values()
            pending += items.values() if isinstance(items, dict) else items or ()
    return ",".join(texts)

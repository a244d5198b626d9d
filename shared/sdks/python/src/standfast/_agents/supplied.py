"""Asks an operator who has supplied a tool's result for the changes that its code would have made.

A call that may make changes has a flag in its hint, and its own output always lists them. An output
without that list therefore comes from an operator. Calls of earlier releases have no flag.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from types import CellType
from typing import Any

from .._codec import Channel, decode
from .._codec.annotations import field_types, is_record
from .._codec.markers import mark, unmark
from .._functions.calls import Call
from .._functions.execution import Execution
from .._own_data.objects import parts_of, set_attribute
from ..errors import CodecError, UsageError
from ..types import Json

NO_CHANGES: Json = {"set": {}}


@dataclass
class SuppliedChanges:
    execution: Execution
    step: str
    #: The context and the task's variables, by the names with which an operator's paths start.
    roots: Json
    #: Whether the result may be an update of a graph's state.
    updates_state: Callable[[], bool]
    #: Whether a replay skips the step's caller, whose variables therefore do not exist.
    is_skipped: bool
    is_required: bool = False

    def flag(self, call: Call, is_writer: Callable[[], bool]) -> None:
        """A recorded call keeps its flag, because a deployment may change the tool's body."""
        replay = self.execution.replay
        if self.step in replay.ids:
            record = replay.records.get(self.step)
            self.is_required = bool(record and record.hint and record.hint.lists_changes)
        else:
            self.is_required = (bool(self.roots) and is_writer()) or self.updates_state()
        call.lists_changes = self.is_required

    def as_own(self, output: Any) -> Any:
        """Marks an output of the tool's own code."""
        body, marker = unmark(output)
        if not self.is_required or "log" in (changes := marker.get("changes", {})):
            return output
        return mark(body, {**marker, "changes": changes | NO_CHANGES})

    def apply(self, output: Any) -> Any:
        """Applies the stated changes of an output that has no recorded ones, and removes them."""
        body, marker = unmark(output)
        changes = marker.pop("changes", None)
        if changes is None or changes.keys() == {"details"}:
            if self.is_required:
                raise self._error(f"the result of {self.step} was supplied without its changes")
            return output
        try:
            has_update = "update" in changes and (self.is_skipped or self.updates_state())
            if unknown := changes.keys() - {"set", "details", *(["update"] if has_update else [])}:
                raise ValueError(f"unknown field `{min(unknown)}`")
            for path, value in {**changes.get("set", {})}.items():
                self._set(path, value)
            if has_update:
                marker["run"] = marker.get("run", {}) | {"update": {**changes["update"]}}
        except (TypeError, ValueError) as error:
            raise self._error(f"the stated changes of {self.step} are invalid: {error}") from None
        if "details" in changes:
            marker["changes"] = {"details": changes["details"]}
        return mark(body, marker)

    def _set(self, path: str, value: Any) -> None:
        names = [name for name in self.roots if f"{path}.".startswith(f"{name}.")]
        if not names and self.is_skipped:
            return
        root = max(names, key=len, default="")
        try:
            _assign(self.roots[root], path[len(root) :].split(".")[1:], value)
        except LookupError:
            hint = "" if names or not self.roots else f"; a path starts with {self._names}"
            raise ValueError(f"`{path}` does not exist{hint}") from None
        except (CodecError, TypeError, ValueError, AttributeError):
            raise ValueError(f"`{path}` cannot have that value") from None

    @property
    def _names(self) -> str:
        return " or ".join(f"`{name}`" for name in self.roots)

    def _error(self, problem: str) -> UsageError:
        forms = ["{} for none"]
        if self.roots:
            example = f'{{"set":{{"{next(iter(self.roots))}.FIELD":VALUE}}}}'
            forms.append(f"{example} for {self._names}")
        if self.updates_state():
            forms.append('{"update":{"FIELD":VALUE}} for the state of the graph')
        task = self.execution.attempt.claim["task"]
        output = f'{self.step}={{"$value":RESULT,"$python":{{"changes":CHANGES}}}}'
        return UsageError(
            f"{problem}. Its code does not run again, so state them with `standfast correct {task} "
            f"--output '{output}'`, where CHANGES is {', or '.join(forms)}"
        )


def _assign(root: Any, path: list[str], value: Any) -> None:
    """Converts JSON to the field's type. A container is changed in place, for its other holders."""
    holder: Any = None
    key: Any = None
    old = root
    if type(root) is CellType:
        holder, key, old = root, "value", parts_of(root).attributes.get("value")
    for name in path:
        holder, key = old, name
        if isinstance(holder, dict):
            key = next((it for it in holder if str(it) == name), name)
            old = holder.get(key)
        elif isinstance(holder, list):
            old = holder[key := int(name)]
        else:
            old = parts_of(holder).attributes[name]
    declared = field_types(type(holder)) if is_record(type(holder)) else {}
    is_untyped = old is None or value is None or {type(old), type(value)} == {int, float}
    inferred = Any if is_untyped else type(old)
    new = decode(value, declared.get(key, inferred), "value", Channel.CALL)
    if isinstance(old, list) and isinstance(new, list):
        old[:] = new
    elif isinstance(old, (dict, set)) and isinstance(new, type(old)):
        old.clear()
        old.update(new)
    elif isinstance(holder, (dict, list)):
        holder[key] = new
    else:
        set_attribute(holder, key, new)

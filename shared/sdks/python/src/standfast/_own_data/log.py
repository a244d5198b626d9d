"""Compares the task's data before and after a step's code runs, and applies the stored edits.

Parallel calls share the live data, so their changes form one numbered log. A result carries all
entries that no delivered result has carried, and a replay applies each entry once, in order. An
entry names its step, so that it can be reverted when that step runs again. If several steps can
have made it, it names them all, and none of them can run again.
"""

from __future__ import annotations

import contextlib
import secrets
import weakref
from collections import defaultdict
from collections.abc import Container, Iterator
from types import CellType
from typing import TYPE_CHECKING, Any

from .._codec.frames import is_tabular
from .._functions.clock import unrecorded
from .._functions.versions import Since
from ..errors import CodecError, NotSent, UsageError
from ..types import Json
from .objects import Reader, has_parts, is_connection
from .ownership import workers_objects
from .snapshots import (
    NUMBERS,
    Edit,
    Snapshot,
    follow,
    has_other_base,
    is_applied,
    is_field_missing,
    load_edit,
)

if TYPE_CHECKING:
    from .._functions.execution import Execution
    from .recordings import Recording

COMPARED_OBJECTS_MAX = 20_000
"""Larger data is compared when a step starts and ends, but not at each of its `await`s."""

_TASK = ""
"""The author of changes that the task's own code makes, such as a hook. A replay repeats them."""

_unrepeatable: weakref.WeakKeyDictionary[Execution, dict[str, list[str]]]
_unrepeatable = weakref.WeakKeyDictionary()
"""Outlasts a log, because a replay can deliver a result before a parallel call is made again."""


def logs_of(execution: Execution) -> list[ChangeLog]:
    return [it for it in execution.observers if isinstance(it, ChangeLog)]


def discard_changes(execution: Execution, step: str) -> None:
    """Reverts what a running step has changed so far."""
    for log in logs_of(execution):
        if any(it.id() == step for it in log.running):
            log.observe(step)
            log.revert(step)


def revert_attempt(execution: Execution, step: str) -> None:
    """Reverts what a failed attempt has changed, as the step's next attempt would."""
    for log in logs_of(execution):
        is_running = any(it.id() == step for it in log.running)
        if step in log.edits and not is_running and step not in log.confused:
            log.observe()
            log.revert(step)


class ChangeLog:
    """The changes to data that calls share. It lasts while any of them is pending."""

    def __init__(self, first: Recording) -> None:
        self._execution = execution = first.execution
        #: The calls that are pending or still running, and all that have been.
        self._pending, self._members = {first: None}, [first]
        self._has_closures = not first.is_of_agent
        #: The calls with a running attempt, those in threads last.
        self.running: list[Recording] = []
        self.edits: dict[str, list[Edit]] = defaultdict(list)
        #: For each step, the steps whose changes could not be told from its own.
        self.confused = _unrepeatable.setdefault(execution, {})
        self._snapshot = self._look()
        with unrecorded():
            self._id = secrets.token_hex(6)
        #: The undelivered entries.
        self._entries: list[Json] = []
        #: How many entries of each log the data has, including this one's.
        self._applied: dict[str, int] = {}
        self._task_edits: dict[Any, Edit] = {}
        self._unstorable: list[tuple[str, Edit, str]] = []
        #: The calls that had a thread when the task's code last resumed.
        self._threaded: list[Recording] = []
        #: Whether an entry stores an object of the worker, of which a replay gets a copy.
        self._has_workers_object = False

    @staticmethod
    def join(call: Recording) -> ChangeLog:
        logs = logs_of(call.execution)
        # Closures and methods share one log, because a third may have the data of any two.
        log = next((it for it in logs if it._has_closures and not call.is_of_agent), None)
        if not log:
            new = ChangeLog(call)
            if not (log := next(filter(new._is_related, logs), None)):
                call.execution.observers.append(new)
                return new
        log._add(call)
        return log

    def _is_related(self, other: ChangeLog) -> bool:
        return self._snapshot.overlaps(other._snapshot) or bool(self._runs() & other._runs())

    def _add(self, call: Recording) -> None:
        self._has_closures |= not call.is_of_agent
        self._pending[call] = None
        self._members.append(call)
        # The snapshot keeps the roots of the calls that have left, until it is taken again.
        is_due = call.is_of_agent or self._snapshot.extensions > 2 * len(self._pending) + 16
        self.observe(_TASK if call.is_of_agent or not self.running else None, is_forced=is_due)
        self._snapshot.extend({call.id() + name: it for name, it in call.roots.items()})

    def _runs(self) -> set[str]:
        """The tools of one run share a log, because a third may have the variables of both."""
        tools = (it for it in self._pending if it.is_of_agent and it.roots.keys() - {""})
        return {it.id().rpartition(".")[0] for it in tools}

    def _roots(self) -> dict[str, Any]:
        return {it.id() + name: root for it in self._pending for name, root in it.roots.items()}

    def _look(self) -> Snapshot:
        return Snapshot(self._roots(), workers_objects(self._execution, must_be_current=False))

    def before_code(self) -> None:
        self._threaded = [it for it in self.running if it.has_thread()]
        if self.running:
            self.observe()

    def after_code(self) -> None:
        if self.running:
            self.observe(_TASK)

    def begin(self, call: Recording, is_blocking: bool) -> None:
        self.observe()
        if steps := self.confused.get(step := call.id()):
            raise not_sent(
                f"{step} cannot run again, because {' and '.join(sorted(steps))} ran together and "
                "it is unknown which of them changed the task's data; rewind the task to before "
                "them, and make such changes in async code, not in a thread or background task"
            )
        self.revert(step)
        self.running.insert(len(self.running) if is_blocking else 0, call)
        call.opaque = self._snapshot.opaque_states()

    @contextlib.contextmanager
    def turn_of(self, call: Recording) -> Iterator[None]:
        """Surrounds a stretch of a call's code in which no other async code runs."""
        has_rivals = len(self.running) > 1 and len(self._snapshot.nodes) <= COMPARED_OBJECTS_MAX
        if is_compared := has_rivals and call in self.running:
            self.observe()
        try:
            yield
        finally:
            if is_compared:
                self.observe(call.id())

    def end(self, call: Recording, *, has_failed: bool) -> tuple[str | None, Json | None]:
        """Returns why the attempt's changes cannot be recorded, if so, and the changes."""
        step = call.id()
        try:
            self.observe()
            if has_failed and not call.is_of_agent:
                self.confused.pop(step, None)  # What cannot be reverted stays, as in plain Python.
            count = self._applied.get(self._id, 0)
            changes = {"log": self._id, "count": count, "entries": list(self._entries)}
            return self._problem(call), changes if step in self.edits or self._entries else None
        finally:
            self.running.remove(call)
            if call.is_over and call not in self.running:
                self.revert(step)  # The task no longer waits for this result.
                self._forget(call)

    def leave(self, call: Recording, changes: Json | None, is_skipped: bool) -> None:
        try:
            if changes and changes["log"] == self._id:
                unsent = self._applied.get(self._id, 0) - changes["count"]
                del self._entries[: max(len(self._entries) - unsent, 0)]
                if self._has_workers_object and self._members == [call]:
                    self._redo_as_replay(call, changes, is_skipped)
            elif changes:
                self._restore(call, changes, is_skipped)
            elif call.id() in self.edits:
                self.observe(_TASK)
                self.revert(call.id())
        finally:
            if call not in self.running:
                self._forget(call)

    def _redo_as_replay(self, call: Recording, changes: Json, is_skipped: bool) -> None:
        """Puts the same copies into this run. Parallel calls may still be using the originals."""
        self.observe(_TASK)
        self._undo(call.id())
        self._snapshot, self._applied = self._look(), {}
        self._restore(call, changes, is_skipped)

    def _forget(self, call: Recording) -> None:
        del self._pending[call]
        if not self._pending:
            self._execution.observers.remove(self)
            for absent in self.edits.keys() - {_TASK, *(it.id() for it in self._members)}:
                self.confused.setdefault(absent, [absent, call.id()])

    def _problem(self, call: Recording) -> str | None:
        found = [
            text
            for author, edit, text in self._unstorable
            if author == call.id() and (edit.kind == "index" or edit.current() is edit.new)
        ]
        for id, state in self._snapshot.opaque_states().items():
            earlier = call.opaque.get(id, state)
            if isinstance(earlier, dict) and isinstance(state, dict):  # An ORM loads lazily.
                earlier, state = state | earlier, earlier | state
            if earlier != state and id not in workers_objects(self._execution):
                value = self._snapshot.nodes[id].value
                how = ", changed in place instead of replaced with a changed copy"
                place = f"`{self._snapshot.label(value)}` (a {type(value).__name__})"
                found.append(place + how * is_tabular(value))
        if not found:
            return None
        return (
            f"{call.id()} made a change that cannot be recorded, so a restart would lose it: "
            f"{found[0]}. Let a step change only plain data. Create other objects before it, or "
            "in a `functools.cached_property`"
        )

    def observe(self, author: str | None = None, *, is_forced: bool = False) -> None:
        """Attributes the latest changes, by default to the running steps that can make any."""
        if (is_same := self._snapshot.is_current()) and not is_forced:
            return
        if not is_same and self.running:
            workers_objects(self._execution)  # The change may be to one that was unknown so far.
        before, self._snapshot = self._snapshot, self._look()
        has_tools = any(it.is_of_agent for it in self.running)
        edits = _without_connections(list(before.edits_to(self._snapshot)), before, has_tools)
        groups: dict[tuple[Recording, ...], list[Edit]] = defaultdict(list)
        reach = self._reach(before) if edits else {}
        for edit in edits:
            groups[tuple(it for it, ids in reach.items() if id(edit.target) in ids)].append(edit)
        for calls, own in groups.items():
            fields = self._authors(author, list(calls))
            self.confused |= dict.fromkeys(among := fields.get("among", []), among)
            if (by := fields["by"]) == _TASK:
                self._task_edits.update((edit.slot, edit) for edit in own)
            if stored := self._store(by, self._worth_storing(fields, own), before):
                self._append({**fields, "edits": stored})
            self.edits[by] += own

    def _reach(self, before: Snapshot) -> dict[Recording, Container[int]]:
        """Returns the objects that each running call can have changed."""
        return {
            it: before.nodes if it.is_of_agent else before.below(it.roots.values())
            for it in self.running
        }

    def _authors(self, author: str | None, calls: list[Recording]) -> Json:
        """Returns the fields that name the author of a change to data which `calls` can reach.

        `among` lists the candidates if there are several. The task's code is told from the
        `threads` that ran beside it only by a replay, which repeats just the former's changes.
        """
        code, ids = self._execution, [it.id() for it in calls]
        if author and (author in ids or not calls):
            return {"by": author}
        if author != _TASK and calls and not (code.running_threads or code.events.running_jobs):
            writers = [it.id() for it in calls if not calls[1:] or it.is_writer()] or ids
            return {"by": writers[-1], **({"among": writers} if writers[1:] else {})}
        threads = [it for it in calls if it in self._threaded or author != _TASK or it.has_thread()]
        if racing := [it.id() for it in threads if it in self._threaded and it.may_race()]:
            return {"by": _TASK, "among": [*racing, "the task's code"]}
        return {"by": _TASK, **({"threads": [it.id() for it in threads]} if threads else {})}

    def _worth_storing(self, fields: Json, edits: list[Edit]) -> list[Edit]:
        """The task's own edits matter if a step may have made them, or they follow a step's."""
        is_tasks = fields == {"by": _TASK}
        return edits if self.running and (self._entries or not is_tasks) else []

    def _store(self, author: str, edits: list[Edit], before: Snapshot) -> list[Json]:
        writer, stored = before.writer(self._snapshot), []
        for edit in edits:
            written = len(writer.numbers)
            try:
                stored.append(before.store(edit, writer))
            except CodecError as error:
                while len(writer.numbers) > written:
                    writer.numbers.popitem()
                self._unstorable.append((author, edit, f"`{before.place(edit)}` ({error})"))
        shared = workers_objects(self._execution, must_be_current=False)
        self._has_workers_object |= any(id in shared for id in writer.numbers)
        # A data frame that has been stored must not change in place either.
        added = self._snapshot.opaque_states(writer.numbers)
        for call in self.running:
            call.opaque.update(added)
        return stored

    def _append(self, entry: Json) -> None:
        self._entries.append(entry)
        self._applied[self._id] = self._applied.get(self._id, 0) + 1

    def revert(self, step: str) -> None:
        self._unstorable = [it for it in self._unstorable if it[0] != step]
        if step in self.edits:
            self._undo(step)
            self._append({"revert": step})
            self._snapshot = self._look()

    def _undo(self, step: str) -> None:
        own = self.edits.pop(step, [])
        others = {id(edit.target) for edits in self.edits.values() for edit in edits}
        for edit in reversed(own):
            edit.revert(others)

    def _restore(self, call: Recording, changes: Json, is_skipped: bool) -> None:
        if (missing := changes["count"] - self._applied.get(changes["log"], 0)) <= 0:
            return
        self.observe(_TASK)
        self._applied[changes["log"]] = changes["count"]
        members = {it.id(): it for it in self._members}

        def find(path: list[Any]) -> Any:
            step, space, variable = path[0].partition(" ")
            name, owner = space + variable, members.get(self._execution.own_id(step), call)
            if name not in (roots := owner.roots if name in owner.roots else call.roots):
                raise NameError(variable or "context")
            return follow(roots[name], path[1:])

        classes = self._snapshot.classes()
        try:
            for entry in changes["entries"][-missing:]:
                if "revert" in entry:
                    self._undo(entry["revert"])
                else:
                    self._apply(entry, Reader(find, classes), is_skipped)
        except (LookupError, NameError, TypeError, AttributeError, ValueError) as error:
            raise UsageError(
                f"the recorded changes of {call.id()} no longer fit the task's data ({error!r}); "
                "restore its earlier structure and the step's variables, or rewind the task"
            ) from error
        self._snapshot = self._look()

    def _apply(self, entry: Json, reader: Reader, is_skipped: bool) -> None:
        author, edits = entry["by"], []
        self.confused |= dict.fromkeys(among := entry.get("among", []), among)
        absent = [NameError] if is_skipped else []
        ignored = [LookupError, NameError] if author == _TASK else absent
        for stored in entry["edits"]:  # All paths refer to the state before the entry.
            with contextlib.suppress(*ignored):
                edits.append((stored, load_edit(stored, reader)))
        for stored, edit in edits:
            if author != _TASK and is_field_missing(stored, edit):
                raise KeyError(edit.key)
            repeated = self._task_edits.get(edit.slot)
            if not repeated and self._is_checked(author) and has_other_base(stored, edit, reader):
                variable = stored["in"][0].partition(" ")[2] or "context"
                return self._execution.replay.changes.note_data(author, variable)
            if repeated and author == _TASK:
                if stored.keys() & {"index", "from", "append"}:
                    continue
                edit.new = repeated.new
            elif repeated and "from" in stored and type(edit.old) in NUMBERS:
                edit.new += edit.old - reader.read(stored["from"])
            elif not repeated and is_applied(stored, edit):
                continue
            edit.apply()
            threads = [] if repeated else entry.get("threads", [])
            self.confused |= dict.fromkeys(threads if threads[1:] else (), threads)
            self.edits[threads[0] if threads else author].append(edit)

    def _is_checked(self, step: str) -> bool:
        """Applied to data that a deployment has changed, an edit gives what no build computes."""
        code = self._execution
        is_exact = code.runtime >= Since.CLOSURE_CHANGES
        return is_exact and step in code.replay.changes.of_other_builds


def not_sent(problem: str) -> Exception:
    error: Exception = type("UsageError", (NotSent, UsageError), {})(problem)
    return error


def _without_connections(edits: list[Edit], before: Snapshot, has_tools: bool) -> list[Edit]:
    """Omits a connection that an object opens, and its private changes, so that it reconnects.

    A tool's public one is refused instead. Another tool would miss it after a restart, and the
    framework would pass that error to the model.
    """

    def is_attribute(edit: Edit) -> bool:
        return (
            edit.kind == "attribute" or before.nodes[id(edit.target)].key == "__pydantic_private__"
        )

    def connects(edit: Edit) -> bool:
        is_variable = type(edit.target) is CellType
        is_live = is_connection(edit.new) and not has_parts(edit.new)
        is_on_demand = is_private(edit) or (is_attribute(edit) and not has_tools)
        return is_live and is_on_demand and not is_variable

    def is_private(edit: Edit) -> bool:
        return is_attribute(edit) and str(edit.key).startswith("_")

    owners = {id(it.target) for it in edits if connects(it) and is_private(it)}
    return [
        it for it in edits if not (connects(it) or (id(it.target) in owners and is_private(it)))
    ]

"""Reports a tool's changes to the worker's state, such as a global, which no step records.

Restoring them would overwrite the changes of other tasks. So a change fails the tool if other code
of the task reads the value. Any other change may be that of a cache or metric, and is a warning.
"""

from __future__ import annotations

import contextlib
import functools
import importlib.util
import os
import re
import sys
from collections.abc import Callable, Collection, Iterable, Iterator
from types import CellType, CodeType, FunctionType, MethodType, ModuleType, SimpleNamespace
from typing import Any

from .._codec.warnings import warn_once
from .._functions.approvals.bytecode import COLLECTING, TAKING, Key, Use, summarize
from .._functions.approvals.objects import MISSING, innermost
from .._functions.approvals.reach import CONTAINERS, FURTHER_FUNCTIONS, Reach, Read, Visit
from .._functions.background import outline
from .._functions.execution import Execution
from .._worker.state import current
from ..errors import IncompleteReceipt, NotSent, UsageError
from .closures import is_outside, is_scalar, reachable
from .contexts import not_sent
from .frames import is_tabular
from .objects import has_parts, is_application, note_task_package, parts_of
from .snapshots import Edit, Snapshot, is_unchanged

COMPARED_ITEMS_MAX = 5000
"""Bounds the time that each call of a tool spends on one variable."""

_DISPOSABLE = re.compile(r"cache|token(\b|_?expir)", re.IGNORECASE)
"""The names of values that the application probably fetches again when they are missing."""

_ADVICE = "keep it in the run's context or a database, or add `cache` to its name if it can be lost"


class _Uses(Reach):
    """Also lists the places that the code changes. It does not enter the `skipped` functions."""

    def __init__(self, function: Any, task: Any, skipped: Collection[CodeType] = ()) -> None:
        self._skipped = frozenset(skipped)
        #: Each container or variable, with the function that changes it.
        self.written: list[tuple[Read, CodeType]] = []
        #: The members that it changes through local variables, which may refer to anything.
        self.aliased: dict[Key, set[CodeType]] = {}
        self._code: CodeType | None = None
        super().__init__(function, (), task, with_code=True)

    def follow(self, read: Read) -> bool:
        """Also follows the functions of a dispatch table."""
        for function in _table_entries(read.value):
            super().follow(read.part(read.name, function))
        return super().follow(read)

    def uses_name(self, name: str) -> bool:
        return name in self._names

    def is_incomplete(self) -> bool:
        """Whether the code can change variables that this analysis cannot name."""
        reads = self.reads.values()
        return self.uses_name("globals") or any(
            type(it.value) is ModuleType or it.name == FURTHER_FUNCTIONS for it in reads
        )

    def places(self) -> list[Read]:
        return [*(place for place, _ in self.written), *self.reads.values()]

    def _visit(self, visit: Visit) -> None:
        self._code = visit.function.value.__code__
        if self._code not in self._skipped:
            super()._visit(visit)

    def _write(self, place: Read, holder: Any, member: Key) -> None:
        if self._code:
            self.written.append((place, self._code))

    def _use_variable(self, function: FunctionType, variables: dict[str, Read], use: Use) -> None:
        if not self._skipped or use.variable in _variables(function.__code__, self._skipped):
            super()._use_variable(function, variables, use)

    def _use_unknown(self, function: FunctionType, use: Use) -> None:
        if imported := _imported(function, use.variable):
            return self._use(imported, use.path, use.is_write)
        names = [it.name for it in use.path]
        if names and (use.is_write or names.pop() in COLLECTING | TAKING):
            name = next((it for it in reversed(names) if it is not None), None)
            self.aliased.setdefault(name, set()).add(function.__code__)


@functools.lru_cache(maxsize=1024)
def _variables(code: CodeType, skipped: frozenset[CodeType]) -> set[str]:
    """Omits the variables that only the `skipped` ones among its nested functions use."""
    nested = {it for it in code.co_consts if isinstance(it, CodeType)}
    own = code.replace(co_consts=tuple(None if it in nested else it for it in code.co_consts))
    inner = (_variables(it, skipped) for it in nested - skipped)
    return {use.variable for use in summarize(own).uses}.union(*inner)


def _imported(function: FunctionType, variable: str) -> Read | None:
    """Finds a name that the function imports in its body."""
    summary = summarize(function.__code__)
    for name in summary.imports:
        name = importlib.util.resolve_name(name, function.__globals__.get("__package__"))
        if name in sys.modules and is_application(name):
            scope = vars(sys.modules[name])
            if variable in scope and variable in summary.names:
                return Read(variable, scope[variable], scope, variable, function=function.__name__)
            if variable == name.partition(".")[0]:
                return Read(variable, sys.modules[variable], function=function.__name__)
    return None


def task_uses(task: Any, skipped: Collection[CodeType] = ()) -> Iterator[_Uses]:
    """Analyses a task's function, and the tools, hooks and nodes that it refers to."""
    functions, seen = [task], dict[int, Any]()
    for function in functions:
        with contextlib.suppress(Exception):  # The application's objects can behave in any way.
            yield (uses := _Uses(function, task, skipped))
            seen |= (found := reachable([it.value for it in uses.reads.values()], seen))
            functions += filter(_is_entry, found.values())


def _is_entry(value: Any) -> bool:
    is_function = type(value) in (FunctionType, MethodType, functools.partial)
    return is_function and is_application(getattr(innermost(value), "__module__", None) or "sys")


def _table_entries(table: Any) -> Iterator[Any]:
    values = [table]
    for value in values:
        if type(value) in (dict, list, tuple) and len(values) + len(value) <= COMPARED_ITEMS_MAX:
            values += value.values() if type(value) is dict else value
    return filter(_is_entry, values[1:])


class _Variable:
    """A value that a tool uses, as it was when the tool started."""

    def __init__(self, read: Read) -> None:
        self.read, self._old = read, self._current(read)
        self.is_complete = True
        self.before = self._copy()

    @staticmethod
    def _current(read: Read) -> Any:
        holder = read.holder
        if type(holder) is CellType:
            return parts_of(holder).attributes.get("value", MISSING)
        if holder is None or type(holder) in (list, tuple):
            return read.value
        members: Any = holder if type(holder) is dict else parts_of(holder).attributes
        return members.get(read.member, read.value)

    def _copy(self) -> Snapshot:
        room = COMPARED_ITEMS_MAX

        def is_skipped(value: Any) -> bool:
            nonlocal room
            if is_outside(value, ()) or not has_parts(value):
                return True
            room -= len(value) if isinstance(value, (*CONTAINERS, tuple, frozenset)) else 1
            self.is_complete &= room >= 0
            return room < 0

        snapshot = Snapshot({}, ())
        snapshot._add({"": [self._old]}, is_skipped)
        return snapshot

    def edits(self) -> list[Edit]:
        edits, new = list(self.before.edits_to(self._copy())), self._current(self.read)
        if not is_unchanged(self._old, new):
            edits.append(Edit(self.read.holder, "attribute", self.read.member, self._old, new))
        return [it for it in edits if not _is_setup(it)]


def _is_setup(edit: Edit) -> bool:
    """Whether the code has created a client or the like on demand."""
    if edit.kind != "attribute":
        return False
    is_data = is_scalar(edit.new) or (has_parts(edit.new) and not is_outside(edit.new, ()))
    is_live = not (is_data or hasattr(edit.new, "add_done_callback") or is_tabular(edit.new))
    return edit.old is None and is_live


class WorkerState:
    """Create it just before a tool or node runs. `recorded` returns the state that steps store."""

    def __init__(
        self, execution: Execution, functions: Iterable[Any], recorded: Callable[[], Snapshot]
    ) -> None:
        self._task, self._recorded = execution.definition.function, recorded
        self._is_strict = execution.runtime > 2
        #: True if the code will start over, possibly on another worker, and so is a reader too.
        self.runs_again = False
        self._watched: list[tuple[Any, _Uses, _Variable]] = []
        #: State inside library objects: a description, a function that reads it, and its value.
        self._probes: list[tuple[str, Callable[[], Any], Any]] = []
        note_task_package()
        for function in functions:
            with contextlib.suppress(Exception):  # The application's objects can behave in any way.
                self._watch(function)

    def _watch(self, function: Any) -> None:
        if not is_application(innermost(function).__module__):
            return
        uses = _Uses(function, self._task)
        self._watch_opaque(getattr(innermost(function), "__name__", "a tool"), uses)
        reads = (it for it in uses.reads.values() if has_parts(it.value))
        places = {(it.name, id(it.holder)): it for it in (*reads, *(p for p, _ in uses.written))}
        given = getattr(function, "keywords", {}).items()
        contexts = {name for name, it in given if type(it) is SimpleNamespace}
        for (name, _), read in places.items():
            if name.partition(".")[0] not in contexts:
                self._watched.append((innermost(function), uses, _Variable(read)))

    def _watch_opaque(self, tool: str, uses: _Uses) -> None:
        if uses.is_incomplete():
            warn_once(f"cannot check whether {tool} changes a global, which a restart would lose")
        probes: dict[str, Callable[[], Any]] = {
            it.name: functools.partial(outline, it.value)
            for it in uses.places()
            if it.is_global and not (has_parts(it.value) or _DISPOSABLE.search(it.name))
        }
        if uses.uses_name("environ"):
            probes["os.environ"] = os.environ.copy
        self._probes += ((f"{tool} may change `{name}`", it, it()) for name, it in probes.items())

    def check(self, output: Any = None, error: BaseException | None = None) -> None:
        """Call it when the code has ended. An error that leaves an effect uncertain is kept."""
        problem = None
        for subject, probe, old in self._probes:
            if probe() != old:
                warn_once(f"{subject}, which a restart does not restore")
        for watched in self._watched:
            with contextlib.suppress(Exception):  # The application's objects can behave in any way.
                problem = problem or self._problem(*watched)
        if not problem:
            return
        if isinstance(error, NotSent):
            raise not_sent(problem) from error
        if not getattr(current.get(), "claim", {}).get("effect"):
            raise UsageError(problem) from error
        if not error:
            raise IncompleteReceipt(problem, output)
        warn_once(problem)

    @functools.cached_property
    def _stored(self) -> set[int]:
        nodes = self._recorded().nodes
        stored = {key for key, it in nodes.items() if it.parts}
        # A context may consist of the attributes of a tool's `self`.
        holders = (it.read.holder for *_, it in self._watched)
        return stored | {id(it) for it in holders if id(getattr(it, "__dict__", it)) in stored}

    def _problem(self, tool: Any, uses: _Uses, variable: _Variable) -> str | None:
        read, name = variable.read, getattr(tool, "__name__", type(tool).__name__)
        writers = {code for place, code in uses.written if place.name == read.name}
        edits, is_cache = variable.edits(), bool(_DISPOSABLE.search(read.name))
        if not (edits or variable.is_complete):
            if writers:
                edits = [Edit(read.value, "index", 0, [], [])]
            elif uses.aliased and not is_cache and id(read.value) not in self._stored:
                warn_once(f"`{read.name}` is too large to check whether {name} changes it")
        if not (edits := [it for it in edits if id(it.target) not in self._stored]):
            return None
        # Without a matching assignment, another task or thread may have made the change.
        for edit in edits:
            node = variable.before.nodes.get(id(edit.target))
            for key in (edit.key, node and node.key):
                writers.update(uses.aliased.get(key, ()) if type(key) is str else ())
        subject = f"`{read.name}` outside the run's context, which a restart does not restore"
        kept = [] if is_cache else [it for it in edits if not _is_disposable(it)]
        own = [tool.__code__] if type(tool) is FunctionType else []
        others = task_uses(self._task, [*writers, *own]) if writers else ()
        again = [uses] if writers and self.runs_again else []
        for other in (it for each in (*others, *again) for it in each.reads.values()):
            if _is_affected(other, edits):
                problem = f"{name} changed {subject}, and {other.function} reads it"
                if self._is_strict and not _DISPOSABLE.search(other.name):
                    if _is_affected(other, kept):
                        return f"{problem}; {_ADVICE}"
                warn_once(f"{problem}; unless that fetches it again, keep it in the run's context")
        if kept:
            warn_once(f"{name} {'changes' if writers else 'may change'} {subject}; {_ADVICE}")
        return None


def _is_disposable(edit: Edit) -> bool:
    return edit.kind == "attribute" and bool(_DISPOSABLE.search(str(edit.key)))


def _is_affected(read: Read, edits: list[Edit]) -> bool:
    if not read.function:
        return False
    nodes = _Variable(read).before.nodes
    return any(
        id(it.target) in nodes
        or (it.target is read.holder and (it.kind == "index" or it.key == read.member))
        for it in edits
    )

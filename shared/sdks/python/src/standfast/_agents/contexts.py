"""Records what steps change in a run's context, and restores that when their results are replayed.

The task's variables that a step's code can change count as part of its context.

Parallel tools share the live context, so their changes form one numbered log. A result carries all
entries that no delivered result has carried, and a replay applies each entry once, in order. An
entry names its step, so that it can be reverted when that step runs again. If several steps can
have made it, it names them all, and none of them can run again.

A module-level context has a separate log, which is applied once in a process, not in every replay.
"""

from __future__ import annotations

import asyncio
import base64
import contextlib
import dis
import functools
import json
import re
import secrets
import types
import weakref
import zlib
from collections import defaultdict
from collections.abc import Awaitable, Callable, Generator, Iterator
from typing import Any

from .._codec import dumps
from .._codec.frames import is_tabular
from .._codec.markers import mark, unmark
from .._codec.warnings import warn_once
from .._functions.calls import Call
from .._functions.execution import Execution
from .._worker.state import current
from ..errors import CallError, CodecError, IncompleteReceipt, NotSent, UsageError
from ..types import Json
from .closures import is_foreign, module_level_values, variables_of
from .langchain_hook import fail_task
from .objects import Reader, has_parts, innermost, is_application, note_task_package
from .randomness import seed_of
from .resets import note_changes, refuse_reset
from .snapshots import (
    NUMBERS,
    Edit,
    Snapshot,
    client_settings,
    follow,
    is_applied,
    is_field_missing,
    load_edit,
)
from .supplied import SuppliedChanges, applied_in_process, note_applied

HEAD_START_SECONDS = 0.1
"""Threads start one after another, at most this far apart, to tell their changes apart."""

FAILURE_CHARS_MAX = 12 << 10
"""The changes of a failed attempt are part of its error's data, which is limited to 16 KiB."""

WATCHED_OBJECTS_MAX = 5000
"""A larger context is compared when a tool starts and ends, but not at each `await`."""

_ERROR_FIELDS = {False: "context_changes", True: "shared_changes"}
"""The fields of an error's data, by whether the log is that of a module-level context."""

_CREDENTIAL = re.compile(r"^_(access_|refresh_|auth_|bearer_)?token$|api_?key|secret|passw|headers")
_SECRET_VARIABLE = re.compile(r"_?((access_|refresh_|auth_)?token|\w*(api_?key|password|_secret))")
_TASK = ""
"""The author of changes that the task's own code makes, such as a hook. A replay repeats them."""

Body = Callable[[Any], Awaitable[Any]]

_unrepeatable: weakref.WeakKeyDictionary[Execution, dict[str, list[str]]]
_unrepeatable = weakref.WeakKeyDictionary()
"""Outlasts a log, because a replay can deliver a result before a parallel call is made again."""


async def with_changes(
    execution: Execution,
    step: str,
    context: Any,
    body: Body,
    call: Callable[[Body], Awaitable[Any]],
    *,
    is_blocking: bool,
    code: Any = None,
    is_skipped: bool = False,
    tool: Call | None = None,
    may_write: Callable[[], bool] | None = None,
    updates_state: Callable[[], bool] = lambda: False,
    is_writer: Callable[[], bool] = lambda: True,
    may_race: Callable[[], bool] = lambda: False,
    seed: str = "",
) -> Any:
    """Passes `call` a body that adds its changes to the output, and removes them from it again.

    `code` is the application's function or tool. `is_skipped` says that a replay skips the caller
    of the step, whose own variables therefore do not exist. `may_race` says whether the step's
    thread can be the author of edits that appear while the task's code runs. An operator who
    supplies the result of `tool` has to state its changes, if it `may_write` or `updates_state`.
    `seed` identifies the run in replays and forks, if the call does not record `seed_of`.
    """
    roots = _roots(execution, step, context, code)
    named = {name.partition(" ")[2] or "context": it for name, it in roots.items()}
    supplied = SuppliedChanges(execution, step, named, updates_state, is_skipped)
    is_shared = step in roots and id(context) in _module_level_ids()
    groups = {step: roots.pop(step)} if is_shared else {}, roots
    logs = [_ChangeLog.join(execution, step, it) for it in groups if it]
    changes: dict[bool, Json] = {}
    if is_shared:
        supplied.shared_seed = seed or seed_of(execution)
    for log in logs:
        log.is_writer[step], log.may_race[step] = is_writer, may_race
        log.code[step] = code
        body = functools.partial(log.attempt, step, body, is_blocking=is_blocking)

    async def attempt(args: Any) -> Any:
        supplied.forget()
        return supplied.as_own(await body(args))

    try:
        if tool:
            supplied.flag(tool, may_write or is_writer)
        output, changes = _split(await call(attempt))
    except CallError as error:
        for kind, field in _ERROR_FIELDS.items():
            if text := error.data.pop(field, None):
                changes[kind] = json.loads(zlib.decompress(base64.b64decode(text)))
        raise
    finally:
        if logs:
            _leave(logs, step, changes, is_skipped)
    try:
        return output if False in changes else supplied.apply(output)
    except UsageError as error:
        if execution.cleanup:  # The task has been cancelled instead of corrected.
            return output
        fail_task(execution, error)  # The agent could pass an exception to its model.
        raise


def _leave(logs: list[_ChangeLog], step: str, changes: dict[bool, Json], is_skipped: bool) -> None:
    with contextlib.ExitStack() as stack:
        for log in logs:
            stack.callback(log.leave, step, changes.get(log._is_shared), is_skipped)
        # A deployment may have moved the context into or out of a module.
        for kind in changes.keys() - {log._is_shared for log in logs}:
            logs[0]._restore(step, changes[kind], is_skipped)
            logs[0]._edits.pop(step, None)  # Otherwise `leave` would revert them.


def _roots(execution: Execution, step: str, context: Any, code: Any) -> dict[str, Any]:
    note_task_package()
    is_own = is_application(type(context).__module__) and not isinstance(context, type)
    roots = _variable_roots(execution, step, code)
    if is_own or has_parts(context):
        roots[step] = context
    return roots


def shared_state(execution: Execution, context: Any, code: Any, metadata: Any) -> Snapshot:
    """Returns the objects through which a step can affect parallel ones."""
    roots = _roots(execution, "", context, code) | _roots(execution, "metadata", metadata, None)
    return _snapshot(execution, roots, _module_level_ids())


def snapshot_of(execution: Execution, context: Any, code: Any) -> Snapshot | None:
    """Returns the state that `with_changes` would watch, if there is any."""
    roots = _variable_roots(execution, "", code) | ({} if context is None else {"": context})
    return _snapshot(execution, roots, _module_level_ids()) if roots else None


def _variable_roots(execution: Execution, step: str, code: Any) -> dict[str, Any]:
    variables = {} if code is None else variables_of(execution, code)
    return {f"{step} {name}": value for name, value in variables.items()}


def _snapshot(execution: Execution, roots: dict[str, Any], skipped: set[int]) -> Snapshot:
    snapshot = Snapshot({name: it for name, it in roots.items() if " " not in name}, skipped)
    if variables := {name: it for name, it in roots.items() if " " in name}:
        snapshot.add_variables(variables, functools.partial(is_foreign, execution))
    return snapshot


def discard_changes(execution: Execution, step: str) -> None:
    """Reverts what a running step has changed so far."""
    for log in execution.observers:
        if isinstance(log, _ChangeLog) and step in log._pending:
            log._observe(step)
            log._revert(step)


def revert_attempt(execution: Execution, step: str) -> None:
    """Reverts what a failed attempt has changed, as the step's next attempt would."""
    for log in execution.observers:
        if isinstance(log, _ChangeLog) and step in log._edits and step not in log._running:
            if step not in log._confused:
                log._observe()
                log._revert(step)


def _split(output: Any) -> tuple[Any, dict[bool, Json]]:
    """Removes the logs, and returns them by whether they are of a module-level context."""
    body, marker = unmark(output)
    rest = dict(marker.pop("changes", {}))
    logs = {True: rest.pop("shared")} if "shared" in rest else {}
    if "log" in rest:
        logs[False] = rest
        rest = {"details": rest["details"]} if "details" in rest else {}  # See `with_details`.
    if rest:
        marker["changes"] = rest
    return mark(body, marker) if logs else output, logs


def _module_level_ids() -> set[int]:
    """These objects belong to the worker, and other tasks change them too."""
    return set(map(id, module_level_values()))


class _ChangeLog:
    """The changes to contexts that share objects. It lasts while calls with them are pending."""

    def __init__(self, execution: Execution, step: str, roots: dict[str, Any]) -> None:
        self._execution, self._skipped = execution, _module_level_ids()
        #: The roots of the pending calls, and of all calls, by step ID. A context is named after
        #: its step, and a variable `STEP VARIABLE`.
        self._pending, self._contexts = {step: roots}, {step: roots}
        self._snapshot = self._look()
        self._id = secrets.token_hex(6)
        self._is_shared = step in roots and id(roots[step]) in self._skipped
        #: The undelivered entries.
        self._entries: list[Json] = []
        #: How many entries of each log the context has, including this one's.
        self._applied = applied_in_process if self._is_shared else {}
        self._edits: dict[str, list[Edit]] = defaultdict(list)
        self._task_edits: dict[Any, Edit] = {}
        self._unstorable: list[tuple[str, Edit, str]] = []
        #: The steps with a running attempt, those in threads last.
        self._running: list[str] = []
        self._next_thread = asyncio.Lock()
        self.code: dict[str, Any] = {}
        self.is_writer: dict[str, Callable[[], bool]] = {}
        self.may_race: dict[str, Callable[[], bool]] = {}
        #: For each running step, whether it has a thread now, and the states of opaque objects.
        self._has_thread: dict[str, Callable[[], bool]] = {}
        self._opaque: dict[str, dict[int, Any]] = {}
        #: The steps that had a thread when the task's code last resumed.
        self._threaded: list[str] = []
        #: For each step, the steps whose changes could not be told from its own.
        self._confused = {} if self._is_shared else _unrepeatable.setdefault(execution, {})

    @staticmethod
    def join(execution: Execution, step: str, roots: dict[str, Any]) -> _ChangeLog:
        new = _ChangeLog(execution, step, roots)
        for log in execution.observers:
            if isinstance(log, _ChangeLog) and log._is_related(new):
                log._pending[step] = log._contexts[step] = roots
                log._observe(_TASK)
                return log
        execution.observers.append(new)
        return new

    def _is_related(self, other: _ChangeLog) -> bool:
        """The tools of one run share a log, because a third may have the variables of both."""

        def scopes(log: _ChangeLog) -> set[str]:
            return {id.rpartition(".")[0] for id, it in log._pending.items() if it.keys() - {id}}

        if self._is_shared != other._is_shared:
            return False
        return self._snapshot.overlaps(other._snapshot) or bool(scopes(self) & scopes(other))

    def _look(self) -> Snapshot:
        roots = {name: it for each in self._pending.values() for name, it in each.items()}
        return _snapshot(self._execution, roots, self._skipped)

    def leave(self, step: str, changes: Json | None, is_skipped: bool) -> None:
        """Called in the task's code when the call ends."""
        try:
            if changes and changes["log"] == self._id:
                unsent = self._applied.get(self._id, 0) - changes["count"]
                del self._entries[: max(len(self._entries) - unsent, 0)]
            elif changes:
                self._restore(step, changes, is_skipped)
            elif step in self._edits:
                self._observe(_TASK)
                self._revert(step)
        finally:
            if step not in self._running:
                self._forget(step)
            else:
                self._contexts.pop(step)

    def _forget(self, step: str) -> None:
        del self._pending[step]
        if not self._pending:
            self._execution.observers.remove(self)
            for absent in self._edits.keys() - {*self._contexts, step, _TASK}:
                self._confused.setdefault(absent, [absent, step])

    def before_code(self) -> None:
        self._threaded = [it for it in self._running if self._has_thread[it]()]
        if self._running:
            self._observe()

    def after_code(self) -> None:
        if self._running:
            self._observe(_TASK)

    async def attempt(self, step: str, body: Body, args: Any, is_blocking: bool) -> Any:
        if is_blocking:
            await self._next_thread.acquire()
        with self._head_start() if is_blocking else contextlib.nullcontext():
            if step not in self._pending:  # The call was cancelled before it started.
                return await body(args)
            self._observe()
            self._refuse_repetition(step)
            self._revert(step)
            self._running.insert(len(self._running) if is_blocking else 0, step)
            try:
                return await self._record(step, body(args), is_blocking)
            finally:
                self._running.remove(step)
                if step not in self._contexts and step not in self._running:
                    self._revert(step)  # The task no longer waits for this result.
                    self._forget(step)

    def _refuse_repetition(self, step: str) -> None:
        if (steps := self._confused.get(step)) and not self._is_shared:
            raise not_sent(
                f"{step} cannot run again, because {' and '.join(sorted(steps))} ran together and "
                "it is unknown which of them changed the context; rewind the task to before them, "
                "and make such changes in an async tool itself, not in a thread or background task"
            )

    @contextlib.contextmanager
    def _head_start(self) -> Iterator[None]:
        def end() -> None:
            if not timer.cancelled():
                timer.cancel()
                self._next_thread.release()

        delay = HEAD_START_SECONDS / (len(self._running) + 1)
        timer = asyncio.get_running_loop().call_later(delay, end)
        try:
            yield
        finally:
            end()

    async def _record(self, step: str, work: Awaitable[Any], is_blocking: bool) -> Any:
        jobs = getattr(current.get(), "jobs", ())
        self._has_thread[step] = lambda: is_blocking or bool(jobs)
        opaque = self._opaque[step] = self._snapshot.opaque_states()
        try:
            output = await (work if is_blocking else self._watched(step, work))
        except BaseException as error:
            self._observe()
            self._add_to_error(step, error, self._problem(step, opaque))
            raise
        self._observe()
        if problem := self._problem(step, opaque):
            has_effect = getattr(current.get(), "claim", {}).get("effect")
            raise IncompleteReceipt(problem, output) if has_effect else UsageError(problem)
        if not (changes := self._changes(step)):
            return output
        body, marker = unmark(output)
        changes = {"shared": changes} if self._is_shared else changes
        return mark(body, {**marker, "changes": marker.get("changes", {}) | changes})

    @types.coroutine
    def _watched(self, step: str, work: Awaitable[Any]) -> Generator[Any, Any, Any]:
        """Awaits `work`, and collects its changes before other tools can run."""
        steps, error = work.__await__(), None
        while True:
            is_watched = len(self._running) > 1 and len(self._snapshot.nodes) <= WATCHED_OBJECTS_MAX
            if is_watched:
                self._observe()
            try:
                awaited = steps.throw(error) if error else steps.send(None)
            except StopIteration as stop:
                return stop.value
            finally:
                if is_watched:
                    self._observe(step)
            try:
                error = yield awaited
            except BaseException as thrown:
                error = thrown

    def _changes(self, step: str) -> Json | None:
        if not (step in self._edits or self._entries):
            return None
        count = self._applied.get(self._id, 0)
        return {"log": self._id, "count": count, "entries": list(self._entries)}

    def _add_to_error(self, step: str, error: BaseException, problem: str | None) -> None:
        """If this attempt is the last one, its changes stay, as they do in plain Python."""
        vars(error).pop(field := _ERROR_FIELDS[self._is_shared], None)
        changes = self._changes(step)
        text = base64.b64encode(zlib.compress(dumps(changes))).decode()
        size = len(text) + len(vars(error).get(_ERROR_FIELDS[True], ""))
        if size > FAILURE_CHARS_MAX and step in self._edits:
            problem = f"{step} failed after a large change to the context; raise before the change"
        if problem and isinstance(error, NotSent):  # The run would continue without the change.
            raise not_sent(problem) from error
        if changes and not problem and size <= FAILURE_CHARS_MAX:
            vars(error)[field] = text

    def _problem(self, step: str, opaque: dict[int, Any]) -> str | None:
        found = [
            text
            for author, edit, text in self._unstorable
            if author == step and (edit.kind == "index" or edit.current() is edit.new)
            if not _is_lazy_connection(edit, self.code.get(step))
        ]
        for id, state in self._snapshot.opaque_states().items():
            earlier = opaque.get(id, state)
            if isinstance(earlier, dict) and isinstance(state, dict):  # An ORM loads lazily.
                earlier, state = state | earlier, earlier | state
            if earlier != state:
                value = self._snapshot.nodes[id].value
                place = f"`{self._snapshot.label(value)}` (a {type(value).__name__})"
                if is_tabular(value) and id not in self._skipped:
                    place += ", changed in place instead of replaced with a changed copy"
                is_live = _is_resource(value) and is_application(type(value).__module__)
                if is_live or id in self._skipped or (state and client_settings(value) == state):
                    warn_once(
                        f"{place} has changed, but a restart does not restore module-level or "
                        "live objects; keep a run's data in objects that its task creates"
                    )
                else:
                    found.append(place)
        if not found:
            return None
        return (
            f"{step} made a change that cannot be recorded, so a restart would lose it: "
            f"{found[0]}. Let tools change only plain data, and create the rest before the run"
        )

    def _observe(self, author: str | None = None) -> None:
        """Attributes the latest changes, by default to the running steps that can make any."""
        before, self._snapshot = self._snapshot, self._look()
        if not (edits := _without_setup(list(before.edits_to(self._snapshot)), before)):
            return
        steps = list(dict.fromkeys(self._running)) if author is None else [author]
        if len(steps) > 1:
            steps = [it for it in steps if self.is_writer[it]()] or steps
        author, among = steps[-1] if steps else _TASK, steps if len(steps) > 1 else []
        threads = [it for it in self._threaded if author == _TASK and it in self._running]
        if suspects := [it for it in threads if self.may_race[it]()]:
            among = [*suspects, "the task's code"]
        self._confused |= dict.fromkeys(among, among)
        if author == _TASK:
            self._task_edits.update((edit.slot, edit) for edit in edits)
        elif self._is_shared:
            note_changes(self._id, edits, before, self._snapshot)
        # A tool's thread can also make changes while the task's code runs.
        if self._running and (stored := self._store(author, edits, before)):
            self._append({"by": author, "edits": stored, **({"among": among} if among else {})})
        self._edits[author] += edits

    def _store(self, author: str, edits: list[Edit], before: Snapshot) -> list[Json]:
        writer, stored = before.writer(self._snapshot), []
        for edit in edits:
            written = len(writer.numbers)
            try:
                if _is_secret_variable(edit, before):
                    raise CodecError("its name is that of a credential")
                stored.append(before.store(edit, writer))
            except CodecError as error:
                while len(writer.numbers) > written:
                    writer.numbers.popitem()
                self._unstorable.append((author, edit, f"`{before.place(edit)}` ({error})"))
        # A data frame that has been stored must not change in place either.
        added = self._snapshot.opaque_states(writer.numbers)
        for step in self._running:
            self._opaque[step].update(added)
        return stored

    def _append(self, entry: Json) -> None:
        self._entries.append(entry)
        note_applied(self._applied, self._id, self._applied.get(self._id, 0) + 1)

    def _revert(self, step: str) -> None:
        self._unstorable = [it for it in self._unstorable if it[0] != step]
        if step in self._edits and not self._is_shared:
            self._undo(step)
            self._append({"revert": step})
            self._snapshot = self._look()

    def _undo(self, step: str) -> None:
        own = self._edits.pop(step, [])
        others = {id(edit.target) for edits in self._edits.values() for edit in edits}
        for edit in reversed(own):
            edit.revert(others)

    def _restore(self, step: str, changes: Json, is_skipped: bool) -> None:
        if (missing := changes["count"] - self._applied.get(changes["log"], 0)) <= 0:
            if self._is_shared:
                refuse_reset(self._execution, changes["log"], step, self._look())
            return
        self._observe(_TASK)
        note_applied(self._applied, changes["log"], changes["count"])

        def find(path: list[Any]) -> Any:
            owner, space, variable = path[0].partition(" ")
            owner = owner if path[0] in self._contexts.get(owner, ()) else step
            if (name := owner + space + variable) not in self._contexts[owner]:
                raise NameError(variable or "context")
            return follow(self._contexts[owner][name], path[1:])

        classes = self._snapshot.classes()
        try:
            for entry in changes["entries"][-missing:]:
                if "revert" in entry:
                    self._undo(entry["revert"])
                else:
                    self._apply(entry, Reader(find, classes), is_skipped)
        except (LookupError, NameError, TypeError, AttributeError, ValueError) as error:
            raise UsageError(
                f"the recorded changes of {step} no longer fit the run's context ({error!r}); "
                "restore its earlier structure and the tool's variables, or rewind the task"
            ) from error
        before, self._snapshot = self._snapshot, self._look()
        if self._is_shared:
            note_changes(changes["log"], [*before.edits_to(self._snapshot)], before, self._snapshot)

    def _apply(self, entry: Json, reader: Reader, is_skipped: bool) -> None:
        author, edits = entry["by"], []
        self._confused |= dict.fromkeys(among := entry.get("among", []), among)
        absent = [NameError] if is_skipped else []
        ignored = [LookupError, NameError] if author == _TASK else absent
        for stored in entry["edits"]:  # All paths refer to the state before the entry.
            with contextlib.suppress(*ignored):
                edits.append((stored, load_edit(stored, reader)))
        for stored, edit in edits:
            if author != _TASK and is_field_missing(stored, edit):
                if not self._is_shared:  # In a shared context, another task may have added it.
                    raise KeyError(edit.key)
                tool = author.rpartition("-")[0]
                warn_once(f"a field that {tool} changed is gone; a renamed one loses its value")
            repeated = self._task_edits.get(edit.slot)
            if repeated and author == _TASK:
                if stored.keys() & {"index", "from", "append"}:
                    continue
                edit.new = repeated.new
            elif repeated and "from" in stored and type(edit.old) in NUMBERS:
                edit.new += edit.old - reader.read(stored["from"])
            elif not repeated and is_applied(stored, edit):
                continue
            edit.apply()
            self._edits[author].append(edit)


def not_sent(problem: str) -> Exception:
    error: Exception = type("UsageError", (NotSent, UsageError), {})(problem)
    return error


def _without_setup(edits: list[Edit], before: Snapshot) -> list[Edit]:
    """Omits the private changes of an object that connects or logs in, so that it does so again."""

    def is_private(edit: Edit) -> bool:
        is_named = before.nodes[id(edit.target)].key == "__pydantic_private__"
        return (edit.kind == "attribute" or is_named) and str(edit.key).startswith("_")

    def is_setup(edit: Edit) -> bool:
        is_live = _is_resource(edit.new) and not has_parts(edit.new)
        return is_live or bool(_CREDENTIAL.search(edit.key))

    owners = {id(edit.target) for edit in edits if is_private(edit) and is_setup(edit)}
    return [edit for edit in edits if not (id(edit.target) in owners and is_private(edit))]


def _is_lazy_connection(edit: Edit, tool: Any) -> bool:
    """Whether the tool or the holder's class checks an attribute before it stores a connection."""
    if edit.kind != "attribute" or not _is_resource(edit.new) or has_parts(edit.new):
        return False
    members = {k: v for base in type(edit.target).__mro__[::-1] for k, v in vars(base).items()}
    if isinstance(members.get(edit.key), functools.cached_property):
        return True
    for function in (tool, *members.values()) if edit.old is None else ():
        function = innermost(function.fget if isinstance(function, property) else function)
        if isinstance(function, types.FunctionType):
            ops = list(dis.get_instructions(function))
            # A `close` method also checks the attribute, but then stores `None`.
            uses = [
                op.opname
                for value, op in zip(ops[-2:] + ops, ops, strict=False)
                if op.argval == edit.key and value.opname != "LOAD_CONST"
            ]
            if uses[:1] == ["LOAD_ATTR"] and "STORE_ATTR" in uses:
                return True
    return False


def _is_secret_variable(edit: Edit, before: Snapshot) -> bool:
    is_text = type(edit.target) is types.CellType and isinstance(edit.new, (str, bytes))
    return is_text and bool(_SECRET_VARIABLE.fullmatch(before.place(edit)))


def _is_resource(value: Any) -> bool:
    """Whether a value is like a connection, which its owner opens again when it is missing."""
    return any(hasattr(type(value), it) for it in ("close", "aclose", "__enter__", "__aenter__"))

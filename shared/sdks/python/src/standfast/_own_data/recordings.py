"""Stores a call's changes to its task's data with its outcome, and restores them in a replay."""

from __future__ import annotations

import base64
import contextlib
import json
import types
import zlib
from collections.abc import Awaitable, Callable, Generator
from typing import TYPE_CHECKING, Any

from .._codec import dumps
from .._codec.markers import MARKER, mark, unmark
from .._worker.state import AttemptState, Returned
from ..errors import IncompleteReceipt, NotSent, UsageError
from ..types import Json
from .log import ChangeLog, not_sent
from .objects import has_parts, is_application
from .ownership import module_of, workers_objects
from .snapshots import Snapshot
from .variables import variables_of

if TYPE_CHECKING:
    from .._functions.execution import Execution

FAILURE_CHARS_MAX = 12 << 10
"""The changes of a failed attempt are part of its error's data, which is limited to 16 KiB."""

_ERROR_FIELD = "context_changes"


def roots_of(
    execution: Execution, context: Any, code: Any, *, must_be_current: bool = True
) -> dict[str, Any]:
    """Returns the context under an empty name, and the variables of `code`."""
    if context is None and code is None:
        return {}
    shared = workers_objects(execution, must_be_current=must_be_current)
    roots = {f" {name}": it for name, it in variables_of(code, shared).items()}
    is_own = is_application(module_of(context)) and not isinstance(context, type)
    if (is_own or has_parts(context)) and id(context) not in shared:
        roots[""] = context
    return roots


def state_of(execution: Execution, code: Any, *contexts: Any) -> Snapshot:
    """Returns the data through which a step can affect parallel ones."""
    roots = roots_of(execution, None, code)
    for number, context in enumerate(contexts):
        roots |= {str(number): it for it in roots_of(execution, context, None).values()}
    return Snapshot(roots, workers_objects(execution, must_be_current=False))


def has_changes(entry: Json) -> bool:
    output, data = entry.get("output"), (entry.get("error") or {}).get("data")
    marker = output.get(MARKER) if isinstance(output, dict) else None
    is_in_output = isinstance(marker, dict) and "log" in (marker.get("changes") or ())
    return is_in_output or (isinstance(data, dict) and _ERROR_FIELD in data)


def split_output(output: Any) -> tuple[Any, Json | None]:
    """Removes the recorded changes from a step's output, and returns them too."""
    if not has_changes({"output": output}):
        return output, None
    body, marker = unmark(output)
    changes = marker.pop("changes")
    if "details" in changes:  # See `with_details`.
        marker["changes"] = {"details": changes["details"]}
    return mark(body, marker), changes


def take_from_error(data: Json, field: str = _ERROR_FIELD) -> Json | None:
    """Removes the recorded changes from the data of a failure, and returns them."""
    text = data.pop(field, None)
    return json.loads(zlib.decompress(base64.b64decode(text))) if text else None


class Recording:
    """One call's use of the task's data. Its methods run on the function's event loop.

    `roots` comes from `roots_of`. `id` returns the call's ID, which a replay may yet change.
    """

    def __init__(self, execution: Execution, id: Callable[[], str], roots: dict[str, Any]) -> None:
        self.execution, self.id, self.roots = execution, id, roots
        self.log: ChangeLog | None = None
        #: Whether it is a tool or node. Its attempts have been documented to leave nothing behind.
        self.is_of_agent = False
        #: Whether its code can change anything.
        self.is_writer: Callable[[], bool] = lambda: True
        #: Whether its thread can be the author of edits that appear while the task's code runs.
        self.may_race: Callable[[], bool] = lambda: False
        #: Whether its running attempt has a thread now.
        self.has_thread: Callable[[], bool] = bool
        #: The states of the objects whose changes cannot be stored, when that attempt began.
        self.opaque: dict[int, Any] = {}
        self.is_over = False
        self._attempt: AttemptState

    def join(self) -> ChangeLog:
        self.log = self.log or ChangeLog.join(self)
        return self.log

    def begin(self, attempt: AttemptState, *, is_blocking: bool) -> None:
        self._attempt = attempt
        self.has_thread = lambda: is_blocking or bool(attempt.jobs)
        if not self.is_over:  # The call may have been cancelled before it started.
            self.join().begin(self, is_blocking)

    @types.coroutine
    def watched(self, work: Awaitable[Any]) -> Generator[Any, Any, Any]:
        """Awaits the attempt's async part, and collects its changes before other code can run."""
        jobs, steps, error = self._attempt.jobs, work.__await__(), None
        self.has_thread = lambda: bool(jobs)
        while True:
            with self.log.turn_of(self) if self.log else contextlib.nullcontext():
                try:
                    awaited = steps.throw(error) if error else steps.send(None)
                except StopIteration as stop:
                    return stop.value
            try:
                error = yield awaited
            except BaseException as thrown:
                error = thrown

    def end(self, returned: Returned) -> Returned:
        """Adds the changes to the outcome of the attempt."""
        if not self.log or self not in self.log.running:
            return returned
        problem, changes = self.log.end(self, has_failed=returned.error is not None)
        if returned.error is not None:
            return Returned(error=self._with_changes(returned.error, problem, changes))
        if problem and self._attempt.claim.get("effect"):
            return Returned(error=IncompleteReceipt(problem, returned.value))
        if problem or not changes:
            return Returned(error=UsageError(problem)) if problem else returned
        body, marker = unmark(returned.value)
        return Returned(mark(body, {**marker, "changes": marker.get("changes", {}) | changes}))

    def _with_changes(
        self, error: BaseException, problem: str | None, changes: Json | None
    ) -> BaseException:
        """If this attempt is the last one, its changes stay, as they do in plain Python."""
        vars(error).pop(_ERROR_FIELD, None)
        text = base64.b64encode(zlib.compress(dumps(changes))).decode()
        if len(text) > FAILURE_CHARS_MAX and self.log and self.id() in self.log.edits:
            problem = f"{self.id()} failed after a large change to its task's data; raise before it"
        if problem and (isinstance(error, NotSent) or not self.is_of_agent):
            # The code could catch the exception, and continue without the change.
            refusal = not_sent(problem) if isinstance(error, NotSent) else UsageError(problem)
            refusal.__cause__ = error
            return refusal
        if changes and not problem and len(text) <= FAILURE_CHARS_MAX:
            vars(error)[_ERROR_FIELD] = text
        return error

    def leave(self, changes: Json | None, *, is_skipped: bool = False) -> None:
        """Called in the task's code when the call ends, with the changes that it has returned.

        `is_skipped` says that a replay skips the caller, whose variables therefore do not exist.
        """
        self.is_over = True
        if self.log or changes:
            self.join().leave(self, changes, is_skipped)


def record_call(execution: Execution, id: Callable[[], str], code: Any) -> Recording:
    """Returns the recording of a closure or method."""
    return Recording(execution, id, roots_of(execution, None, code, must_be_current=False))


def without_changes(entry: Json) -> tuple[Json, Json | None]:
    """Removes the recorded changes from a journal entry, and returns them too."""
    if not has_changes(entry):
        return entry, None
    if entry["status"] == "succeeded":
        output, changes = split_output(entry["output"])
        return {**entry, "output": output}, changes
    data = dict(entry["error"]["data"])
    return {**entry, "error": {**entry["error"], "data": data}}, take_from_error(data)

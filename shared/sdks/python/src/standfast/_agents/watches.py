"""Stops a running tool when other code changes a value that its approval covers.

Pausing that code instead would stop timeouts, and deadlock a tool that waits for another branch.
"""

from __future__ import annotations

import asyncio
import contextlib
import types
from collections.abc import Awaitable, Callable, Generator, Iterator
from contextvars import ContextVar
from typing import Any

from .._codec.warnings import warn_once
from .._functions.approvals.values import Entry
from .._worker.state import current
from ..errors import IncompleteReceipt, UsageError
from .access import Access
from .bindings import ToolBinding

_around: ContextVar[tuple[Watch, ...]] = ContextVar("standfast.watches", default=())
"""The watches of the tools in the task's code that the caller belongs to."""


class Watch:
    """Compares the values around the task's code. Create it where the tool runs."""

    def __init__(self, access: Access, binding: ToolBinding) -> None:
        self._access, self._binding, self._execution = access, binding, access.execution
        self._owner, self._task = current.get(), asyncio.current_task()
        self._is_in_task = self._owner is self._execution
        self._values = binding.values()
        self._problem = ""
        self._has_cancelled = self._must_cancel = self._is_in_own_code = False
        self._had_helpers = self._had_threads = False
        #: A step's output, which is the receipt of its effect even if the step fails.
        self.output: Any = None

    @contextlib.contextmanager
    def running(self) -> Iterator[Watch]:
        self._execution.observers.append(self)
        outer = [it for it in _around.get() if it._task]
        _around.set((*outer, self) if self._is_in_task else ())
        try:
            yield self
        except (Exception, asyncio.CancelledError) as error:
            if not self._problem:
                raise
            raise UsageError(self._problem) from error
        finally:
            self._task, task = None, self._task
            self._execution.observers.remove(self)
            if self._has_cancelled:
                getattr(task, "uncancel", int)()
        self._ended()
        if self._problem and getattr(self._owner, "claim", {}).get("effect"):
            raise IncompleteReceipt(self._problem, self.output)
        if self._problem:
            raise UsageError(self._problem)

    def _ended(self) -> None:
        if self._is_in_task or self._execution.threads > 1:
            self._compare(may_be_own=True)

    def before_code(self) -> None:
        # The branches of a synchronous task run between the callbacks.
        if self._is_in_task or self._execution.threads > 1:
            self._compare(may_be_own=self._had_helpers or bool(self._execution.threads))
        else:
            self._values = self._binding.values()
        self._note_helpers()

    def after_code(self) -> None:
        if unclear := self._compare(may_be_own=self._had_threads or self._has_threads()):
            warn_once(self._message(unclear[0], "may have changed"))
        self._note_helpers()

    def _has_threads(self) -> bool:
        if not self._is_in_task:
            return self._access.is_blocking or bool(getattr(self._owner, "jobs", ()))
        has_threads = self._execution.threads or self._execution.events.has_running_thread
        return self._access.is_blocking or bool(has_threads)

    def _note_helpers(self) -> None:
        """Notes whether a thread or another step is working for the tool."""
        has_steps = any(id.startswith(f"{self._access.step}.") for id in [*self._execution.inline])
        self._had_threads = self._has_threads()
        self._had_helpers = self._had_threads or has_steps

    def _compare(self, *, may_be_own: bool) -> list[str]:
        """Returns the changed values whose author is unknown."""
        before, after = self._values, self._binding.values()
        self._values = after
        changed = [it for it in before | after if before.get(it) != after.get(it)]
        if not changed or self._problem:
            return []
        own = _changeable(before, after) if may_be_own and self._access.is_writer else ()
        if foreign := [it for it in changed if not it.startswith(own)]:
            self._stop(self._message(foreign[0], "changed"))
        return [] if foreign else changed

    def _message(self, name: str, verb: str) -> str:
        return (
            f"other code {verb} `{name}` while {self._access.step} was running, although its "
            "approval or effect covers that value; change it before or after the tool"
        )

    def _stop(self, problem: str) -> None:
        lease = self._execution.definition.defaults.get("lease")
        if not (self._access.needs_approval or (isinstance(lease, dict) and lease.get("approve"))):
            return warn_once(problem)
        self._problem = problem
        # A thread cannot be interrupted, so its receipt is worth waiting for.
        if self._task and not self._access.is_blocking:
            self._cancel(self._task)

    def _cancel(self, task: asyncio.Task[Any]) -> None:
        if task is asyncio.current_task() or task.get_loop() is not self._execution.loop:
            self._must_cancel = True
        else:
            self._has_cancelled = asyncio.Task.cancel(task)


class GraphWatch(Watch):
    """A graph's middleware and callbacks run beside the task's code, as its nodes do."""

    def __init__(self, access: Access, binding: ToolBinding, cancel: Callable[[], None]) -> None:
        super().__init__(access, binding)
        self._cancel_code = cancel

    def before_code(self) -> None:
        self._compare(may_be_own=True)

    def _ended(self) -> None:
        self._compare(may_be_own=True)

    def _cancel(self, task: asyncio.Task[Any]) -> None:
        self._cancel_code()


@contextlib.contextmanager
def own_changes() -> Iterator[None]:
    """Attributes the changes of a block that does not await to the tools around it."""
    watches = [it for it in _around.get() if it._task and not it._is_in_own_code]
    for watch in watches:
        watch.after_code()
        watch._is_in_own_code = True
    try:
        yield
    finally:
        for watch in watches:
            watch._is_in_own_code = False
            watch._compare(may_be_own=True)
            watch._note_helpers()


def own_code(work: Awaitable[Any]) -> Awaitable[Any]:
    """Wraps a tool in the task's code, to tell its changes from those made while it waits."""
    return _stepwise(work) if _around.get() else work


@types.coroutine
def _stepwise(work: Awaitable[Any]) -> Generator[Any, Any, Any]:
    steps = work.__await__()
    error: BaseException | None = None
    while True:
        with own_changes():
            for watch in _around.get():
                if watch._must_cancel and watch._task:
                    watch._must_cancel, error = False, asyncio.CancelledError()
            try:
                awaited = steps.throw(error) if error else steps.send(None)
            except StopIteration as stop:
                return stop.value
        try:
            error = yield awaited
        except BaseException as thrown:
            error = thrown


def _changeable(before: dict[str, Entry], after: dict[str, Entry]) -> tuple[str, ...]:
    """Returns the names of the values that the tool assigns, or uses as a whole."""
    entries = (*before.items(), *after.items())
    own = (name for name, it in entries if it.is_changed_by_code or type(it.data) in (dict, list))
    return (*own, *(before.keys() ^ after.keys()))

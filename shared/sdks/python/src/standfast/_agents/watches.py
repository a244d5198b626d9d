"""Stops a running tool when other code changes a value that its approval covers.

Pausing that code instead would stop timeouts, and deadlock a tool that waits for another branch.

The values are compared whenever the event loop switches between the tool and other code. A thread
has no such boundaries, so a change counts as its own only if no other writer has run meanwhile.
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
from .._functions.events import Job
from .._functions.execution import Execution
from .._functions.threads import Branch
from .._worker.state import AttemptState, current
from ..errors import IncompleteReceipt, UsageError
from .access import Access
from .bindings import ToolBinding
from .snapshots import Snapshot
from .writers import WriterProbe, middleware_positions, raw_threads, shared_beyond_task

_around: ContextVar[tuple[Watch, ...]] = ContextVar("standfast.watches", default=())
"""The watches of the tools in the task's code that the caller belongs to."""

_callbacks: dict[object, tuple[Execution, Any]] = {}
"""The synchronous callbacks that are running, with their code."""


class Watch:
    """Compares the values around the tool's code. Create it where the tool runs."""

    def __init__(self, access: Access, binding: ToolBinding) -> None:
        self._access, self._binding, self._execution = access, binding, access.execution
        self._owner, self._task = current.get(), asyncio.current_task()
        self._is_in_task = self._owner is self._execution
        self._is_approved, self._branch = access.is_approved(), Branch.current()
        self._problem = ""
        self._has_cancelled = self._must_cancel = False
        self._is_in_own_code = self._is_approved and not self._is_in_task
        self._probe = WriterProbe()
        #: The task's threads that a tool in the task's code has started.
        self._own_jobs: set[Job] = set()
        self._earlier_jobs = set(self._execution.events.running_jobs)
        self._earlier_threads = set(self._raw_threads())
        #: The code that others have passed to threads since the tool began.
        self._started: list[Any] = []
        #: The probes of the callbacks that are running, and a value that changed during one.
        self._callback_probes: set[WriterProbe] = set()
        self._disputed = ""
        #: The code of the callbacks that began before the tool, and so have no probe.
        self._earlier_callbacks = {
            key: code for key, (it, code) in _callbacks.copy().items() if it is self._execution
        }
        #: What was running at the last comparison.
        self._had_helpers, self._rivals = self._has_helpers(), self._rival_threads()
        self._positions = self._middleware()
        self._values = self._initial = binding.values()
        #: The covered objects that code outside the task can reach.
        self._escaped: dict[str, Any] = {}
        self._knows_escaped = True
        if self._is_approved and access.is_writer:
            task = self._execution.definition.function
            self._escaped, self._knows_escaped = shared_beyond_task(task, binding.objects())
        self._escaped_state = Snapshot(self._escaped, ())
        #: A step's output, which is the receipt of its effect even if the step fails.
        self.output: Any = None

    @contextlib.contextmanager
    def running(self) -> Iterator[Watch]:
        self._execution.observers.append(self)
        if self._is_approved:
            self._access.enable_hooks()
            self._execution.callback_hooks.append(self)
        if self._is_in_task:
            self._probe.start()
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
            if self._is_approved:
                self._execution.callback_hooks.remove(self)
            self._probe.stop()
            if self._has_cancelled:
                getattr(task, "uncancel", int)()
        if self._is_approved:
            self._compare()
        if self._problem and getattr(self._owner, "claim", {}).get("effect"):
            raise IncompleteReceipt(self._problem, self.output)
        if self._problem:
            raise UsageError(self._problem)

    def before_code(self) -> None:
        if self._is_approved:
            self._compare()
        else:  # Without the hooks, the tool's own changes appear here.
            self._values, self._had_helpers = self._binding.values(), self._has_helpers()
        if self._had_helpers or self._is_in_task:
            self._probe.start()

    def after_code(self) -> None:
        self._probe.stop()
        self._compare()

    def before_callback(self, step: AttemptState) -> None:
        if step is self._owner or self._is_own_step(step.claim["step"]):
            self._compare()
            self._is_in_own_code |= step is self._owner
        elif self._had_helpers:
            self.before_code()

    def after_callback(self, step: AttemptState) -> None:
        if step is self._owner or self._had_helpers:
            self.after_code()
            self._is_in_own_code &= step is not self._owner

    def _is_own_step(self, id: str) -> bool:
        return self._is_in_task and id.startswith(f"{self._access.step}.")

    def _has_helpers(self) -> bool:
        """Whether a thread or another step is working for the tool."""
        if self._access.is_blocking:
            return True
        if isinstance(step := self._owner, AttemptState):
            return bool(step.jobs) or step.has_other_threads
        has_jobs = bool(self._own_jobs & self._execution.events.running_jobs.keys())
        return has_jobs or any(map(self._is_own_step, [*self._execution.inline]))

    def _rival_threads(self) -> list[Any]:
        """Returns the code of branches, jobs and inline steps. `Access` separates other tools."""
        execution = self._execution
        jobs = execution.events.running_jobs.keys() - self._own_jobs
        if self._is_in_task and self._access.is_blocking and not self._own_jobs:
            self._own_jobs |= jobs - self._earlier_jobs  # The framework has used a subtask.
            jobs -= self._own_jobs
        code = [it.code for it in list[Any](execution.running_threads) if it is not self._branch]
        if execution.events.has_running_thread:
            code += map(execution.events.running_jobs.get, jobs)
        # A tool in the task's code starts its threads in the task's name.
        for thread, target in self._raw_threads().items():
            if not self._is_in_task or thread in self._earlier_threads:
                code.append(target)
        return code + [
            call.closure.function
            for id, call in [*execution.inline.items()]
            if call.closure and not call.closure.is_async and not self._is_own_step(id)
        ]

    def _raw_threads(self) -> dict[Any, Any]:
        return raw_threads(self._execution.attempt.claim["task"], self._owner)

    @contextlib.contextmanager
    def _callback(self) -> Iterator[None]:
        """It can begin and end in another thread between two comparisons."""
        before = self._binding.values()
        self._callback_probes.add(probe := WriterProbe())
        probe.start()
        try:
            yield
        finally:
            probe.stop()
            if probe.has_fired and (changed := _changed(before, self._binding.values())):
                self._disputed = changed[0]
            self._started += probe.started
            self._callback_probes.remove(probe)

    def _end_earlier_callback(self, key: object) -> None:
        if (code := self._earlier_callbacks.get(key)) and self._access.is_reachable_from(code):
            if changed := _changed(self._initial, self._binding.values()):
                self._disputed = changed[0]

    def _middleware(self) -> set[Any]:
        return middleware_positions(self._execution.attempt.claim["task"])

    def _compare(self) -> None:
        """Attributes the changes since the last comparison."""
        # Other threads keep running while the values are read, so they are sampled on both sides:
        # afterwards for this comparison, and beforehand for the next.
        has_helpers, rivals = self._has_helpers(), self._rival_threads()
        positions = self._middleware()
        before, after = self._values, self._binding.values()
        is_helped = self._had_helpers or has_helpers
        threads = self._rivals + rivals + self._rival_threads()
        has_writer = self._probe.take() and not self._is_in_own_code
        has_writer |= not self._positions == positions == self._middleware()
        has_writer |= any(it.has_fired for it in self._callback_probes.copy())
        started, self._probe.started = self._probe.started, []
        self._started += [] if self._is_in_own_code else started
        threads += self._started
        threads += (code for key, code in self._earlier_callbacks.items() if key in _callbacks)
        self._values, self._positions = after, positions
        self._had_helpers, self._rivals = has_helpers, rivals
        if self._disputed and not self._problem:
            self._stop_contested(self._disputed)
        changed = _changed(before, after)
        if not changed or self._problem:
            return
        is_contested = has_writer or any(map(self._access.is_reachable_from, threads))
        if not is_contested and self._has_escaped_edit():
            advice = ". Another thread or task can reach it, so give that code a copy"
            return self._stop(self._message(changed[0], "may have changed") + advice)
        if not self._knows_escaped:
            warn_once(
                f"`{changed[0]}` changed while {self._access.step} was running with an approval, "
                "and this worker has too many objects to rule out another thread or task as the "
                "cause; give such code a copy"
            )
        if self._is_in_own_code and not (is_contested or self._is_in_task):
            return
        may_be_own = (self._is_in_own_code or is_helped) and self._access.is_writer
        own = _changeable(before, after) if may_be_own else ()
        if foreign := [it for it in changed if not it.startswith(own)]:
            self._stop(self._message(foreign[0], "changed"))
        elif is_contested:
            self._stop_contested(changed[0])

    def _has_escaped_edit(self) -> bool:
        edits = self._escaped_state.edits_to(Snapshot(self._escaped, ()))
        return any(str(id(it.target)) in self._escaped for it in edits)

    def _stop_contested(self, name: str) -> None:
        advice = ". If the tool made this change, do not run it in parallel with that code"
        self._stop(self._message(name, "may have changed") + advice)

    def _message(self, name: str, verb: str) -> str:
        return (
            f"other code {verb} `{name}` while {self._access.step} was running, although its "
            "approval or effect covers that value; change it before or after the tool"
        )

    def _stop(self, problem: str) -> None:
        if not self._is_approved:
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
    """A node's code runs beside the attempt of its step, and has its own cancellation."""

    def __init__(self, access: Access, binding: ToolBinding, cancel: Callable[[], None]) -> None:
        super().__init__(access, binding)
        self._cancel_code = cancel

    def _cancel(self, task: asyncio.Task[Any]) -> None:
        self._cancel_code()


@contextlib.contextmanager
def own_changes() -> Iterator[None]:
    """Attributes the changes of a block that does not await to the tools around it."""
    watches = [it for it in _around.get() if it._task and not it._is_in_own_code]
    for watch in watches:
        watch._compare()
        watch._earlier_jobs = set(watch._execution.events.running_jobs)
        watch._is_in_own_code = True
    try:
        yield
    finally:
        for watch in watches:
            watch._own_jobs |= watch._execution.events.running_jobs.keys() - watch._earlier_jobs
            watch._compare()
            watch._is_in_own_code = False


@contextlib.contextmanager
def other_code(execution: Execution, code: Any) -> Iterator[None]:
    """Surrounds a callback on any thread. One that a tool's own code causes is part of the tool."""

    def watches() -> list[Watch]:
        found = (it for it in [*execution.observers] if isinstance(it, Watch))
        return [it for it in found if it._is_approved and it._owner is not current.get()]

    key = object()
    _callbacks[key] = execution, code
    try:
        with contextlib.ExitStack() as stack:
            for watch in watches():
                stack.enter_context(watch._callback())
            yield
    finally:
        for watch in watches():
            watch._end_earlier_callback(key)
        del _callbacks[key]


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


def _changed(before: dict[str, Entry], after: dict[str, Entry]) -> list[str]:
    return [it for it in before | after if before.get(it) != after.get(it)]


def _changeable(before: dict[str, Entry], after: dict[str, Entry]) -> tuple[str, ...]:
    """Returns the names of the values that the tool assigns, or uses as a whole."""
    entries = (*before.items(), *after.items())
    own = (name for name, it in entries if it.is_changed_by_code or type(it.data) in (dict, list))
    return (*own, *(before.keys() ^ after.keys()))

"""Stops a running tool when other code changes a value that its approval covers.

Pausing that code instead would stop timeouts, and deadlock a tool that waits for another branch.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Iterator
from typing import Any

from .._codec.warnings import warn_once
from .._functions.approvals.values import Entry
from .._worker.state import current
from ..errors import IncompleteReceipt, UsageError
from .access import Access
from .bindings import ToolBinding


class Watch:
    """Compares the values around the task's code. Create it where the tool runs."""

    def __init__(self, access: Access, binding: ToolBinding) -> None:
        self._access, self._binding, self._execution = access, binding, access.execution
        self._owner, self._task = current.get(), asyncio.current_task()
        self._is_in_task = self._owner is self._execution
        self._values = binding.values()
        self._problem = ""
        self._has_cancelled = self._had_helpers = False
        #: A step's output, which is the receipt of its effect even if the step fails.
        self.output: Any = None

    @contextlib.contextmanager
    def running(self) -> Iterator[Watch]:
        self._execution.observers.append(self)
        try:
            yield self
        except (Exception, asyncio.CancelledError) as error:
            if not self._problem:
                raise
            raise UsageError(self._problem) from error
        finally:
            self._execution.observers.remove(self)
            if self._has_cancelled:
                getattr(self._task, "uncancel", int)()
        self._task = None
        if self._is_in_task or self._execution.threads > 1:
            self._compare(may_be_own=True)
        if self._problem and getattr(self._owner, "claim", {}).get("effect"):
            raise IncompleteReceipt(self._problem, self.output)
        if self._problem:
            raise UsageError(self._problem)

    def before_code(self) -> None:
        # The branches of a synchronous task run between the callbacks.
        if self._is_in_task or self._execution.threads > 1:
            self._compare(may_be_own=self._had_helpers or bool(self._execution.threads))
        else:
            self._values = self._binding.values()
        self._had_helpers = self._has_helpers()

    def after_code(self) -> None:
        unclear = self._compare(may_be_own=self._is_in_task or self._had_helpers)
        if unclear and not self._is_in_task:
            warn_once(self._message(unclear[0], "may have changed"))
        self._had_helpers = self._has_helpers()

    def _has_helpers(self) -> bool:
        """Whether a thread or another step is working for the tool."""
        if self._access.is_blocking or not self._is_in_task:
            return self._access.is_blocking or bool(getattr(self._owner, "jobs", ()))
        has_steps = any(id.startswith(f"{self._access.step}.") for id in self._execution.inline)
        return has_steps or self._execution.events.has_running_thread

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
        if not self._access.needs_approval:
            return warn_once(problem)
        self._problem, task = problem, self._task
        # A thread cannot be interrupted, so its receipt is worth waiting for.
        if task and task.get_loop() is self._execution.loop and not self._access.is_blocking:
            self._has_cancelled = asyncio.Task.cancel(task)


def _changeable(before: dict[str, Entry], after: dict[str, Entry]) -> tuple[str, ...]:
    """Returns the names of the values that the tool assigns, or uses as a whole."""
    entries = (*before.items(), *after.items())
    own = (name for name, it in entries if it.is_changed_by_code or type(it.data) in (dict, list))
    return (*own, *(before.keys() ^ after.keys()))

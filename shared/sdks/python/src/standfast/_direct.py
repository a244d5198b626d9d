"""Refuses calls that a task or step makes through a thread or process, outside its context."""

from __future__ import annotations

import contextlib

from ._worker.handoffs import handoff
from ._worker.state import Returned
from .errors import UsageError


def refuse_lost_call(name: str, *, is_guarded: bool = False) -> None:
    """Raises if a task or step makes this call through a thread or process.

    A step's result covers all of its work, so only guarded calls are refused on its behalf.
    """
    found = handoff()
    if found is None or (found.is_step and not is_guarded):
        return
    if found.is_step:
        raise UsageError(
            f"`{name}` was called from a thread or process of step {found.name}, which would skip "
            "its approval, effect tracking or limits; move the call to the task"
        )
    error = UsageError(
        f"`{name}` was called from a thread or process that task {found.name} uses, where it "
        "cannot be recorded; use `asyncio.gather` or `standfast.sync.parallel` instead"
    )
    # A thread's or callback's exception would otherwise only be printed.
    if execution := found.owner():
        with contextlib.suppress(RuntimeError):  # The worker has stopped.
            execution.loop.call_soon_threadsafe(execution.finish, Returned(error=error))
    raise error

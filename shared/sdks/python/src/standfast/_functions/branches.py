"""Finds the branches whose work would be lost if the code went on without them."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from ..errors import UsageError
from .origins import Origin, current_origin
from .tasks import FunctionTask, OwnFuture, current_branch
from .versions import Since
from .waits import Wait, wait_of

if TYPE_CHECKING:
    from .execution import Execution

_PASSIVE = (Wait.SIGNAL, Wait.JOIN, Wait.OWN)
"""Only a signal or another branch can end these waits."""


def _working(code: Execution, *callers: Origin) -> Iterator[FunctionTask]:
    """Yields the branches that would go on by themselves, except `callers` and their ancestors."""
    ancestors = {it for caller in callers for it in caller.lineage()}
    for task in code.tasks:
        if task.origin in ancestors or task.has_finished or wait_of(task) in _PASSIVE:
            continue
        lineage = list(task.origin.lineage())
        # An adapter's calls have a root of their own, and end with the run that makes them.
        if lineage[-1] is code.main.origin:
            if not any(it.is_withdrawn() for it in lineage if it not in ancestors):
                yield task


def _describe(code: Execution, task: FunctionTask) -> str:
    call = next((it.id for it in code.pending_calls() if it.task is task), None)
    return f"a branch that is waiting for {call}" if call else f"the branch `{task.kind}`"


def unfinished_branch(code: Execution, caller: FunctionTask) -> UsageError | None:
    """Returns the error for ending the task in `caller`, if any. The code must be idle."""
    tasks = _working(code, caller.origin)
    if code.runtime < Since.FINISHED_BRANCHES:  # Only an approval was never left to finish.
        calls = (it for it in code.pending_calls() if it.step.get("approval", False) is not False)
        waiting = {it.task for it in calls if code.runtime >= Since.UNWINDING}
        tasks = (it for it in tasks if it in waiting)
    if (task := next(tasks, None)) is None:
        return None
    return UsageError(
        f"the task would end without {_describe(code, task)}; await each asyncio task that you "
        "create, as `asyncio.TaskGroup` does, or cancel it. If you catch an error of `gather`, "
        "pass `return_exceptions=True` instead. To let work outlast the task, start it with "
        "another task's `.start(…)`"
    )


async def stream_ended() -> None:
    """Notes the work that the reader of a stored stream has left in the background.

    Such a stream arrives at once, so a check in the background cannot stop it. The code has to
    wait for that work before it goes on, or `overtaken_branch` fails the task.
    """
    if not (reader := current_branch()):
        return
    execution: Execution = reader.code
    if execution.runtime < Since.STREAM_CHECKS or execution.is_frozen:
        return
    execution.when_idle.append(idle := OwnFuture(loop=execution.loop))
    await idle
    readers = reader.origin, current_origin()  # Pydantic AI lends its reader another context.
    # A call whose task the code has not looked at is a tool that it has started early.
    execution.overtaken = [
        task
        for task in _working(execution, *readers)
        if task.last_result == execution.last_result and (task.was_used or not task.is_bare)
    ]


def overtaken_branch(code: Execution, caller: object) -> UsageError | None:
    """Returns the error if `caller` goes on after a stream without having waited for a check."""
    lineage = set(caller.origin.lineage()) if isinstance(caller, FunctionTask) else set()
    if any(task.origin in lineage for task in code.overtaken):
        return None
    for task in code.overtaken:
        is_working = not task.has_finished and wait_of(task) not in _PASSIVE
        if is_working or task.origin.is_withdrawn():
            return overtaken_check(_describe(code, task))
    return None


def overtaken_check(subject: str) -> UsageError:
    return UsageError(
        f"the code went on after a model's stream without {subject}. A stored stream arrives at "
        "once, so a check in the background cannot stop it; await the check before you use the "
        "reply, or read and check the stream inside one step"
    )

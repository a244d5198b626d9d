"""Runs a function that a model triggers, other than a tool, as a step."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

from .._functions.context import CalledInStep, execution_for
from .._functions.versions import Since
from .._own_data.log import discard_changes
from .._worker.state import current
from ..errors import StepFailed
from .failures import classified, restored, stored_failure
from .results import split_details, with_details
from .runs import Run, framework_step

IN_TASK: Any = object()
"""The result of a function that makes durable calls, and so has to run in the task's code."""

_MOVED = "standfast.in_task"


def records_callbacks() -> bool:
    return getattr(current.get(), "runtime", 0) >= Since.MODEL_CALLBACKS


async def call_back(
    run: Run, name: str, function: Any, context: Any, work: Callable[[], Awaitable[Any]]
) -> Any:
    """Returns the stored result of `work`, or `IN_TASK`. An exception is not retried."""
    execution, id = execution_for(name), run.next_id(name)

    async def body(_: Any) -> Any:
        try:
            with classified(lambda error: stored_failure(error, permanent=True)):
                return await work()
        except CalledInStep:
            discard_changes(execution, id)
            return with_details(None, {_MOVED: True})

    try:
        stored = await framework_step(id, body, context, function)
    except StepFailed as failure:
        error = restored(failure) or failure
        raise error from error.__cause__
    return IN_TASK if split_details(stored)[1].get(_MOVED) else stored

"""Records what a tool or node changes in its run's context, and in the variables of its task."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, cast

from .._functions.calls import Call
from .._functions.execution import Execution
from .._own_data.old_contexts import restore_from_error, restore_from_output
from .._own_data.recordings import Recording, roots_of, split_output, take_from_error
from .._worker.state import AttemptState, Returned, current
from ..errors import CallError, UsageError
from .langchain_hook import fail_task
from .supplied import SuppliedChanges

Body = Callable[[Any], Awaitable[Any]]
"""Receives the step's input as stored, and returns its output."""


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
) -> Any:
    """Passes `call` a body that adds its changes to the output, and removes them from it again.

    `code` is the application's function or tool. An operator who supplies the result of `tool` has
    to state its changes, if it `may_write` or `updates_state`. See `Recording` for the rest.
    """
    own = Recording(execution, lambda: step, roots_of(execution, context, code))
    own.is_of_agent, own.is_writer, own.may_race = True, is_writer, may_race
    named = {name.strip() or "context": it for name, it in own.roots.items()}
    supplied, changes = SuppliedChanges(execution, step, named, updates_state, is_skipped), None

    async def attempt(args: Any) -> Any:
        if not own.roots:
            return supplied.as_own(await body(args))
        own.begin(cast(AttemptState, current.get()), is_blocking=is_blocking)
        try:
            returned = Returned(await (body(args) if is_blocking else own.watched(body(args))))
        except BaseException as error:
            returned = Returned(error=error)
        return supplied.as_own(own.end(returned).unwrap())

    if own.roots:
        own.join()
    try:
        if tool:
            supplied.flag(tool, may_write or is_writer)
        output = restore_from_output(own, context, await call(attempt), is_skipped)
        output, changes = split_output(output)
    except CallError as error:
        restore_from_error(own, context, error.data, is_skipped)
        changes = take_from_error(error.data)
        raise
    finally:
        own.leave(changes if own.roots else None, is_skipped=is_skipped)
    try:
        return output if changes else supplied.apply(output)
    except UsageError as error:
        if execution.cleanup:  # The task has been cancelled instead of corrected.
            return output
        fail_task(execution, error)  # The agent could pass an exception to its model.
        raise

"""Makes steps of output functions and of the actions of choices, which a model calls like tools.

The public hook also covers validators and other capabilities' hooks, which a replay has to repeat.
So this wraps the two internal functions that call only the application's code.
"""

from __future__ import annotations

import functools
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from types import SimpleNamespace
from typing import Any

from pydantic_ai import ModelRetry, RunContext, _output

from .._agents.callbacks import IN_TASK, call_back, records_callbacks
from .._agents.results import pack_result, split_details, unpack_result, with_details
from ..definitions import Step, Task
from ..types import Json
from ._outcomes import apply_notes
from ._runs import run_of

processing: ContextVar[RunContext[Any] | None] = ContextVar("standfast.output", default=None)
"""The run whose output is being processed, if that is in a task."""


@functools.cache
def cover_output_functions() -> None:
    names = vars(_output)
    execute, choose = names["execute_output_function"], names.get("execute_choice_action")

    async def executing(schema: Any, **options: Any) -> Any:
        async def call(args: Any, ctx: RunContext[Any]) -> Any:
            return await _as_step(schema.function, ctx, functools.partial(schema.call, args))

        return await execute(SimpleNamespace(call=call), **options)

    async def choosing(action: Any) -> Any:
        assert choose
        ctx = processing.get()
        return await (_as_step(action, ctx, lambda _: choose(action)) if ctx else choose(action))

    names.update(execute_output_function=executing, execute_choice_action=choosing)


async def _as_step(
    function: Any, ctx: RunContext[Any], call: Callable[[RunContext[Any]], Awaitable[Any]]
) -> Any:
    """With a partial output, the framework tells the function to have no side effects."""
    is_recorded = records_callbacks() and processing.get() and not ctx.partial_output
    if not is_recorded or isinstance(function, (Step, Task)):
        return await call(ctx)
    run = run_of(ctx)

    async def work() -> Any:
        notes: Json = {}
        with run.changes.watch(ctx, notes) as own:
            try:
                output = pack_result(await call(own))
            except ModelRetry as retry:
                output, notes["retry"] = retry.message, True
        return with_details(output, notes, lasting=("usage", "metadata"))

    if (stored := await call_back(run, "output", function, ctx.deps, work)) is IN_TASK:
        return await call(ctx)
    output, notes = split_details(stored)
    apply_notes(notes, ctx)
    if notes.get("retry"):
        raise ModelRetry(output)
    return unpack_result(output)

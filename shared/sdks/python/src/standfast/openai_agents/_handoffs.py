"""Makes a step of a handoff's `on_handoff`, which a model calls like a tool."""

from __future__ import annotations

import functools
from typing import Any

from agents import Handoff, RunContextWrapper

from .._agents.callbacks import IN_TASK, call_back, records_callbacks
from .._own_data.variables import held_variables
from ._runs import current_run

_FIELD = "on_invoke_handoff"


@functools.cache
def cover_handoffs() -> None:
    """The SDK has no hook around a handoff, and keeps its parts only in a closure."""

    def get(handoff: Any) -> Any:
        invoke = vars(handoff)[_FIELD]
        return functools.partial(_invoke, invoke) if current_run() else invoke

    def assign(handoff: Any, invoke: Any) -> None:
        vars(handoff)[_FIELD] = invoke.args[0] if getattr(invoke, "func", 0) is _invoke else invoke

    setattr(Handoff, _FIELD, property(get, assign))


async def _invoke(invoke: Any, context: RunContextWrapper[Any], *args: Any, **options: Any) -> Any:
    run, held = current_run(), held_variables(invoke, "on_handoff", "agent")
    if not (run and records_callbacks() and held and held[0]):
        return await invoke(context, *args, **options)

    async def work() -> None:
        await invoke(context, *args, **options)

    if await call_back(run, "on_handoff", held[0], context.context, work) is IN_TASK:
        await work()
    return held[1]

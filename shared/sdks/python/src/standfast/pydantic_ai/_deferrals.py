"""Refuses a deferred call that leaves its work in the worker's memory."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import inspect
import sys
from collections.abc import Iterator
from contextvars import Context, ContextVar
from dataclasses import replace
from typing import Any

from pydantic_ai import CallDeferred, RunContext, ToolsetTool, WrapperToolset

from ..errors import UsageError

_call: ContextVar[object] = ContextVar("standfast.deferrable_call", default=None)
"""Identifies a tool call. The asyncio tasks that it starts inherit the value."""


@contextlib.contextmanager
def checking_deferral(name: str) -> Iterator[None]:
    """Surrounds a tool's own code in a step, which a replay skips."""
    token = _call.set(call := object())
    try:
        yield
    except CallDeferred:
        if any(_is_work_of(call, it) for it in asyncio.all_tasks() - {asyncio.current_task()}):
            raise UsageError(
                f"tool {name} raised `CallDeferred` while an asyncio task that it started is "
                "running, which a restart would lose; make that work an @app.task, give the tool "
                "`durable=False`, start the task in it with `asyncio.ensure_future`, and keep the "
                "future in `deps`. If a client has started it, connect that before the run"
            ) from None
        raise
    finally:
        _call.reset(token)


def _is_work_of(call: object, task: asyncio.Task[Any]) -> bool:
    if not inspect.iscoroutine(task.get_coro()):  # asyncio is closing an abandoned generator.
        return False
    if sys.version_info >= (3, 12):
        return task.get_context().get(_call) is call
    return any(it.get(_call) is call for it in gc.get_referents(task) if type(it) is Context)


def with_deferral_check(tool: Any) -> Any:
    async def call(*args: Any) -> Any:
        with checking_deferral(tool.tool_def.name):
            return await tool.call_func(*args)

    return replace(tool, call_func=call)


class DeferralCheck(WrapperToolset[Any]):
    """For a toolset that a step may also enter, and whose connections are then not the tool's."""

    async def call_tool(
        self, name: str, tool_args: dict[str, Any], ctx: RunContext[Any], tool: ToolsetTool[Any]
    ) -> Any:
        with checking_deferral(name):
            return await self.wrapped.call_tool(name, tool_args, ctx, tool)

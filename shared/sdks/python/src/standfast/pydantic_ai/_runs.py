"""The state of each agent run in a task."""

from __future__ import annotations

import weakref
from collections.abc import Sequence
from typing import Any

from pydantic_ai import RunContext, ToolCallPart
from pydantic_ai.models import Model

from .._agents.runs import Run
from .._functions.context import execution_for
from .._functions.execution import Execution


class AgentRun(Run):
    def __init__(self, ctx: RunContext[Any]) -> None:
        super().__init__((ctx.agent and ctx.agent.name) or "agent", ctx.prompt)
        #: The model of the request that is being made.
        self.serving_model: Model | None = None
        #: The names and provider IDs of the tool calls that need an approval.
        self.flagged: set[tuple[str, str]] = set()

    def require_approval(self, calls: Sequence[ToolCallPart]) -> None:
        keys = [(call.tool_name, call.tool_call_id) for call in calls]
        self.flagged.update(keys)
        # A tool that raised `ApprovalRequired` has used its ID.
        self.expect_tools([key for key in keys if not self.is_expected(*key)])


_runs: weakref.WeakKeyDictionary[Execution, dict[str | None, AgentRun]]
_runs = weakref.WeakKeyDictionary()


def run_of(ctx: RunContext[Any]) -> AgentRun:
    runs = _runs.setdefault(execution_for("agent"), {})
    if ctx.run_id not in runs:
        runs[ctx.run_id] = AgentRun(ctx)
    return runs[ctx.run_id]


def end_run(ctx: RunContext[Any]) -> None:
    if run := _runs.get(execution_for("agent"), {}).pop(ctx.run_id, None):
        run.end()

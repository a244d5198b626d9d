"""Reads a tool's step options, and refuses those that cannot apply inside a step."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from pydantic_ai import RunContext, ToolCallPart, ToolDefinition
from pydantic_ai.capabilities import AbstractCapability

from .._agents.runs import check_nested, check_outside_task, check_step_options, options_by_name
from .._floor import overridden
from .._functions.steps import guards, step_fields
from .._worker.handoffs import owner
from .._worker.state import AttemptState, current
from ..errors import UsageError

METADATA_KEY = "standfast"

ToolSteps = Mapping[str, Mapping[str, Any]]


def tool_options(tool_def: ToolDefinition, name: str, tool_steps: ToolSteps) -> dict[str, Any]:
    declared = (tool_def.metadata or {}).get(METADATA_KEY) or {}
    check_step_options(f"tool {name}", declared)
    return overridden(declared, options_by_name(tool_steps, name))


def runs_in_task(tool_def: ToolDefinition) -> bool:
    declared = (tool_def.metadata or {}).get(METADATA_KEY)
    return tool_def.durable is False if declared is None else declared is False


def refuse_skipped_guards(tool_def: ToolDefinition, tool_steps: ToolSteps) -> None:
    if owner() is None and not runs_in_task(tool_def):
        check_outside_task(
            f"tool {tool_def.name}", tool_options(tool_def, tool_def.name, tool_steps)
        )
    if not isinstance(state := current.get(), AttemptState):
        return
    options = tool_options(tool_def, tool_def.name, tool_steps)
    if problem := check_nested(f"tool {tool_def.name}", options):
        raise UsageError(problem)
    for option in guards(step_fields(options)):
        if not (option == "effect" and state.claim.get("effect")):
            raise UsageError(
                f"the `{option}` of tool {tool_def.name} cannot apply inside step "
                f"{state.claim['step']}; run its agent in the task's own code, or in an async "
                "tool with `durable=False`"
            )


class StepGuard(AbstractCapability[Any]):
    """For an agent without `Durability` that runs inside a step or outside a task."""

    async def before_tool_execute(
        self,
        ctx: RunContext[Any],
        *,
        call: ToolCallPart,
        tool_def: ToolDefinition,
        args: dict[str, Any],
    ) -> dict[str, Any]:
        refuse_skipped_guards(tool_def, {})
        return args

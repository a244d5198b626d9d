"""The parts of the SDK that it does not export, and for which it has no public hook.

A tool turns its exceptions into messages before any hook sees them, but a step with an effect must
know that it failed. `RunConfig.tool_error_formatter` misses MCP tools, sub-agents and tools with
their own handler. A tool's origin is public only on the run's items, not on the tool.
"""

from __future__ import annotations

import copy
from typing import Any

import agents
from agents import (
    FunctionTool,
    RunContextWrapper,
    RunItem,
    RunResult,
    RunResultStreaming,
    ToolOriginType,
)

_UNSUPPORTED = (
    f"this release of Standfast does not support openai-agents {agents.__version__}; "
    "upgrade Standfast, or install an earlier openai-agents"
)

try:
    from agents.tool import (
        get_function_tool_origin,
        maybe_invoke_function_tool_failure_error_function,
        set_function_tool_failure_error_function,
    )
except ImportError as error:
    raise ImportError(_UNSUPPORTED) from error

if any("_model_input_items" not in it.__annotations__ for it in (RunResult, RunResultStreaming)):
    raise ImportError(_UNSUPPORTED)


def item_lists(result: RunResult | RunResultStreaming) -> list[list[RunItem]]:
    """After a handoff filter, `to_input_list(mode="normalized")` reads a list of its own."""
    new, filtered = result.new_items, result._model_input_items
    return [new] if filtered is new else [new, filtered]


def runs_agent(tool: FunctionTool) -> bool:
    return _origin(tool) is ToolOriginType.AGENT_AS_TOOL


def is_mcp(tool: FunctionTool) -> bool:
    return _origin(tool) is ToolOriginType.MCP


def _origin(tool: FunctionTool) -> ToolOriginType | None:
    origin = get_function_tool_origin(tool)
    return origin.type if origin else None


def raising(tool: FunctionTool) -> FunctionTool:
    """Returns a copy without a `failure_error_function`."""
    return set_function_tool_failure_error_function(copy.copy(tool), None)


async def failure_message(
    tool: FunctionTool, context: RunContextWrapper[Any], error: Exception
) -> str:
    """Applies the tool's `failure_error_function`, and raises if it has none."""
    message = await maybe_invoke_function_tool_failure_error_function(
        function_tool=tool, context=context, error=error
    )
    if message is None:
        raise error
    return message

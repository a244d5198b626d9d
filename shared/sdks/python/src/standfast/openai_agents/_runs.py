"""The state of the agent run that the current code belongs to."""

from __future__ import annotations

from collections.abc import Mapping
from contextvars import ContextVar
from typing import Any

from .._agents.runs import Run, check_step_options
from .._functions.execution import Execution
from .._worker.state import current


class AgentRun(Run):
    def __init__(
        self,
        agent: str,
        prompt: Any,
        model_step: Mapping[str, Any],
        tool_steps: Mapping[str, Mapping[str, Any]],
    ) -> None:
        check_step_options("`model_step`", model_step)
        super().__init__(agent, prompt)
        self.model_step, self.tool_steps = model_step, tool_steps


active: ContextVar[AgentRun | None] = ContextVar("standfast.agent_run", default=None)


def current_run() -> AgentRun | None:
    """Returns `None` inside a step, where an agent is metered but makes no steps."""
    return active.get() if isinstance(current.get(), Execution) else None

"""The state of the agent run that the current code belongs to."""

from __future__ import annotations

import inspect
from collections.abc import Mapping
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from .._agents.runs import Run, check_model_options
from .._functions.execution import Execution
from .._worker.state import current
from ..errors import UsageError
from ._order import ResultOrder

if TYPE_CHECKING:
    from ._transcripts import AgentTranscript


class AgentRun(Run):
    def __init__(
        self,
        agent: str,
        prompt: Any,
        model_step: Mapping[str, Any],
        tool_steps: Mapping[str, Mapping[str, Any]],
        *,
        interrupts: bool,
    ) -> None:
        check_model_options("`model_step`", model_step)
        super().__init__(agent, prompt)
        self.model_step, self.tool_steps = model_step, tool_steps
        for options in tool_steps.values():
            self.note_tool(options)
        #: Whether the application decides approvals, as it does in a plain run.
        self.interrupts = interrupts
        #: Whether the application has started it with the SDK's own `Runner`.
        self.is_implicit = False
        self.order = ResultOrder()
        self.transcript: AgentTranscript | None = None
        self.is_sub_agent = self.has_begun = False
        #: Whether the SDK has taken the substitutes of the tools and of the model.
        self.has_tools = self.has_model = False

    def note_model_call(self) -> None:
        self.has_model = True
        self.check_substitutes()

    def check_substitutes(self) -> None:
        """Keeps a release of the SDK that works differently from running without the journal."""
        if not (self.has_tools and self.has_model):
            raise UsageError(
                "the agent's calls bypass Standfast; do not replace `get_all_tools` on an "
                "instance, and use a release of openai-agents that Standfast supports"
            )


@dataclass
class TaskState:
    """The objects that the runs of one function share, by the ID of the application's object."""

    tools: dict[int, Any] = field(default_factory=dict)
    sessions: dict[int, Any] = field(default_factory=dict)


def task_state() -> TaskState:
    # A weak dictionary would keep a function alive whose tools refer to it.
    state: TaskState = vars(current.get()).setdefault(__name__, TaskState())
    return state


async def resolved(value: Any) -> Any:
    return await value if inspect.isawaitable(value) else value


active: ContextVar[AgentRun | None] = ContextVar("standfast.agent_run", default=None)


def current_run() -> AgentRun | None:
    """Returns `None` inside a step, where an agent is metered but makes no steps."""
    return active.get() if isinstance(current.get(), Execution) else None

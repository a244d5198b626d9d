"""The state of each agent run in a task."""

from __future__ import annotations

import uuid
import weakref
from collections.abc import Sequence
from typing import Any

from pydantic_ai import ModelMessage, ModelRequest, ModelResponse, RunContext, ToolCallPart
from pydantic_ai.models import Model

from .._agents.runs import Run
from .._functions.context import execution_for, scopes
from .._functions.execution import Execution
from ._outcomes import RunChanges
from ._transcripts import AgentTranscript, given_history


class AgentRun(Run):
    def __init__(self, ctx: RunContext[Any]) -> None:
        super().__init__((ctx.agent and ctx.agent.name) or "agent", ctx.prompt)
        #: The model of the request that is being made.
        self.serving_model: Model | None = None
        #: The names and provider IDs of the tool calls that need an approval.
        self.flagged: set[tuple[str, str]] = set()
        self.transcript: AgentTranscript | None = None
        self.changes = RunChanges()
        #: A misuse of Standfast, which must end the run even if an error hook has handled it.
        self.misuse: Exception | None = None

    def raise_misuse(self) -> None:
        if self.misuse:
            raise self.misuse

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


def new_run_id() -> str:
    """Returns the same ID in every replay, because it is in the messages that code may save."""
    execution = execution_for("agent")
    # A rewound task may load a history that it had saved.
    used = {message.run_id for message in given_history.get() or ()}
    while True:
        name = f"{execution.attempt.claim['task']}/{execution.ids.next(*scopes.get(), 'agent.run')}"
        if (id := str(uuid.uuid5(uuid.NAMESPACE_URL, name))) not in used:
            return id


def date_requests(messages: Sequence[ModelMessage], run: str | None, by: ModelResponse) -> None:
    """Timestamps a run's latest requests from a recorded response instead of the clock."""
    time = by.request_timestamp or by.timestamp
    for message in reversed(messages):
        if message is by:
            continue
        if not isinstance(message, ModelRequest) or message.run_id != run:
            return
        dated: list[Any] = [message, *message.parts]
        for item in dated:
            if hasattr(item, "timestamp"):
                item.timestamp = time

"""Connects an approval of `HumanInTheLoopMiddleware` with the tool call that follows it.

The middleware asks before the tool's step exists, and names only the tool and its arguments.
"""

from __future__ import annotations

import inspect
import typing
import weakref
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

from langchain_core.runnables import ensure_config
from langchain_core.tools import BaseTool
from langgraph.prebuilt import InjectedState, ToolRuntime

from .._agents.covers import Covers
from ..types import Json
from ._covers import context_of, schema_of
from ._runs import GraphRun, graph_runs
from ._values import shown

_proposals: weakref.WeakKeyDictionary[GraphRun, dict[str, Proposal]] = weakref.WeakKeyDictionary()
"""By outermost run, which receives the interrupts of its subgraphs, and by tool call ID."""


@dataclass
class Proposal:
    """A tool call that a model has requested."""

    tool: BaseTool
    args: Json
    #: The context, state and configuration that the tool will receive.
    context: Any
    state: Any
    config: Any
    is_sync: bool
    #: The digest of the values that its approver has seen.
    approved: str | None = None

    def covers(self, args: Json) -> Covers:
        function = self._function()
        context = context_of(self.context, self.config, self._injected(function))
        return Covers(self.tool.name, context, schema_of(self.tool), args, functions=[function])

    def _function(self) -> Any:
        tool, kind = self.tool, type(self.tool)
        own = (not self.is_sync and getattr(tool, "coroutine", None)) or getattr(tool, "func", None)
        is_blocking = self.is_sync or kind._arun is BaseTool._arun
        return own or inspect.unwrap(kind._run if is_blocking else kind._arun)

    def _injected(self, function: Any) -> Json:
        """If this misses an argument, the tool's step asks again."""
        state, injected = self.state, {}
        try:
            hints = typing.get_type_hints(function, include_extras=True)
        except (NameError, TypeError):
            hints = {}
        for name in inspect.signature(function).parameters:
            hint = hints.get(name)
            if name == "runtime" or ToolRuntime in (hint, typing.get_origin(hint)):
                injected["state"] = state
            for marker in getattr(hint, "__metadata__", ()):
                if marker is InjectedState or isinstance(marker, InjectedState):
                    field = getattr(marker, "field", None)
                    injected[name] = state.get(field) if field else state
        return injected


def _current() -> dict[str, Proposal]:
    runs = graph_runs()
    return _proposals.setdefault(runs[-1], {}) if runs else {}


def note_proposals(request: Any, replies: Iterable[Any], *, is_sync: bool) -> None:
    """Remembers the tool calls in the replies to a `ModelRequest`."""
    tools = {it.name: it for it in request.tools if isinstance(it, BaseTool)}
    given = request.runtime.context, request.state, ensure_config()
    for call in (call for reply in replies for call in getattr(reply, "tool_calls", ())):
        if tool := tools.get(call["name"]):
            _current()[call["id"]] = Proposal(tool, shown(call["args"]), *given, is_sync)


def proposals_for(name: str, args: Json) -> list[Proposal]:
    """Returns the calls that a review can refer to. Middleware may have changed their arguments."""
    named = [it for it in _current().copy().values() if it.tool.name == name]
    unreviewed = [it for it in named if it.approved is None]
    return [it for it in unreviewed if it.args == args] or unreviewed


def note_approval(name: str, args: Json, proposals: list[Proposal], values: str) -> None:
    """An agent that a library has built makes no proposals, so its reviews cover no values."""
    for proposal in proposals:
        proposal.approved = values
    if not proposals:
        graph_runs()[-1].bare_reviews.append((name, args))


def approved_values(call_id: str | None, name: str, args: Json) -> str | None:
    """Returns `None` for a call that nobody has reviewed, and "" if only its arguments were."""
    if (proposal := _current().get(call_id or "")) and proposal.approved is not None:
        return proposal.approved
    return "" if any((name, args) in it.bare_reviews for it in graph_runs()) else None

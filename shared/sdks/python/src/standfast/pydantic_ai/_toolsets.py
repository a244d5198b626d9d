"""Lifts Pydantic AI's rule that a durable agent has a model, and an `id` on each toolset."""

from __future__ import annotations

import sys
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from typing import Any

from pydantic_ai import AbstractToolset, FunctionToolset
from pydantic_ai.agent import AbstractAgent, WrapperAgent
from pydantic_ai.models import Model
from pydantic_ai.toolsets import DynamicToolset


class Registration(WrapperAgent[Any, Any]):
    """The view of an agent that the capability binds to."""

    def __init__(
        self, agent: AbstractAgent[Any, Any], toolsets: Iterable[AbstractToolset[Any]]
    ) -> None:
        super().__init__(agent)
        self._toolsets = list(toolsets)

    @property
    def model(self) -> Model | str:
        return self.wrapped.model or "chosen-by-each-run"

    @property
    def toolsets(self) -> Sequence[AbstractToolset[Any]]:
        return self._toolsets


@dataclass(eq=False)
class Fixed:
    """The factory of a dynamic toolset that stands in for `toolset`."""

    toolset: AbstractToolset[Any]

    def __call__(self, ctx: Any) -> AbstractToolset[Any]:
        return self.toolset


def leaves_of(agent: AbstractAgent[Any, Any]) -> list[AbstractToolset[Any]]:
    leaves: list[AbstractToolset[Any]] = []
    for toolset in agent.toolsets:
        toolset.apply(leaves.append)
    return leaves


def registrable(agent: AbstractAgent[Any, Any]) -> dict[str, AbstractToolset[Any]]:
    """Returns the toolsets that Pydantic AI records, by ID."""
    return {
        id: leaf
        for leaf in leaves_of(agent)
        if isinstance(leaf, FunctionToolset) or lists_with_io(leaf)
        if (id := getattr(leaf, "_explicit_id", leaf.id))  # An ID derived from a URL is refused.
    }


def is_mcp(toolset: AbstractToolset[Any]) -> bool:
    return isinstance(toolset, getattr(sys.modules.get("pydantic_ai.mcp"), "MCPToolset", ()))


def lists_with_io(toolset: AbstractToolset[Any]) -> bool:
    return isinstance(toolset, DynamicToolset) or is_mcp(toolset)


def labelled(toolset: AbstractToolset[Any]) -> AbstractToolset[Any]:
    """Restores `toolset_id`, which recorded tool definitions lack."""
    return toolset.prepared(lambda _, tools: [replace(t, toolset_id=toolset.id) for t in tools])

"""Lifts Pydantic AI's rule that a durable agent has a model, and an `id` on each toolset."""

from __future__ import annotations

import copy
import functools
import inspect
import sys
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from typing import Any

from pydantic_ai import AbstractToolset, FunctionToolset, RunContext, WrapperToolset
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


class StandIn(DynamicToolset[Any]):
    """Lets Pydantic AI record a toolset that was not registered with its agent."""

    def __init__(self, toolset: AbstractToolset[Any], id: str) -> None:
        super().__init__(Fixed(toolset), per_run_step=False, id=id)

    async def for_run(self, ctx: RunContext[Any]) -> AbstractToolset[Any]:
        resolve = functools.partial(super().for_run, ctx)
        return _Reconnecting(await resolve(), resolve)


@dataclass
class _Reconnecting(WrapperToolset[Any]):
    """A dynamic toolset that fails to connect forgets its tools, so a retry resolves it again."""

    resolve: Callable[[], Awaitable[AbstractToolset[Any]]]
    was_entered: bool = False

    async def __aenter__(self) -> Any:
        if self.was_entered:
            self.wrapped = await self.resolve()
        self.was_entered = True
        return await super().__aenter__()


class Choice:
    """Takes the place of a toolset function, and returns what that chose for the run's step.

    Pydantic AI calls the function in a step. After a restart that is the step of an unfinished
    tool, by when other tools may have changed the `deps` on which the choice depends.
    """

    def __init__(self, dynamic: DynamicToolset[Any]) -> None:
        self._function = dynamic.toolset_func
        self._has_chosen, self._inner = False, list[Choice]()
        self._returned: AbstractToolset[Any] | None = None
        self._chosen: AbstractToolset[Any] | None = None
        self.toolset = copy.copy(dynamic)
        self.toolset.toolset_func = self

    def __call__(self, ctx: RunContext[Any]) -> AbstractToolset[Any] | None:
        return self._chosen

    async def renew(self, ctx: RunContext[Any]) -> None:
        if self.toolset.per_run_step or not self._has_chosen:
            await self.choose(ctx)
        for inner in self._inner:
            await inner.renew(ctx)

    async def choose(self, ctx: RunContext[Any]) -> None:
        result = self._function(ctx)
        returned = await result if inspect.isawaitable(result) else result
        if returned is not self._returned:
            self._inner = []
            copied = returned and returned.visit_and_replace(self._nested)
            self._returned, self._chosen = returned, copied if self._inner else returned
        self._has_chosen = True

    def _nested(self, leaf: AbstractToolset[Any]) -> AbstractToolset[Any]:
        if not isinstance(leaf, DynamicToolset):
            return leaf
        self._inner.append(inner := Choice(leaf))
        return inner.toolset


@dataclass
class Choosing(WrapperToolset[Any]):
    """Renews a choice in the task's code, so that a replay makes it at the same point."""

    choice: Choice

    async def for_run(self, ctx: RunContext[Any]) -> AbstractToolset[Any]:
        if not self.choice.toolset.per_run_step:
            await self.choice.choose(ctx)
        return await super().for_run(ctx)

    async def for_run_step(self, ctx: RunContext[Any]) -> AbstractToolset[Any]:
        await self.choice.renew(ctx)
        return await super().for_run_step(ctx)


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

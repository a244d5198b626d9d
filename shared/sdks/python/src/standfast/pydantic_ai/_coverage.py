"""Adds the adapter's capabilities to each run that starts in a task or a step."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any, get_args

from pydantic_ai import AbstractToolset, Agent, DeferredToolRequests
from pydantic_ai.capabilities import AbstractCapability, CapabilityOrdering, WrapperCapability

from .._agents.metering import is_metered
from .._agents.nesting import in_agent
from .._agents.runs import predates_coverage
from .._functions.execution import Execution
from .._worker.state import current
from ._cancellation import cancellable
from ._capability import Durability
from ._guards import StepGuard
from ._relay import RelayingToolset
from ._transcripts import given_history


def covered(start: Callable[..., Any], agent: Agent[Any, Any], options: dict[str, Any]) -> Any:
    """Calls `start`, which is the original `Agent.iter`."""
    conversation = options.get("conversation")
    given_history.set(conversation.messages if conversation else options.get("message_history"))
    capabilities = list(options.get("capabilities") or ())
    is_in_task = isinstance(current.get(), Execution)
    if not _has_durability([agent.root_capability, *capabilities]):
        if predates_coverage():
            return start(**options)
        # A step other than a tool may already report the cost of its agent.
        needs_metering = is_in_task or (in_agent.get() and not is_metered())
        capabilities.append(_implicit(agent, options) if needs_metering else StepGuard())
    if is_in_task:
        capabilities.append(_Relaying())
    start = functools.partial(start, **{**options, "capabilities": capabilities})
    token = options.get("cancellation_token")
    return cancellable(start, token) if token and is_in_task else start()


def guarded(agent: Agent[Any, Any], options: dict[str, Any]) -> dict[str, Any]:
    """Returns the options of a run outside a task, in which guarded tools refuse to run."""
    capabilities = list(options.get("capabilities") or ())
    if _has_durability([agent.root_capability, *capabilities]):
        return options
    return {**options, "capabilities": [*capabilities, StepGuard()]}


def _implicit(agent: Agent[Any, Any], options: dict[str, Any]) -> Durability[Any]:
    capability: Durability[Any] = Durability()
    capability._is_implicit = True
    capability._returns_approvals = _is_deferring(options.get("output_type") or agent.output_type)
    return capability


def _is_deferring(output: Any) -> bool:
    members = output if isinstance(output, (list, tuple)) else get_args(output)
    return output is DeferredToolRequests or any(map(_is_deferring, members))


def _has_durability(capabilities: list[Any]) -> bool:
    leaves: list[AbstractCapability[Any]] = []
    for capability in capabilities:
        if isinstance(capability, AbstractCapability):
            capability.apply(leaves.append)
    for leaf in leaves:
        while isinstance(leaf, WrapperCapability):
            leaf = leaf.wrapped
        if isinstance(leaf, Durability):
            return True
    return False


class _Relaying(AbstractCapability[Any]):
    """Is outermost, unlike `Durability`, to reach the tools that other capabilities add."""

    def get_ordering(self) -> CapabilityOrdering:
        return CapabilityOrdering(position="outermost")

    def get_wrapper_toolset(self, toolset: AbstractToolset[Any]) -> AbstractToolset[Any]:
        return RelayingToolset(toolset)

"""Adds the adapter's capabilities to each run that starts in a task or a step."""

from __future__ import annotations

from typing import Any

from pydantic_ai import AbstractToolset, Agent
from pydantic_ai.capabilities import AbstractCapability, CapabilityOrdering, WrapperCapability

from .._agents.metering import is_metered
from .._agents.transcripts import in_agent
from .._functions.execution import Execution
from .._worker.state import current
from ._capability import Durability
from ._guards import StepGuard
from ._relay import RelayingToolset
from ._transcripts import given_history


def covered(agent: Agent[Any, Any], options: dict[str, Any]) -> dict[str, Any]:
    """Returns the keyword arguments for `Agent.iter`."""
    conversation = options.get("conversation")
    given_history.set(conversation.messages if conversation else options.get("message_history"))
    capabilities = list(options.get("capabilities") or ())
    is_in_task = isinstance(current.get(), Execution)
    if not _has_durability([agent.root_capability, *capabilities]):
        # A step other than a tool may already report the cost of its agent.
        needs_metering = is_in_task or (in_agent.get() and not is_metered())
        capabilities.append(Durability() if needs_metering else StepGuard())
    if is_in_task:
        capabilities.append(_Relaying())
    return {**options, "capabilities": capabilities}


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

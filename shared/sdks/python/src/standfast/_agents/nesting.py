"""Tells the code of an agent's run from the code around it."""

from contextvars import ContextVar

in_agent: ContextVar[bool] = ContextVar("standfast.in_agent", default=False)
"""True in the tools, hooks and guardrails of a run, whose own agents are not top-level."""

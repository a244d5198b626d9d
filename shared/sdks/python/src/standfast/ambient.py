"""Tells code which task it runs in."""

from __future__ import annotations

import asyncio
import uuid
from typing import cast

from ._worker.handoffs import owner
from ._worker.state import AttemptState
from .attempt import AsyncAttempt, Attempt
from .testing._handlers import LocalAttempt


def in_task() -> bool:
    """Whether the caller runs in a task's own code, a step or a handler, or in their threads."""
    return owner() is not None


def is_replaying() -> bool:
    """Whether the caller is a task's own code, and repeats what an earlier attempt has done.

    Use it to skip a metric or a `print`. It must not decide which calls the task makes, or its
    result. It is false in a step and outside a task.
    """
    return getattr(owner(), "is_replaying", False)


def current_attempt() -> AsyncAttempt:
    """Returns the attempt of the current step, for its cost, logs, artifacts and idempotency key.

    In a task's own code it returns the task's attempt. Where `in_task()` is false, it returns an
    attempt that stores nothing.
    """
    kind = AsyncAttempt if asyncio._get_running_loop() else Attempt
    running = owner()
    if running is None:
        return cast(AsyncAttempt, kind(_unrecorded()))
    if isinstance(running, AttemptState):
        return cast(AsyncAttempt, kind(running))
    return cast(AsyncAttempt, kind(running.attempt, running))


def _unrecorded() -> AttemptState:
    state = LocalAttempt(None, {})
    # With a constant key, another system would take all such calls for one.
    state.claim["task"] = f"direct-{uuid.uuid4().hex}"
    return state

"""Tells code which task it runs in."""

from __future__ import annotations

import asyncio
from typing import cast

from ._functions.execution import Execution
from ._worker.state import AttemptState, current
from .attempt import AsyncAttempt, Attempt
from .testing._handlers import LocalAttempt


def in_task() -> bool:
    """Whether the caller runs in a task's own code, a step or a handler."""
    return current.get() is not None


def current_attempt() -> AsyncAttempt:
    """Returns the attempt of the current step, for its cost, logs, artifacts and idempotency key.

    In a task's own code it returns the task's attempt. Elsewhere, such as in a unit test, it
    returns an attempt that stores nothing.
    """
    owner = current.get()
    state = owner.attempt if isinstance(owner, Execution) else owner
    if not isinstance(state, AttemptState):
        state = LocalAttempt(None, {})
    return cast(AsyncAttempt, (AsyncAttempt if asyncio._get_running_loop() else Attempt)(state))

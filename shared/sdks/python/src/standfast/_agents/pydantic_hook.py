"""Sends every Pydantic AI run in a task through the adapter, even if nobody has imported that.

Pydantic AI has no hook for all agents, so this wraps `Agent.iter`, with which every run starts.
"""

from __future__ import annotations

import functools
import importlib
import weakref
from types import ModuleType
from typing import Any

from .._extras import install_command
from .._functions.execution import Execution
from .._worker.state import AttemptState, current
from ..errors import UsageError
from .imports import after_import

task_tokens = weakref.WeakKeyDictionary[Execution, weakref.WeakSet[Any]]()
"""The cancellation tokens that each task has created."""


@functools.cache
def cover_pydantic_ai() -> None:
    after_import("pydantic_ai", _wrap)


def _wrap(package: ModuleType) -> None:
    if not (start := getattr(getattr(package, "Agent", None), "iter", None)):
        return

    @functools.wraps(start)
    def iter(agent: Any, /, *args: Any, **options: Any) -> Any:
        if (owner := current.get()) is not None:
            if not isinstance(adapter := _adapter(), ImportError):
                return adapter.covered(functools.partial(start, agent, *args), agent, options)
            if not isinstance(owner, AttemptState):
                raise UsageError(
                    "a Pydantic AI agent in a task needs the adapter; run "
                    f"`{install_command('pydantic-ai')}`, or run the agent in an @app.step"
                ) from adapter
        elif not isinstance(adapter := _adapter(), ImportError):
            options = adapter.guarded(agent, options)
        return start(agent, *args, **options)

    package.Agent.iter = iter
    if token_class := getattr(package, "CancellationToken", None):
        _track_tokens(token_class)


def _track_tokens(cls: Any) -> None:
    initialize = cls.__init__

    @functools.wraps(initialize)
    def tracking(token: Any, *args: Any, **options: Any) -> None:
        initialize(token, *args, **options)
        if isinstance(owner := current.get(), Execution):
            task_tokens.setdefault(owner, weakref.WeakSet()).add(token)

    cls.__init__ = tracking


@functools.cache
def _adapter() -> ModuleType | ImportError:
    try:
        return importlib.import_module("standfast.pydantic_ai._coverage")
    except ImportError as error:
        return error

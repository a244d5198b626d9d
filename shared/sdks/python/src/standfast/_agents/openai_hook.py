"""Loads the adapter of the OpenAI Agents SDK, even if the application has not imported it."""

from __future__ import annotations

import functools
import importlib
import sys
import threading
from types import ModuleType
from typing import Any

from .._extras import install_command
from .._functions.execution import Execution
from .._worker.state import current
from ..errors import UsageError
from .imports import after_import

ADAPTER = "standfast.openai_agents"

is_implicit = threading.Event()
"""Set if only this module has asked for the adapter."""


@functools.cache
def cover_openai_agents() -> None:
    after_import("agents", _load_adapter)


def _load_adapter(package: ModuleType) -> None:
    if not hasattr(package, "set_default_openai_key"):  # It is the application's own `agents`.
        return
    if ADAPTER not in sys.modules:
        is_implicit.set()
        try:
            importlib.import_module(ADAPTER)
        except (ImportError, AttributeError, KeyError) as error:
            for name in ("run", "run_sync", "run_streamed"):
                setattr(package.Runner, name, _refusing(vars(package.Runner)[name], error))


def _refusing(method: Any, cause: Exception) -> Any:
    @functools.wraps(method.__func__)
    def run(*args: Any, **kwargs: Any) -> Any:
        if isinstance(current.get(), Execution):
            raise UsageError(
                "an OpenAI agent in a task needs the adapter; run "
                f"`{install_command('openai-agents')}`, or run the agent in an @app.step"
            ) from cause
        return method.__func__(*args, **kwargs)

    return classmethod(run)

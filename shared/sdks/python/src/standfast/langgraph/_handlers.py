"""Shows the changes of synchronous callbacks to the approved nodes and tools that run beside them.

LangChain calls them on any thread, and has no hook around them, so their methods are wrapped.
"""

from __future__ import annotations

import functools
import inspect
import weakref
from typing import Any

from langchain_core.callbacks import BaseCallbackHandler

from .._agents.objects import is_application
from .._agents.watches import other_code
from ._scopes import active

_wrapped: weakref.WeakSet[type] = weakref.WeakSet()


def watch_handlers(handler: Any = BaseCallbackHandler) -> None:
    """Covers the application's handler classes, and the tracer behind `with_listeners`."""
    for cls in handler.__mro__:
        is_own = is_application(cls.__module__) or cls.__name__ == "RootListenersTracer"
        if is_own and cls not in _wrapped:
            _wrapped.add(cls)
            for name, method in [*vars(cls).items()]:
                is_sync = inspect.isfunction(method) and not inspect.iscoroutinefunction(method)
                if is_sync and name.startswith(("on_", "_on_")):
                    setattr(cls, name, _watched(method))
    for subclass in handler.__subclasses__():
        watch_handlers(subclass)


def _watched(method: Any) -> Any:
    @functools.wraps(method)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        if not (scope := active.get()):
            return method(*args, **kwargs)
        with other_code(scope.execution, (method, args[:1])):
            return method(*args, **kwargs)

    return wrapper

"""Makes steps of the calls that a task's own code makes to a session.

The SDK has no hook for them, so this wraps the public methods of the session classes.
"""

from __future__ import annotations

import functools
import inspect
import weakref
from typing import Any

from agents import SessionABC

from .._agents.runs import predates_coverage
from .._functions.execution import Execution
from .._worker.state import current
from ._runs import task_state
from ._sessions import METHODS, DurableSession

_CONNECTION_METHODS = ("close", "aclose", "ping")

_wrappers: weakref.WeakSet[Any] = weakref.WeakSet()


@functools.cache
def cover_session_classes() -> None:
    def cover_subclass(cls: type, /, **options: Any) -> None:
        super(base, cls).__init_subclass__(**options)
        _cover(cls)

    base: Any = SessionABC
    base.__init_subclass__ = classmethod(cover_subclass)
    for cls in (classes := base.__subclasses__()):
        _cover(cls)
        classes += cls.__subclasses__()


def durable_session(session: Any) -> DurableSession:
    """A session that only implements the protocol is recognised when a run gets it."""
    if isinstance(current.get(), Execution) and not isinstance(session, SessionABC):
        _cover(type(session))
        task_state().sessions[id(session)] = session
    return DurableSession(session)


def _cover(cls: type) -> None:
    names = {*METHODS, "run_compaction"}
    if cls.__module__.startswith("agents."):
        names.update(it for it in vars(cls) if it[0] != "_" and it not in _CONNECTION_METHODS)
    for name in names:
        method = inspect.getattr_static(cls, name, None)
        if inspect.iscoroutinefunction(method) and method not in _wrappers:
            setattr(cls, name, _wrapped(name, method))


def _wrapped(name: str, method: Any) -> Any:
    @functools.wraps(method)
    async def call(session: Any, /, *args: Any, **kwargs: Any) -> Any:
        bound = method.__get__(session)
        if isinstance(current.get(), Execution) and not predates_coverage():
            if isinstance(session, SessionABC) or id(session) in task_state().sessions:
                return await DurableSession(session).call_directly(name, bound, args, kwargs)
        return await bound(*args, **kwargs)

    _wrappers.add(call)
    return call

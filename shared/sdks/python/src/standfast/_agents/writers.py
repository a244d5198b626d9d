"""Notices other code that may have made a change while a tool's thread was running.

Frameworks run beside every such thread, so only the application's functions that assign count.
"""

from __future__ import annotations

import dis
import functools
import gc
import sys
import threading
import traceback
from collections.abc import Container, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextvars import Context
from types import CodeType, CoroutineType, FrameType, FunctionType, ModuleType
from typing import Any

from .._functions.approvals.bytecode import COLLECTING, TAKING
from .._worker.handoffs import Work, working
from .._worker.stacks import current_frames
from .closures import is_of_framework, module_level_values
from .objects import is_application

OBJECTS_MAX = 20_000
"""A function that refers to more objects is assumed to reach everything."""

_CHANGING_NAMES = COLLECTING | TAKING | {"setattr", "delattr"}
_ASSIGNMENTS = ("STORE_ATTR", "STORE_SUBSCR", "STORE_SLICE", "DELETE_ATTR", "DELETE_SUBSCR")
_POOLS = ("concurrent.futures.", "multiprocessing.", "anyio.")
#: Their objects lead to every task of the process.
_RUNTIME = ("standfast", "asyncio", "_asyncio", "_contextvars", "uvloop")
_THREAD_INTERNALS = vars(threading.Thread()).keys() - {"_target", "_args", "_kwargs"}

_local = threading.local()


class WriterProbe:
    """Notes whether this thread enters or resumes such a function."""

    def __init__(self) -> None:
        self._has_fired = self._is_unavailable = False
        #: The code that the application has passed to other threads meanwhile.
        self.started: list[Any] = []

    def start(self) -> None:
        self._is_unavailable = sys.getprofile() not in (None, _on_event)  # A profiler has the hook.
        if not self._is_unavailable:
            _probes().add(self)
            sys.setprofile(_on_event)

    def stop(self) -> None:
        self._has_fired, self._is_unavailable = self.take(), False
        _probes().discard(self)
        if not _probes() and sys.getprofile() is _on_event:
            sys.setprofile(None)

    @property
    def has_fired(self) -> bool:
        return self._has_fired or self._is_unavailable

    def take(self) -> bool:
        has_fired, self._has_fired = self._has_fired, False
        return has_fired or self._is_unavailable


def middleware_positions(task: str) -> set[tuple[FrameType, int]]:
    """Returns where such functions are in the threads of a task's graphs, outside their steps."""
    tops = current_frames()
    return {
        (frame, frame.f_lasti)
        for thread, handoff in working.copy().items()
        if thread in tops and getattr(owner := handoff.owner(), "is_function", False)
        if owner.claim["task"] == task
        for frame, _ in traceback.walk_stack(tops[thread])
        if _is_writer(frame)
    }


def raw_threads(task: str, step: Any) -> dict[threading.Thread, Any]:
    """Returns the code of the threads that a task has started itself, other than in `step`."""
    found, tops = {}, current_frames()
    for thread in threading.enumerate():
        handoff, top = working.get(thread.ident or 0), tops.get(thread.ident or 0)
        if not (handoff and top and handoff.name.startswith(f"{task}/")):
            continue
        entry = getattr(thread, "_target", None) or type(thread)
        is_own = handoff.is_step and handoff.owner() is step
        is_pooled = str(getattr(entry, "__module__", "")).startswith(_POOLS)
        if is_own or is_pooled or thread.name.startswith("standfast-"):
            continue
        frames = (frame for frame, _ in traceback.walk_stack(top))
        if isinstance(thread, threading.Timer) or any(map(_is_of_application, frames)):
            found[thread] = _code_of(thread)
    return found


def _code_of(thread: threading.Thread) -> list[Any]:
    fields = vars(thread).copy()
    return [type(thread).run, *(fields[name] for name in fields.keys() - _THREAD_INTERNALS)]


def may_reach(code: Any, ids: Container[int]) -> bool:
    """Whether references other than globals lead from `code` to one of these objects."""
    pending, seen = [code], set[int]()
    while pending:
        if id(value := pending.pop()) in ids or len(seen) > OBJECTS_MAX:
            return True
        if id(value) in seen or issubclass(type(value), (type, ModuleType, Context)):
            continue
        seen.add(id(value))
        if type(value) is FunctionType:
            pending += value.__closure__, value.__defaults__, value.__kwdefaults__
        else:
            pending += gc.get_referents(value)
    return False


def shared_beyond_task(task: Any, objects: dict[int, Any]) -> tuple[dict[str, Any], bool]:
    """Returns the objects that other tasks, the host's threads or a pool's jobs can reach.

    Such code can run at any moment without being noticed. The nearest objects are searched first.
    The second value is false if the search has reached its limit.
    """
    pending, seen = [*_held_by_other_threads(), task, *module_level_values()], set[int]()
    for value in pending:
        if len(seen) < OBJECTS_MAX and gc.is_tracked(value) and id(value) not in seen:
            seen.add(id(value))
            pending += _references(value)
    found = {str(it): objects[it] for it in objects.keys() & map(id, pending)}
    return found, len(seen) < OBJECTS_MAX


def _held_by_other_threads() -> Iterator[Any]:
    own = {it.ident for it in threading.enumerate() if it.name.startswith("standfast-")}
    for thread, top in current_frames().items():
        if thread in own or thread == threading.get_ident():
            continue
        for frame, _ in traceback.walk_stack(top):
            if _is_of_application(frame):
                yield from frame.f_locals.copy().values()
            elif "work_queue" in frame.f_code.co_varnames:  # A thread of an executor.
                yield frame.f_locals.get("work_queue")


def _references(value: Any) -> list[Any]:
    if (kind := type(value)) is FunctionType:
        return [value.__closure__, value.__defaults__, value.__kwdefaults__]
    if kind is Work:
        return [value.__wrapped__]
    is_library_class = issubclass(kind, type) and not is_application(str(value.__module__))
    is_runtime = str(kind.__module__).partition(".")[0] in _RUNTIME or is_of_framework(value)
    if is_library_class or is_runtime or issubclass(kind, (ModuleType, FrameType, CoroutineType)):
        return []
    return gc.get_referents(value)


def _probes() -> set[WriterProbe]:
    probes: set[WriterProbe] = vars(_local).setdefault("probes", set())
    return probes


def _on_event(frame: FrameType, event: str, _: Any) -> None:
    if event != "call":
        return
    if _is_writer(frame):
        for probe in _probes():
            probe._has_fired = True
    elif _starts_work(frame):
        given = (it for it in frame.f_locals.values() if not isinstance(it, ThreadPoolExecutor))
        code = [_code_of(it) if isinstance(it, threading.Thread) else it for it in given]
        for probe in _probes():
            probe.started.append(code)


def _starts_work(frame: FrameType) -> bool:
    methods = threading.Thread.start, ThreadPoolExecutor.submit
    is_handoff = any(frame.f_code is getattr(it, "__code__", None) for it in methods)
    return is_handoff and frame.f_back is not None and _is_of_application(frame.f_back)


def _is_of_application(frame: FrameType) -> bool:
    return is_application(frame.f_globals.get("__name__") or "builtins")


def _is_writer(frame: FrameType) -> bool:
    return _is_of_application(frame) and _assigns(frame.f_code)


@functools.lru_cache(4096)
def _assigns(code: CodeType) -> bool:
    return not _CHANGING_NAMES.isdisjoint(code.co_names) or any(
        it.opname in _ASSIGNMENTS or (it.opname == "STORE_DEREF" and it.argval in code.co_freevars)
        for it in dis.get_instructions(code)
    )

"""Connects the standard library's clocks to `task_clock`. Outside a function, nothing changes."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import importlib
import logging
import time
from collections.abc import Callable
from datetime import date, datetime, timedelta, timezone, tzinfo
from types import ModuleType
from typing import Any

from .._worker.state import current
from .clock import task_clock, unrecorded
from .redirects import Hook, redirect, redirect_class_methods, without_redirects

_EPOCH = datetime(1970, 1, 1, tzinfo=timezone.utc)

_FUNCTIONS = dict(vars(time))
"""Taken at import, because a test may have replaced some by the time that a task runs."""

_WAITING_MODULES = (
    "asyncio.base_events",
    "concurrent.futures._base",
    "multiprocessing.connection",
    "multiprocessing.queues",
    "queue",
    "subprocess",
    "threading",
)
"""Their timeouts block for real, so they would never expire by a function's clock."""


@functools.cache
def cover_time() -> None:
    _allow_time_machine()
    hooks: dict[str, Callable[[Hook], Hook]] = {"sleep": _sleep, "strftime": _strftime}
    # A monotonic clock counts from the Unix epoch too, because workers share no other.
    for name in ("time", "monotonic", "perf_counter"):
        hooks |= {name: _seconds, f"{name}_ns": _nanoseconds}
    hooks |= dict.fromkeys(("gmtime", "localtime", "ctime"), _defaulting_to_now)
    hooks["asctime"] = _asctime
    originals = {name: redirect(_FUNCTIONS[name], wrap) for name, wrap in hooks.items()}
    _keep_real_time(originals)
    redirect_class_methods(
        {(datetime, "now"): _now, (datetime, "utcnow"): _utcnow, (date, "today"): _today}
    )
    for name in ("makeRecord", "callHandlers"):
        setattr(logging.Logger, name, _outside_journal(getattr(logging.Logger, name)))


def _keep_real_time(originals: dict[str, Any]) -> None:
    real = ModuleType("time")
    vars(real).update(_FUNCTIONS | originals)
    twins = {id(time): real} | {id(_FUNCTIONS[name]): it for name, it in originals.items()}
    for module in map(importlib.import_module, _WAITING_MODULES):
        names = vars(module)
        names.update({name: twins[id(it)] for name, it in names.items() if id(it) in twins})


def _allow_time_machine() -> None:
    """That package writes to the memory of the built-in functions that it finds at its import."""
    with contextlib.suppress(ImportError):
        native = importlib.import_module("_time_machine")
        for name in vars(native).keys() & {"patch", "unpatch", "patch_if_needed"}:
            setattr(native, name, without_redirects()(getattr(native, name)))


def _outside_journal(method: Hook) -> Hook:
    """A log line has its real time, and its handlers must not use up the code's random numbers."""

    @functools.wraps(method)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        if not task_clock():
            return method(*args, **kwargs)
        with unrecorded():
            return method(*args, **kwargs)

    return wrapper


def _seconds(real: Hook) -> Hook:
    return lambda: clock.read() / 1e6 if (clock := task_clock()) else real()


def _nanoseconds(real: Hook) -> Hook:
    return lambda: clock.read() * 1000 if (clock := task_clock()) else real()


def _defaulting_to_now(real: Hook) -> Hook:
    def convert(seconds: float | None = None) -> Any:
        clock = task_clock() if seconds is None else None
        return real(clock.read() / 1e6 if clock else seconds)

    return convert


def _strftime(real: Hook) -> Hook:
    return lambda format, *at: real(format, *(at or _local_time()))


def _asctime(real: Hook) -> Hook:
    return lambda *at: real(*(at or _local_time()))


def _local_time() -> tuple[time.struct_time, ...]:
    return (time.localtime(),) if task_clock() else ()


def _sleep(real: Hook) -> Hook:
    def sleep(seconds: float) -> None:
        if not (clock := task_clock()) or not seconds > 0:
            real(seconds)
            return
        code: Any = current.get()
        if branch := code.is_scheduler and code.timer_branch():
            branch.wait(asyncio.sleep(seconds))
        else:
            end = clock.after(seconds)
            real(seconds)
            clock.advance(end)

    return sleep


def _now(real: Any, tz: tzinfo | None = None) -> Any:
    clock = task_clock()
    return real.__self__.fromtimestamp(clock.read() / 1e6, tz) if clock else real(tz)


def _utcnow(real: Any) -> Any:
    if not (clock := task_clock()):
        return real()
    now = _EPOCH + timedelta(microseconds=clock.read())
    return real.__self__.combine(now.date(), now.time())


def _today(real: Any) -> Any:
    clock = task_clock()
    return real.__self__.fromtimestamp(clock.read() / 1e6) if clock else real()

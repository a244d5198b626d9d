"""Checks what happens outside a task's context: direct calls of steps, tasks and the attempt."""

from __future__ import annotations

import contextlib
import logging
import sys
import threading
import traceback
from types import FrameType

from ._worker.handoffs import handoff
from ._worker.stacks import current_frames
from ._worker.state import Returned
from .errors import UsageError

_TEST_RUNNERS = ("unittest.case", "_pytest.runner")

log = logging.getLogger("standfast")

_warned: set[tuple[str, str, int]] = set()


def refuse_lost_call(name: str, *, is_guarded: bool) -> None:
    """Raises if a task or step makes this call through a thread or process.

    A step's result covers all of its work, so only guarded calls are refused on its behalf.
    """
    found = handoff()
    if found is None or (found.is_step and not is_guarded):
        return
    if found.is_step:
        raise UsageError(
            f"`{name}` was called from a thread or process of step {found.name}, which would skip "
            "its approval, effect tracking or limits; move the call to the task"
        )
    error = UsageError(
        f"`{name}` was called from a thread or process that task {found.name} uses, where it "
        "cannot be recorded; use `asyncio.gather` or `standfast.sync.parallel` instead"
    )
    # A thread's or callback's exception would otherwise only be printed.
    if execution := found.owner():
        with contextlib.suppress(RuntimeError):  # The worker has stopped.
            execution.loop.call_soon_threadsafe(execution.finish, Returned(error=error))
    raise error


def refuse_on_unknown_thread(name: str) -> None:
    """Raises for a guarded call on any other thread, which a task may be feeding from a queue."""
    if threading.current_thread() is not threading.main_thread():
        raise UsageError(
            f"`{name}` was called on a thread that belongs to no task, which would skip its "
            "approval and effect tracking; in a task, use `asyncio.gather` or "
            f"`standfast.sync.parallel`, and elsewhere call `{name}.function(…)`"
        )


def is_under_test() -> bool:
    """Whether unittest or pytest is running a test in this process."""
    if "unittest.case" not in sys.modules and "_pytest.runner" not in sys.modules:
        return False
    main = current_frames().get(threading.main_thread().ident or 0)
    frames = (frame for top in (sys._getframe(), main) for frame, _ in traceback.walk_stack(top))
    return any(frame.f_globals.get("__name__") in _TEST_RUNNERS for frame in frames)


def warn_once(message: str) -> None:
    """Logs a warning for each place in the application that causes it, except in tests."""
    frame = _caller()
    key = message, frame.f_code.co_filename, frame.f_lineno
    if key not in _warned and not is_under_test():
        _warned.add(key)
        log.warning("%s (%s:%d)", *key)


def _caller() -> FrameType:
    frame = sys._getframe()
    while frame.f_back and str(frame.f_globals.get("__name__")).startswith("standfast."):
        frame = frame.f_back
    return frame

"""Reads the stacks of other threads without risking a deadlock."""

from __future__ import annotations

import gc
import os
import sys
import threading
from types import FrameType

_lock = threading.RLock()

if hasattr(os, "register_at_fork"):
    os.register_at_fork(
        before=_lock.acquire, after_in_parent=_lock.release, after_in_child=_lock.release
    )


def current_frames() -> dict[int, FrameType]:
    """Returns the innermost frame of each thread.

    Python 3.11 can collect garbage while `sys._current_frames` locks the list of threads. If a
    finalizer then yields the GIL to a thread that starts or ends, the whole process freezes.
    """
    with _lock:
        was_enabled = gc.isenabled()
        try:
            gc.disable()
            return sys._current_frames() | {threading.get_ident(): sys._getframe(1)}
        finally:
            if was_enabled:
                gc.enable()

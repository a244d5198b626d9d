"""Keeps the worker process alive through signals, forks and exits in handlers."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import signal
import threading
import traceback
from collections.abc import Callable, Iterator, Sequence
from typing import Any

SIGNALS = (signal.SIGTERM, signal.SIGINT)

SIGNAL_POLL_SECONDS = 0.5
"""A signal that the system delivers to another thread is handled when the main thread wakes."""

CLEANUP_SECONDS = 1.0
"""How long leftover tasks may take to react to their cancellation."""

log = logging.getLogger("standfast")

_stops: list[Callable[[], None]] = []
_previous: dict[signal.Signals, Any] = {}
_forking = threading.local()


def signals_without_host() -> list[signal.Signals]:
    """Returns the signals to handle in a program like `asyncio.run(app.serve())`, and none else.

    There, nothing would cancel the worker, and SIGTERM would kill its running steps.
    """
    callbacks = getattr(asyncio.current_task(), "_callbacks", None) or ()
    is_main = len(asyncio.all_tasks()) == 1 or any(
        getattr(callback, "__name__", "") == "_run_until_complete_cb" for callback, _ in callbacks
    )
    if not is_main or signal.getsignal(signal.SIGTERM) is not signal.SIG_DFL:
        return []
    on_interrupt: Any = signal.getsignal(signal.SIGINT)
    is_default = on_interrupt is signal.default_int_handler
    module = getattr(getattr(on_interrupt, "func", None), "__module__", None)
    return list(SIGNALS) if is_default or module == "asyncio.runners" else [signal.SIGTERM]


@contextlib.contextmanager
def stop_on_signals(
    loop: asyncio.AbstractEventLoop, stop: Callable[[], None], signals: Sequence[signal.Signals]
) -> Iterator[None]:
    """Calls `stop` on these signals, even while a handler blocks the loop."""
    if not signals or threading.current_thread() is not threading.main_thread():
        yield
        return

    def wake() -> None:
        if stop in _stops:
            loop.call_later(SIGNAL_POLL_SECONDS, wake)

    _stops.append(stop)
    if not _previous:
        _previous.update({number: signal.signal(number, _on_signal) for number in signals})
    wake()
    try:
        yield
    finally:
        _stops.remove(stop)
        if not _stops:
            _restore_signals()


def _on_signal(*_: object) -> None:
    for stop in _stops:
        stop()


def _restore_signals() -> None:
    while _previous:
        number, handler = _previous.popitem()
        if signal.getsignal(number) is _on_signal:
            signal.signal(number, handler or signal.SIG_DFL)


def _before_fork() -> None:
    # Holds back a signal that reaches the child before it has reset its handlers.
    _forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS) if _stops else None


def _after_fork() -> None:
    if getattr(_forking, "mask", None) is not None:
        signal.pthread_sigmask(signal.SIG_SETMASK, _forking.mask)


def _after_fork_in_child() -> None:
    """Lets `terminate()` end the child, without the signal reaching the parent's event loop."""
    if _stops:
        _stops.clear()
        _previous.clear()
        signal.set_wakeup_fd(-1)
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        signal.signal(signal.SIGINT, signal.default_int_handler)
    _after_fork()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(
        before=_before_fork, after_in_parent=_after_fork, after_in_child=_after_fork_in_child
    )


def run_until(finished: asyncio.Future[None]) -> None:
    """Runs a loop until a future is done, even if a handler's subtask calls `sys.exit`."""
    loop, pid = finished.get_loop(), os.getpid()
    stopped = False

    def stop(_: object) -> None:
        nonlocal stopped
        stopped = True
        loop.stop()

    finished.add_done_callback(stop)
    while not stopped:
        try:
            loop.run_forever()
        except (SystemExit, KeyboardInterrupt) as error:
            # asyncio also stores the exception in its task, so the handler still receives it.
            # One from outside any callback comes from the application's own signal handler.
            frames = traceback.walk_tb(error.__traceback__)
            in_callback = any(f.f_globals.get("__name__") == "asyncio.events" for f, _ in frames)
            if os.getpid() != pid or (isinstance(loop, asyncio.BaseEventLoop) and not in_callback):
                raise
            log.warning("a task raised %s; the worker continues", type(error).__name__)
    finished.result()


def close_loop(loop: asyncio.AbstractEventLoop) -> None:
    """Cleans up like `asyncio.run`, but does not wait for tasks that ignore cancellation."""
    try:
        if tasks := asyncio.all_tasks(loop):
            for task in tasks:
                task.cancel()
            loop.run_until_complete(asyncio.wait(tasks, timeout=CLEANUP_SECONDS))
        loop.run_until_complete(loop.shutdown_asyncgens())
    finally:
        loop.close()

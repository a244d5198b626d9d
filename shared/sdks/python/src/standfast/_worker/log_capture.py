"""Connects the `logging` output of tasks and steps to their attempts.

A handler on the root logger would disable `basicConfig`, miss loggers that do not propagate, and
be unable to keep a replay's records from other handlers. So three methods of `logging` are wrapped
instead. Outside a task or step, they behave as before.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import logging
import sys
import sysconfig
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any

from .handoffs import owner
from .state import AttemptState, current

_LIBRARY_FOLDERS = ("site-packages", "dist-packages", sysconfig.get_path("stdlib"))

_formatter = logging.Formatter("%(levelname)s %(name)s: %(message)s")

_is_repeating = ContextVar[Callable[[], bool]]("standfast.is_repeating", default=bool)


def mute_while(is_repeating: Callable[[], bool]) -> None:
    """Drops this context's records and standard output while it repeats an earlier attempt."""
    _is_repeating.set(is_repeating)
    _wrap_output(sys.__stdout__)  # The code may read back the output that it has redirected.


def _is_muted() -> bool:
    """A step that the code has started inherits its context, but is not a repetition."""
    return getattr(current.get(), "is_function", False) and _is_repeating.get()()


@functools.cache
def _wrap_output(stream: Any) -> None:
    with contextlib.suppress(AttributeError):  # The process has no standard output.
        write = stream.write
        stream.write = lambda text: len(text) if _is_muted() else write(text)


@functools.cache
def wrap_logging() -> None:
    is_enabled_for = logging.Logger.isEnabledFor
    call_handlers = logging.Logger.callHandlers
    format_message = logging.Formatter.formatMessage

    def is_only_for_attempt(logger: logging.Logger, level: int) -> bool:
        """Whether only the root logger's default level rejects an `info` call."""
        if level < logging.INFO or logger.disabled or logger.manager.disable >= level:
            return False
        while logger.parent and not logger.level:
            logger = logger.parent
        return logger is logging.root and level < logger.level == logging.WARNING

    def captured_is_enabled_for(self: logging.Logger, level: int) -> bool:
        if is_enabled_for(self, level):
            return True
        attempt = _attempt(self) if is_only_for_attempt(self, level) else None
        return attempt is not None and attempt.captures_logs

    def captured_call_handlers(self: logging.Logger, record: logging.LogRecord) -> None:
        attempt = _attempt(self)
        if attempt is None:
            return call_handlers(self, record)
        if getattr(owner(), "is_replaying", False) or _is_muted():
            return
        record.standfast_task, record.standfast_step = attempt.claim["task"], attempt.claim["step"]
        is_for_host = not is_only_for_attempt(self, record.levelno)
        if attempt.captures_logs and (is_for_host or not _is_from_library(record, attempt)):
            _send(record, attempt)
        if is_for_host:
            call_handlers(self, _masked(record) if attempt.is_sensitive else record)

    def captured_format_message(self: logging.Formatter, record: Any) -> str:
        task = record.__dict__.get("standfast_task")
        if task is None or self is _formatter or "standfast_" in (self._fmt or ""):
            return format_message(self, record)
        message, prefix = record.message, f"[{task}/{record.standfast_step}] "
        # A `QueueHandler` has already formatted the record once.
        record.message = message if prefix in message else prefix + message
        try:
            return format_message(self, record)
        finally:
            record.message = message

    logging.Logger.isEnabledFor = captured_is_enabled_for  # type: ignore[method-assign]
    logging.Logger.callHandlers = captured_call_handlers  # type: ignore[method-assign]
    logging.Formatter.formatMessage = captured_format_message  # type: ignore[method-assign]


def _attempt(logger: logging.Logger) -> AttemptState | None:
    """Returns the attempt that a record of this logger belongs to."""
    running = owner()
    if running is None or logger.name.partition(".")[0] == "standfast":
        return None
    # A thread that outlives the task's code, such as a client's, now works for the application.
    if current.get() is None and getattr(running, "is_frozen", False):
        return None
    attempt: AttemptState = getattr(running, "attempt", running)
    # Callbacks that upload the log inherit the context of the code that wrote to it.
    is_upload = asyncio._get_running_loop() is attempt.mailbox.loop
    return attempt if attempt.log_package is not None and not is_upload else None


def _masked(record: logging.LogRecord) -> logging.LogRecord:
    """Keeps only where a record comes from. Its arguments, exception and extras may hold values."""
    place = record.name, record.levelno, record.pathname, record.lineno
    masked = logging.LogRecord(*place, "[masked]", (), None, record.funcName)
    for name in vars(record).keys() - vars(masked).keys():  # A formatter may require them.
        vars(masked)[name] = vars(record)[name] if name.startswith("standfast_") else "[masked]"
    return masked


def _is_from_library(record: logging.LogRecord, attempt: AttemptState) -> bool:
    """Libraries log URLs and the like at this level, which nobody has asked to store."""
    is_installed = any(folder in record.pathname for folder in _LIBRARY_FOLDERS)
    return is_installed and record.name.partition(".")[0] not in ("root", attempt.log_package)


def _send(record: logging.LogRecord, attempt: AttemptState) -> None:
    with contextlib.suppress(Exception):  # The host's handlers report a malformed record.
        line = f"{_formatter.format(record)}\n".encode(errors="replace")
        attempt.mailbox.post(attempt.log, line)

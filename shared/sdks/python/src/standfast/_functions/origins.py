"""Names the branches of a function, so that a replay recognizes them whatever their timing."""

from __future__ import annotations

import itertools
import sys
from collections import defaultdict
from contextvars import ContextVar
from typing import Any

from .captures import arguments_token
from .identity import token

origin: ContextVar[Origin | None] = ContextVar("standfast.origin", default=None)


class Origin:
    """A task or thread. Only it advances its counters, so other branches cannot disturb them."""

    def __init__(self, path: str, label: str) -> None:
        #: Derived from the order in which it and its ancestors were started.
        self.path = path
        #: Derived from their arguments. It tells branches apart that are started in a set's order.
        self.label = label
        self._counters: defaultdict[str, itertools.count[int]] = defaultdict(itertools.count)

    @staticmethod
    def of(parent: Origin | None, coroutine: Any) -> Origin:
        if parent is None:
            return Origin("", "")
        arguments = arguments_token(coroutine)
        label = token(parent.label, arguments) if arguments else parent.label
        return Origin(parent.position(f"{calling_library()} {type(coroutine).__name__}"), label)

    def position(self, kind: str) -> str:
        """Names the next call, timer or task of a kind that this branch creates."""
        return token(self.path, kind, str(next(self._counters[kind])))


def current_origin() -> Origin:
    return origin.get() or Origin("", "")


def calling_library() -> str:
    """Returns the installed package that is calling asyncio, if it is one.

    A library's tasks and timers come and go with its connections, so they are counted separately.
    """
    frame = sys._getframe(1)
    while frame.f_globals.get("__name__", "").startswith(("asyncio.", "standfast.")):
        if frame.f_code.co_name == "_run" or not frame.f_back:  # The callback began here.
            return ""
        frame = frame.f_back
    is_installed = "-packages" in frame.f_code.co_filename
    return str(frame.f_globals.get("__package__")).partition(".")[0] if is_installed else ""

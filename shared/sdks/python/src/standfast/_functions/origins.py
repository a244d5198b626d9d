"""Names the branches of a function, so that a replay recognizes them whatever their timing."""

from __future__ import annotations

import itertools
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextvars import ContextVar

from .identity import token

origin: ContextVar[Origin | None] = ContextVar("standfast.origin", default=None)


class Origin:
    """A task or thread. Only it advances its counters, so other branches cannot disturb them."""

    def __init__(self, path: str, parent: Origin | None = None) -> None:
        #: Derived from the kinds of it and its ancestors, and the order in which they were started.
        self.path, self.parent = path, parent
        #: Whether the code has cancelled it, or has left it behind in a race.
        self.is_withdrawn: Callable[[], bool] = bool
        self._counters: defaultdict[str, itertools.count[int]] = defaultdict(itertools.count)

    def branch(self, kind: str) -> Origin:
        return Origin(self.position(kind), self)

    def position(self, kind: str) -> str:
        """Names the next call, timer or task of a kind that this branch creates."""
        return token(self.path, kind, str(next(self._counters[kind])))

    def lineage(self) -> Iterator[Origin]:
        own: Origin | None = self
        while own:
            yield own
            own = own.parent


def current_origin() -> Origin:
    return origin.get() or Origin("")

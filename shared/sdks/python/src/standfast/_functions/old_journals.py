"""Replays the clock readings and random numbers of journals from before version 5.

Those releases chose by the calling frame which of them to repeat, so this module has to do the
same. It is the only one that reads frames, and it does so only for such a journal.
"""

from __future__ import annotations

import bisect
import hashlib
import secrets
import sys
from collections.abc import Iterable
from types import FrameType
from typing import Any

from .._own_data.objects import is_application, note_task_package
from .._worker.state import current
from ..types import Json
from .calls import Hint
from .clock import Clock, unrecorded
from .events import own_kind
from .origins import origin

_OF_AGENT, _OF_OTHER = "~", "="
"""Precede the seed in the label of a call."""

_HOOKS = {f"{__package__}.{name}" for name in ("old_journals", "random_hooks", "redirects")}
_INTERMEDIARIES = {*_HOOKS, "random", "uuid", "pydantic.main", "pydantic._internal._dataclasses"}

_CALL_AT = (f"{__package__}.interception", "call_at")
_DEADLINE_CHECKS = {
    ("asyncio.timeouts", "reschedule"),
    ("anyio._backends._asyncio", "_timeout"),
    ("async_timeout", "_reschedule"),
}
"""These expire a timeout without a timer if its deadline has passed."""

_ANYIO_READERS = {"current_time", "sleep_until"}
"""These read the clock for their caller."""


class OldClock(Clock):
    """Serves what the journal has. Any other value follows the present rules, with a new seed."""

    def __init__(self, now_ms: int, seed: str, entries: Iterable[Json], open: Json) -> None:
        records = {**{entry["step"]: entry for entry in entries}, **open}
        first: Json = next(iter(records.values()), {})
        super().__init__(first.get("at_ms", now_ms), seed)
        #: By the entries seen, latest first: a time, and a count of readings 1 µs apart.
        self._runs: dict[int, list[list[int]]] = {}
        #: With the entries seen. A seed serves the draws up to its call, and the last one the rest.
        with unrecorded():
            self._seeds = [(sys.maxsize, secrets.token_urlsafe(16))]
        for id, fields in records.items():
            if own_kind(id):
                for run in (output := fields.get("output") or {}).get("clock", ()):
                    self._runs.setdefault(output["seen"], []).append(list(run))
            elif (hint := Hint.parse(fields.get("hint"))) and hint.label[1:]:
                if hint.label.startswith((_OF_AGENT, _OF_OTHER)):
                    self._seeds.append((hint.seen, hint.label[1:]))
        self._seeds.sort()
        for runs in self._runs.values():
            runs.sort(reverse=True)
        #: The running callback, whether a library has read the clock in it to compute a deadline,
        #: and whether that deadline has yet to be checked.
        self._callback: object = None
        self._is_relative = self._is_unchecked = False

    def read_for_loop(self) -> int:
        code: Any = current.get()
        if not (self._is_recorded(code, sys._getframe(1)) and (runs := self._runs.get(code.seen))):
            return self.read()
        micros, count = runs.pop()
        if count > 1:
            runs.append([micros + 1, count - 1])
        self.advance(micros)
        return micros

    def _is_recorded(self, code: Any, frame: FrameType) -> bool:
        """The readings of the task's own code were, and the checks of its absolute deadlines."""
        if code.callback is not self._callback:
            self._callback, self._is_relative, self._is_unchecked = code.callback, False, False
        if _name(frame) == _CALL_AT or not (caller := frame.f_back):
            return not self._is_relative
        if _name(caller) not in _DEADLINE_CHECKS:
            self._is_relative = self._is_unchecked = _is_library(caller, code.definition.function)
        elif self._is_unchecked:
            self._is_unchecked = False
        else:  # anyio checks again when its timer fires.
            self._is_relative = bool(caller.f_back and caller.f_back.f_code.co_name == "_run")
        return not self._is_relative

    def draw(self, kind: str, size: int) -> bytes:
        """The application's own calls of `random` and `uuid4` were seeded."""
        frame, modules = sys._getframe(1), set()
        while (module := _name(frame)[0]) in _INTERMEDIARIES and frame.f_back:
            modules.add(module)
            frame = frame.f_back
        code: Any = current.get()
        note_task_package(code.definition.function)
        is_seedable = kind == "random" or kind.removesuffix(" bits").isdigit()
        is_uuid = kind.endswith(" bytes") and "uuid" in modules
        if not ((is_seedable or is_uuid) and is_application(module) and (branch := origin.get())):
            return super().draw(kind, size)
        position = branch.position(f"random {is_seedable} {frame.f_code.co_name}")
        key = _OF_AGENT + self._seed_at(code.seen) + position
        return hashlib.shake_128(key.encode()).digest(size)

    def label(self, own: str, seen: int) -> str:
        """Adds the seed to a call's label, because the server stores none for such a journal."""
        return (own or _OF_OTHER) + self._seed_at(seen) if own in ("", _OF_AGENT) else own

    def _seed_at(self, seen: int) -> str:
        return self._seeds[bisect.bisect_left(self._seeds, (seen, ""))][1]

    def library(self) -> str:
        """Returns the installed package that is calling asyncio. It had counters of its own."""
        frame = sys._getframe(1)
        while _name(frame)[0].startswith(("asyncio.", "standfast.")):
            if frame.f_code.co_name == "_run" or not frame.f_back:  # The callback began here.
                return ""
            frame = frame.f_back
        is_installed = "-packages" in frame.f_code.co_filename
        return str(frame.f_globals.get("__package__")).partition(".")[0] if is_installed else ""


def _name(frame: FrameType) -> tuple[str, str]:
    return str(frame.f_globals.get("__name__")), frame.f_code.co_name


def _package(frame: FrameType) -> str:
    return _name(frame)[0].partition(".")[0]


def _is_library(frame: FrameType, function: object) -> bool:
    """Whether a frame belongs to asyncio, the SDK, or an installed package that is not the app."""
    while frame.f_code.co_name in _ANYIO_READERS and _package(frame) == "anyio" and frame.f_back:
        frame = frame.f_back
    package = _package(frame)
    if package == str(getattr(function, "__module__", "")).partition(".")[0]:
        return False
    return package in ("asyncio", "anyio", "standfast") or "-packages" in frame.f_code.co_filename

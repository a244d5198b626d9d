"""Describes what a call will run with besides its arguments, so that an approval covers it.

A description must change whenever the call would do something else, and must otherwise be the same
in every process and attempt. A value for which that is impossible is shown as `NOT_COVERED`.
"""

from __future__ import annotations

import inspect
import json
import logging
from collections.abc import Collection, Iterable
from typing import Any

from ...middleware import INJECTED
from ...types import Json
from ..identity import digest
from .reach import Reach, Read
from .redaction import NOT_COVERED
from .values import Entry, Renderer

VALUE_CHARS_MAX = 1000
SHOWN_CHARS_MAX = 12_000
"""Of one value and of all, as JSON. A digest covers the rest. The server accepts 16 KiB."""

HIDDEN = "(covered, but not shown)"

log = logging.getLogger("standfast")


class Binding:
    """The `binds` of an inline call.

    `supplied` names the arguments that it is given, and `task` is the calling function. Without
    `with_code`, only the objects that are passed to `function` count.
    """

    def __init__(
        self, function: Any, supplied: Collection[str] = (), *, with_code: bool, task: Any = None
    ) -> None:
        self._function, self._supplied = function, supplied
        self._with_code, self._task = with_code, task
        self._sent: dict[str, Entry] = {}
        #: The values that the last attempt has left in the variables which the code changes.
        self._left: dict[str, Entry] = {}

    def current(self) -> Json:
        entries, code = self._read()
        for name, entry in entries.items():
            if entry == self._left.get(name):
                entries[name] = self._sent.get(name, entry)
        self._sent = entries
        hidden = {name: it.hidden for name, it in entries.items() if it.hidden}
        hidden |= {f"{name} =": [it.data] for name, it in entries.items() if it.is_private}
        binds = {"code": digest(json.dumps([code, hidden], sort_keys=True).encode())}
        shown = {name: _shown(entry) for name, entry in entries.items()}
        return {"captured": _shortened(shown), **binds} if shown else binds

    def attempt_ended(self) -> None:
        """What an attempt has changed itself, such as a counter, needs no new approval."""
        if any(entry.is_changed_by_code for entry in self._sent.values()):
            self._left = {name: it for name, it in self._read()[0].items() if it.is_changed_by_code}

    def _read(self) -> tuple[dict[str, Entry], list[str]]:
        try:
            return self._describe()
        except Exception:  # The application's objects can behave in any way.
            log.warning("could not read the values that a step captures", exc_info=True)
            return {"all values": Entry()}, []

    def _reach(self) -> Reach:
        return Reach(self._function, self._supplied, self._task, with_code=self._with_code)

    def _covers(self, read: Read) -> bool:
        return True

    def _describe(self) -> tuple[dict[str, Entry], list[str]]:
        reach = self._reach()
        while True:
            renderer, entries, count = Renderer(reach), dict[str, Entry](), len(reach.reads)
            for read in list(filter(self._covers, reach.reads.values())):
                entry, name = renderer.entry(read), read.name
                while entries.setdefault(name, entry) != entry:  # Another function has this name.
                    name = f"{name}'" if " in " in name else f"{name} in {read.function}"
            # The values may hold further functions.
            if not reach.explore() and len(reach.reads) == count:
                return entries, list(dict.fromkeys(reach.code))


def may_need_approval(step: Json) -> bool:
    """A lease, which workers cannot see, can require an approval for any effect."""
    has_effect = step.get("effect", {}).get("class", "none") != "none"
    return has_effect or step.get("approval", False) is not False


def default_arguments(
    function: Any, signature: inspect.Signature, fields: Iterable[tuple[str, Any]] = ()
) -> Json:
    """Returns the defaults that a call which omits them runs with, and those of some fields."""
    parameters = [p for p in signature.parameters.values() if p.default is not INJECTED]
    given = [*((p.name, p.default) for p in parameters if p.default is not p.empty), *fields]
    if not given:
        return {}
    renderer = Renderer(Reach(None, (), function, with_code=False))
    return _shortened({name: renderer.default(name, value) for name, value in given})


def _shown(entry: Entry) -> Any:
    if not entry.is_private:
        return entry.data
    return HIDDEN + _caveat(json.dumps(entry.data))


def _caveat(omitted: str) -> str:
    return f", in part {NOT_COVERED}" if NOT_COVERED in omitted else ""


def _shortened(values: Json) -> Json:
    """Shows the first values, which are the closure's own, if there is no room for all."""
    shown: Json = {}
    room, names = SHOWN_CHARS_MAX, list(values)
    for index, name in enumerate(names):
        value, text = values[name], json.dumps(values[name], sort_keys=True)
        if len(text) > VALUE_CHARS_MAX:
            value = f"{text[: VALUE_CHARS_MAX // 2]}… ({digest(text.encode())}){_caveat(text)}"
        if (room := room - len(json.dumps({name: value}))) < 0:
            rest = json.dumps({it: values[it] for it in names[index:]}, sort_keys=True)
            summary = f"{len(names) - index} more ({digest(rest.encode())}){_caveat(rest)}"
            return shown | {"…": summary}
        shown[name] = value
    return shown

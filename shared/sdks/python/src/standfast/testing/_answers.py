"""Hands out the items of a test's script, and reports those that were misspelled or unused."""

from __future__ import annotations

import re
import warnings
from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Any

from .._durations import parse_duration
from .._handlers import Handler
from ..types import Duration, Json
from ._script import EXPIRE, After, Modify, Reject, Script, TaskStuck, UnusedScript
from ._values import Fake


class Answers:
    def __init__(self, script: Script) -> None:
        #: The IDs and names of the steps and tasks that were called.
        self.called: set[str] = set()
        #: The steps that have asked for an approval, with their tasks.
        self.asked: set[tuple[str, str]] = set()
        #: Describes the unused items that are not in a table.
        self.missed: list[str] = []
        self._unasked: set[str] = set()
        self._tables: dict[str, Json] = {
            "fakes": _by_name(script.get("fakes", {})),
            "approvals": _by_name(script.get("approvals", {})),
            "signals": dict(script.get("signals", {})),
            "inputs": {"input": script.get("inputs", [])},
            "callbacks": {"callback": script.get("callbacks", [])},
        }
        self._used: Counter[tuple[str, str]] = Counter()
        self.faked = list(map(str, self._tables["fakes"]))
        for key in self._tables["approvals"]:
            _check_approvals(key, self._unused("approvals", key))

    def peek(self, table: str, key: str) -> Any:
        """Returns the next item, or `EXPIRE` if there is none."""
        items, index = self._tables[table].get(key, []), self._used[table, key]
        if not isinstance(items, (list, tuple)):
            return items
        return items[index] if index < len(items) else EXPIRE

    def take(self, table: str, *keys: str) -> Any:
        key = next((key for key in keys if key in self._tables[table]), "")
        item = self.peek(table, key)
        self._used[table, key] += 1
        return item

    def is_used_up(self, table: str, key: str) -> bool:
        return not self._unused(table, key)

    def fake(self, id: str, name: str, real: Handler | None) -> tuple[Handler | None, int]:
        """Returns the replacement for one attempt of a call, if any, and the time that it takes."""
        if not self._tables["fakes"].keys() & {id, name}:
            return None, 0
        if (fake := undelayed(item := self.take("fakes", id, name))) is EXPIRE:
            raise TaskStuck(f"`fakes` has no result left for call {id}")
        return Fake(fake, name, real), delay_ms(item)

    def ran(self, task: str, step: str, name: str) -> None:
        self.called |= {step, name}
        if (task, step) not in self.asked:
            self._unasked |= {step, name}

    def check_names(self, defined: Iterable[str]) -> None:
        """Rejects misspelled keys. A closure's name is not known until it is called."""
        known = self.called.union(defined)
        for table in ("fakes", "approvals"):
            for key in self._tables[table]:
                if not known & {key, re.sub(r"-\d+$", "", str(key))}:
                    raise ValueError(
                        f"`{table}` has {key!r}, but no step with that name was defined or called"
                    )

    def check_unused(self) -> None:
        """Only warns if the outcome is right regardless, because tests often share a script."""
        unused = list(self.missed)
        ids = (key for key in self.faked if re.search(r"-\d+$", key) and key not in self.called)
        unused += [f"the fake of call {id}" for id in ids]
        for table in ("approvals", "signals", "inputs", "callbacks"):
            for key in self._tables[table]:
                items = [it for it in self._unused(table, key) if it is not EXPIRE]
                unused += [f"{items!r:.200} for {key!r} in `{table}`"] if items else []
        for key in self._unasked & self._tables["approvals"].keys():
            decisions = [undelayed(it) for it in self._unused("approvals", key)]
            if not self._used["approvals", key] and decisions and decisions[0] is not True:
                raise AssertionError(
                    f"`approvals` has a decision against {key!r}, but it ran without asking; "
                    "set `approval=True` on it, or `approve` in the task's lease"
                )
        if unused:
            warnings.warn(f"the task never used {', '.join(unused)}", UnusedScript, stacklevel=2)

    def _unused(self, table: str, key: str) -> list[Any]:
        items = self._tables[table].get(key, [])
        listed = list(items) if isinstance(items, (list, tuple)) else [items]
        return listed[self._used[table, key] :]


def undelayed(item: Any) -> Any:
    return item.value if isinstance(item, After) else item


def delay_ms(item: Any) -> int:
    return to_ms(item.delay) if isinstance(item, After) else 0


def to_ms(duration: Duration) -> int:
    return max(round(parse_duration(duration).total_seconds() * 1000), 0)


def _by_name(table: Mapping[Any, Any]) -> Json:
    return {getattr(key, "name", key): value for key, value in table.items()}


def _check_approvals(key: str, answers: list[Any]) -> None:
    for answer in map(undelayed, answers):
        if answer is not EXPIRE and not isinstance(answer, (bool, Reject, Modify)):
            raise TypeError(
                f"`approvals` has {answer!r} for {key!r}; expected True, False, "
                'Reject("note"), Modify({"name": value}) or EXPIRE, or a list of them'
            )

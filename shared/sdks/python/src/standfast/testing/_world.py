"""The scripted environment that a task and its child tasks share in one test run."""

from __future__ import annotations

import asyncio
import functools
import random
import re
import uuid
import warnings
from collections import Counter, defaultdict, deque
from collections.abc import Mapping
from datetime import datetime, timedelta, timezone
from typing import TYPE_CHECKING, Any

from .._durations import parse_duration
from .._handlers import Handler
from .._worker.invocation import Executor
from ..types import Json
from ._clock import Clock
from ._flow import Flow
from ._handlers import scripted_delegation
from ._script import EXPIRE, After, Modify, Reject, Script, TaskRun, TaskStuck, UnusedScript
from ._turns import ScriptedTurn
from ._values import Fake, external

if TYPE_CHECKING:
    from ._simulation import Simulation
    from ._steps import Step

START = datetime(2030, 1, 1, tzinfo=timezone.utc)
"""A fixed default, so that runs are repeatable."""


class World:
    def __init__(self, handlers: Mapping[str, Handler], script: Script, crash_at: int) -> None:
        self.handlers, self.run = handlers, TaskRun()
        self.delegation = scripted_delegation(script)
        self.start = script.get("now", START).astimezone(timezone.utc)
        self.clock = Clock(self.start)
        #: How far the default start is from the time at which a test computes a task's options.
        self.offset = self.start - script.get("now", datetime.now()).astimezone(timezone.utc)
        self.executor = Executor(asyncio.get_running_loop())
        self.flow = Flow(self.clock)
        #: The tasks that have not ended.
        self.tasks: list[Simulation] = []
        #: Describes each boundary that the run has passed.
        self.boundaries: list[str] = []
        #: The IDs and names of the steps and tasks that were called.
        self.called: set[str] = set()
        #: Those of them that needed no approval.
        self.unasked: set[str] = set()
        #: Describes the cancellation if it had no effect.
        self.missed: list[str] = []
        self.turn: ScriptedTurn | None = None
        self._crash_at = crash_at
        self._tables: dict[str, Json] = {
            "fakes": _by_name(script.get("fakes", {})),
            "approvals": _by_name(script.get("approvals", {})),
            "signals": dict(script.get("signals", {})),
            "inputs": {"input": script.get("inputs", [])},
            "callbacks": {"callback": script.get("callbacks", [])},
        }
        self._used: Counter[tuple[str, str]] = Counter()
        self._random = random.Random(0)
        self._waits: defaultdict[str, deque[Step]] = defaultdict(deque)
        #: The journal entries of the signals that earlier generations did not receive.
        self._carried: defaultdict[str, deque[Json]] = defaultdict(deque)
        for key in self._tables["approvals"]:
            _check_approvals(key, self._unused("approvals", key))
        for name in self._tables["signals"]:
            for signal in self._unused("signals", name):
                if isinstance(signal, After):
                    deliver = functools.partial(self._deliver, name)
                    self.clock.after(parse_duration(signal.delay), deliver)

    def crashes(self, boundary: str) -> bool:
        """Passes a boundary, and returns whether the function crashes there."""
        self.boundaries.append(boundary)
        return len(self.boundaries) == self._crash_at

    def check_names(self) -> None:
        """Rejects misspelled keys. A closure's name is not known until it is called."""
        known = self.called | self.handlers.keys()
        for table in ("fakes", "approvals"):
            for key in self._tables[table]:
                if not known & {key, re.sub(r"-\d+$", "", str(key))}:
                    raise ValueError(
                        f"`{table}` has {key!r}, but no step with that name was defined or called"
                    )

    def check_unused(self) -> None:
        """Only warns if the outcome is right regardless, because tests often share a script."""
        unused = self.missed + [f"a signal {name!r}" for name, it in self._carried.items() if it]
        if self.turn and self.turn.waiting:
            unused.append(f"{[it.value for it in self.turn.waiting]!r:.200} in `messages`")
        for table in ("approvals", "signals", "inputs", "callbacks"):
            for key in self._tables[table]:
                items = [it for it in self._unused(table, key) if it is not EXPIRE]
                unused += [f"{items!r:.200} for {key!r} in `{table}`"] if items else []
        for key in self.unasked & self._tables["approvals"].keys():
            decisions = [undelayed(it) for it in self._unused("approvals", key)]
            if not self._used["approvals", key] and decisions and decisions[0] is not True:
                raise AssertionError(
                    f"`approvals` has a decision against {key!r}, but it ran without asking; "
                    "set `approval=True` on it, or `approve` in the task's lease"
                )
        if unused:
            warnings.warn(f"the task never used {', '.join(unused)}", UnusedScript, stacklevel=2)

    def answer(self, table: str, *keys: str) -> Any:
        """Takes the next scripted item, or returns `EXPIRE` if there is none."""
        key = next((key for key in keys if key in self._tables[table]), "")
        item = self._next(table, key)
        self._used[table, key] += 1
        return item

    def await_signal(self, name: str, wait: Step) -> None:
        self._waits[name].append(wait)
        self._deliver(name)

    def carry_signals(self, unread: list[tuple[str, Json]]) -> None:
        """Puts signals, given by name and entry and oldest first, ahead of all others."""
        for name, entry in reversed(unread):
            fields: Json = {k: entry[k] for k in ("output", "signal_at_ms") if k in entry}
            self._carried[name].appendleft(fields)

    def value(self, step: Json) -> Any:
        """Replaces the time and random values with repeatable ones."""
        if "checkpoint" in step:
            return step["args"]
        match step["id"].rpartition("-")[0].rpartition(".")[2], step["args"]:
            case "now", str():
                return self.clock.now.isoformat()
            case "random", float():
                return self._random.random()
            case "uuid", str():
                return str(uuid.UUID(int=self._random.getrandbits(128), version=4))
        return step["args"]

    def fake(self, id: str, name: str, real: Handler | None) -> tuple[Handler | None, timedelta]:
        """Returns the replacement for one attempt of a call, if any, and the time that it takes."""
        if not self._tables["fakes"].keys() & {id, name}:
            return None, timedelta()
        item = self.answer("fakes", id, name)
        fake, delay = undelayed(item), parse_duration(item.delay if isinstance(item, After) else 0)
        if fake is EXPIRE:
            raise TaskStuck(f"`fakes` has no result left for call {id}")
        return Fake(fake, name, real), delay

    def _next(self, table: str, key: str) -> Any:
        items, index = self._tables[table].get(key, []), self._used[table, key]
        if not isinstance(items, (list, tuple)):
            return items
        return items[index] if index < len(items) else EXPIRE

    def _unused(self, table: str, key: str) -> list[Any]:
        items = self._tables[table].get(key, [])
        return list(items if isinstance(items, (list, tuple)) else [items])[
            self._used[table, key] :
        ]

    def _is_sent(self, signal: Any) -> bool:
        elapsed = self.clock.now - self.start
        return isinstance(signal, After) and parse_duration(signal.delay) <= elapsed

    def _deliver(self, name: str) -> None:
        """Passes signals to the oldest waits. One without a time is sent once the code waits."""
        waits, carried = self._waits[name], self._carried[name]
        while waits and carried:
            if not (wait := waits.popleft()).is_over:
                wait.settle("succeeded", **carried.popleft())
        while waits:
            if isinstance(signal := self._next("signals", name), After):
                if not (self._is_sent(signal) and self._unused("signals", name)):
                    return
            if not (wait := waits.popleft()).is_over:
                if (payload := undelayed(self.answer("signals", name))) is not EXPIRE:
                    fields = {"output": external(payload, "signal")}
                    if isinstance(signal, After):
                        sent = self.start + parse_duration(signal.delay)
                        fields["signal_at_ms"] = round(sent.timestamp() * 1000)
                    wait.settle("succeeded", **fields)


def undelayed(item: Any) -> Any:
    return item.value if isinstance(item, After) else item


def _by_name(table: Mapping[Any, Any]) -> Json:
    return {getattr(key, "name", key): value for key, value in table.items()}


def _check_approvals(key: str, answers: list[Any]) -> None:
    for answer in map(undelayed, answers):
        if answer is not EXPIRE and not isinstance(answer, (bool, Reject, Modify)):
            raise TypeError(
                f"`approvals` has {answer!r} for {key!r}; expected True, False, "
                'Reject("note"), Modify({"name": value}) or EXPIRE, or a list of them'
            )

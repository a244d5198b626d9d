"""Concurrency and rate limits in a test run."""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any

from .._durations import parse_duration
from ..types import Json
from ._clock import Action, Clock
from ._script import NotSimulated

_PATH = re.compile(r"\$\{\{\s*((?:args|input)(?:\.\w+)+)\s*\}\}")


@dataclass
class Demand:
    """The limits under which an attempt starts."""

    #: The most attempts that may run at once, by key.
    slots: dict[str, int]
    rate: Json | None

    @staticmethod
    def of(step: Json, task: str, input: Any) -> Demand:
        def resolve(template: Any) -> str:
            return _resolve(str(template), {"args": step.get("args"), "input": input})

        slots = {f"workspace of {task}": 1} if step.get("workspace") else {}
        if limit := step.get("concurrency"):
            limit = limit if isinstance(limit, dict) else {"max": limit}
            slots[resolve(limit.get("key", step["uses"]))] = limit["max"]
        if rate := step.get("rate"):
            weight = resolve(rate.get("weight", 1))
            rate = rate | {
                "key": resolve(rate.get("key", step["uses"])),
                "per": parse_duration(re.sub("^(?=[a-z])", "1 ", rate["per"])),
                # One attempt is assumed to fit, so that only contention is refused.
                "weight": int(weight) if weight.isdigit() else rate["limit"],
                "unknown": "" if weight.isdigit() else weight,
            }
        return Demand(slots, rate)


class Flow:
    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._running: Counter[str] = Counter()
        #: By key: the time and weight of each start, and the earliest time of the next.
        self._starts: defaultdict[str, list[tuple[datetime, int]]] = defaultdict(list)
        self._not_before: dict[str, datetime] = {}
        self._waiting: list[Action] = []

    def must_wait(self, demand: Demand, retry: Action) -> bool:
        """If the attempt cannot start yet, arranges for `retry` to be called when it might."""
        for key, most in demand.slots.items():
            if self._running[key] >= most:
                _require_resolved(key)
                self.wait(retry)
                return True
        if demand.rate and (delay := self._rate_delay(demand.rate)) > timedelta():
            _require_resolved(demand.rate["key"] + demand.rate["unknown"])
            self._clock.after(delay, retry)
            return True
        return False

    def wait(self, retry: Action) -> None:
        """Calls `retry` when any attempt ends."""
        self._waiting.append(retry)

    def acquire(self, demand: Demand) -> None:
        self._running.update(demand.slots.keys())
        if rate := demand.rate:
            self._starts[rate["key"]].append((self._clock.now, rate["weight"]))

    def release(self, demand: Demand, retry_after: timedelta) -> None:
        self._running.subtract(demand.slots.keys())
        if demand.rate and retry_after:
            self._not_before[demand.rate["key"]] = self._clock.now + retry_after
        waiting, self._waiting = self._waiting, []
        for retry in waiting:
            self._clock.soon(retry)

    def _rate_delay(self, rate: Json) -> timedelta:
        """No period may exceed `limit`, and beyond `burst` the starts are evenly spaced."""
        now, limit = self._clock.now, rate["limit"]
        due, total = self._not_before.get(rate["key"], now), rate["weight"]
        for time, weight in reversed(self._starts[rate["key"]]):
            total += weight
            if total > limit:
                return max(due, time + rate["per"]) - now
            due = max(due, time + rate["per"] * (total - rate.get("burst", limit)) / limit)
        return due - now


def _resolve(template: str, names: Json) -> str:
    """Evaluates the templates that only read a field."""

    def read(match: re.Match[str]) -> str:
        value: Any = names
        for name in match[1].split("."):
            if not isinstance(value, dict) or name not in value:
                raise NotSimulated(f"the template {match[0]}, whose field is missing")
            value = value[name]
        return str(value)

    return _PATH.sub(read, template)


def _require_resolved(text: str) -> None:
    if "${{" in text:
        raise NotSimulated(f"the expression in the limit {text}")

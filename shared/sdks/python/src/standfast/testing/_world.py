"""The scripted environment that a task and its child tasks share in one test run."""

from __future__ import annotations

import functools
import random
import re
import uuid
from collections import Counter
from collections.abc import Mapping
from datetime import datetime, timezone
from typing import Any

from .._functions.handlers import InlineHandler, StepHandler
from .._handlers import Handler
from ..types import Json
from ._journal import Interrupt
from ._script import EXPIRE, Modify, Reject, Script, TaskRun, TaskStuck

START = datetime(2030, 1, 1, tzinfo=timezone.utc)
"""A fixed default, so that runs are repeatable."""


class World:
    def __init__(self, handlers: Mapping[str, Handler], script: Script, crash_at: int) -> None:
        self.handlers, self.run = handlers, TaskRun()
        self.start = self.now = script.get("now", START).astimezone(timezone.utc)
        #: Describes each boundary that the run has passed.
        self.boundaries: list[str] = []
        #: The IDs and names of the steps and tasks that were called.
        self.called: set[str] = set()
        self._crash_at = crash_at
        self._tables: dict[str, Json] = {
            "fakes": _by_name(script.get("fakes", {})),
            "approvals": _by_name(script.get("approvals", {})),
            "signals": dict(script.get("signals", {})),
            "inputs": {"input": script.get("inputs", [])},
        }
        for key, answers in self._tables["approvals"].items():
            _check_approvals(key, answers)
        self._used: Counter[tuple[str, str]] = Counter()
        self._random = random.Random(0)

    def boundary(self, description: str) -> None:
        self.boundaries.append(description)
        if len(self.boundaries) == self._crash_at:
            raise Interrupt

    def check_names(self) -> None:
        """Rejects misspelled keys. A closure's name is not known until it is called."""
        known = self.called | self.handlers.keys()
        for table in ("fakes", "approvals"):
            for key in self._tables[table]:
                if not known & {key, re.sub(r"-\d+$", "", str(key))}:
                    raise ValueError(
                        f"`{table}` has {key!r}, but no step with that name was defined or called"
                    )

    def answer(self, table: str, *keys: str) -> Any:
        """Takes the next scripted item, or returns `EXPIRE` if there is none."""
        key = next((key for key in keys if key in self._tables[table]), "")
        items = self._tables[table].get(key, [])
        if not isinstance(items, (list, tuple)):
            return items
        index = self._used[table, key]
        self._used[table, key] += 1
        return items[index] if index < len(items) else EXPIRE

    def value(self, step: Json) -> Any:
        """Replaces the time and random values with repeatable ones."""
        if "checkpoint" in step:
            self.run.checkpoints.append(step["checkpoint"])
            return step["args"]
        match step["id"].rpartition("-")[0].rpartition(".")[2], step["args"]:
            case "now", str():
                return self.now.isoformat()
            case "random", float():
                return self._random.random()
            case "uuid", str():
                return str(uuid.UUID(int=self._random.getrandbits(128), version=4))
        return step["args"]

    def fake(self, id: str, name: str, real: Handler | None, args: Any) -> Handler | None:
        """Returns the replacement for one attempt of a call, if the script has one."""
        if not self._tables["fakes"].keys() & {id, name}:
            return None
        fake = self.answer("fakes", id, name)
        if fake is EXPIRE:
            raise TaskStuck(f"`fakes` has no result left for call {id}")
        if not callable(fake):
            return InlineHandler(functools.partial(_produce, fake), name)
        if isinstance(real, StepHandler):
            bound = real.signature.bind(**real.keywords(args))
            bound.apply_defaults()
            return InlineHandler(functools.partial(fake, *bound.args, **bound.kwargs), name)
        return InlineHandler(fake if real else functools.partial(fake, args), name)


def _by_name(table: Mapping[Any, Any]) -> Json:
    return {getattr(key, "name", key): value for key, value in table.items()}


def _check_approvals(key: str, answers: Any) -> None:
    for answer in answers if isinstance(answers, (list, tuple)) else [answers]:
        if answer is not EXPIRE and not isinstance(answer, (bool, Reject, Modify)):
            raise TypeError(
                f"`approvals` has {answer!r} for {key!r}; expected True, False, "
                'Reject("note"), Modify({"name": value}) or EXPIRE, or a list of them'
            )


def _produce(result: Any) -> Any:
    if isinstance(result, BaseException):
        raise result
    return result

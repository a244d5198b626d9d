"""What a test run learns from the requests of its attempts."""

from __future__ import annotations

import random
import uuid
from collections import Counter
from collections.abc import Iterable
from datetime import datetime, timedelta, timezone

from .._functions.identity import canonical, digest
from ..types import Json
from ._pipe import Namespace
from ._script import StepRun, TaskRun
from ._values import recorded

Key = tuple[str, str]
"""A task and one of its steps."""

EPOCH = datetime(1970, 1, 1, tzinfo=timezone.utc)

_VALUES = {digest(canonical(f"value:{name}", None)): name for name in ("now", "random", "uuid")}
"""The calls whose values vary, by fingerprint."""


class Record:
    def __init__(self, run: TaskRun, namespace: Namespace) -> None:
        self.run, self._namespace = run, namespace
        #: The first message of each call.
        self.calls: dict[Key, Json] = {}
        #: The exception of each step's last attempt.
        self.exceptions: dict[Key, BaseException] = {}
        #: By function, the call that it last reported, and an exception that explains its absence.
        self.mismatches: dict[Key, tuple[str, Exception | None]] = {}
        #: The steps that have run the cleanup of a function.
        self.cleanups: dict[Key, None] = {}
        #: When the script sent each signal, which may be long before its wait received it.
        self.signal_times: dict[Key, int] = {}
        #: The sum of the costs that the attempts have reported.
        self.reported_micros: Counter[str] = Counter()
        self._settled: set[Key] = set()
        self._random = random.Random(0)

    def new_calls(self, function: Key, request: Json) -> list[Json]:
        """Returns the calls that no earlier request had, and makes their values repeatable."""
        calls = []
        for call in request.get("calls", ()):
            step = call["step"]
            if self.calls.setdefault((function[0], step["id"]), call) is not call:
                continue
            calls.append(call)
            if name := _VALUES.get(call["fingerprint"]):
                step["args"] = self._value(name)
            elif step.get("join") == "none" and call.get("kind") != "continue":
                started = recorded(step["with"]["plan"]["function"], step["args"]["input"])
                self.run.started.append(started)
        return calls

    def _value(self, name: str) -> str | float:
        if name == "now":
            return (EPOCH + timedelta(milliseconds=self._namespace.now_ms)).isoformat()
        if name == "uuid":
            return str(uuid.UUID(int=self._random.getrandbits(128), version=4))
        return self._random.random()

    def new_entries(self, function: Key, entries: Iterable[Json]) -> list[str]:
        """Returns the IDs of the calls whose entries no earlier response had."""
        ids = []
        for entry in entries:
            self.dated(function[0], entry)
            if (key := (function[0], entry["step"])) in self._settled:
                continue
            self._settled.add(key)
            ids.append(entry["step"])
            call = self.calls.get(key, {"step": {}})
            if entry["status"] == "succeeded" and (name := call["step"].get("checkpoint")):
                self.checkpoint(name, call.get("next_action"))
        return ids

    def dated(self, task: str, entry: Json) -> Json:
        if (sent_ms := self.signal_times.get((task, entry["step"]))) is not None:
            entry["signal_at_ms"] = sent_ms
        return entry

    def checkpoint(self, name: str, next_action: str | None) -> None:
        self.run.checkpoints.append(name)
        self.run.next_action = next_action

    def ended(self, function: Key, request: Json, error: Exception | None) -> None:
        """Notes the request at which the server ended an attempt, in case it was a mismatch."""
        if id := request.get("missing"):
            self.mismatches[function] = id, error
        elif calls := request.get("calls"):
            self.mismatches[function] = calls[0]["step"]["id"], None

    def start(self, claim: Json) -> None:
        """Adds an attempt of a step, unless it only uploads the files of a checkpoint."""
        call = self.calls.get((claim["task"], claim["step"]), {"step": {}})
        if "checkpoint" not in call["step"]:
            self.run.steps.append(self.step_run(claim))

    def step_run(self, claim: Json) -> StepRun:
        call = self.calls.get((claim["task"], claim["step"]))
        is_closure = call and "args" not in call["step"]
        return recorded(claim["handler"], None if is_closure else claim.get("input"))

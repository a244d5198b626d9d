"""Answers the approvals, input requests, signals and callbacks of a test run from its script."""

from __future__ import annotations

import functools
from typing import Any

from .._codec import encode
from .._functions.calls import CALLBACK_SIGNAL
from .._transport.session import path
from ..errors import ApiError
from ..types import Json
from ._answers import Answers, delay_ms, undelayed
from ._record import Key
from ._script import EXPIRE, After, Modify, Reject
from ._values import external
from ._worker import KitWorker

SCRIPTED = ("approval", "input", "signal")
"""The reasons of the holds that a script can answer."""


class Holds:
    def __init__(self, worker: KitWorker, answers: Answers) -> None:
        self._worker, self._namespace, self._answers = worker, worker.namespace, answers
        self._start_ms = self._namespace.now_ms
        #: The open holds that have taken their item of the script.
        self._served: set[Key] = set()
        #: When the next signal that a wait could receive is sent.
        self.signal_ms: int | None = None

    def answer(self, holds: list[Json]) -> bool:
        """Gives the answers that are due, and schedules later ones. Returns whether any was due."""
        changes = self._namespace.changes
        waits = {(it["task"], it["step"]): it for it in holds if it["reason"] in SCRIPTED}
        self._served &= waits.keys()
        self.signal_ms = None
        for key, hold in waits.items():
            if key in self._served:
                continue
            if hold.get("signal", CALLBACK_SIGNAL) != CALLBACK_SIGNAL:
                self._signal(key, hold)
            elif delay := delay_ms(item := self._take(key, hold)):
                self._worker.after(delay, functools.partial(self._give_late, hold, item))
            else:
                self._give(hold, item)
        return self._namespace.changes > changes

    def _signal(self, key: Key, hold: Json) -> None:
        """A signal's key and task are known only once the code waits, so it is kept until then."""
        name, now_ms = hold["signal"], self._namespace.now_ms
        if isinstance(signal := self._answers.peek("signals", name), After):
            if self._answers.is_used_up("signals", name):
                return
            if (sent_ms := self._start_ms + delay_ms(signal)) > now_ms:
                self.signal_ms = min(sent_ms, self.signal_ms or sent_ms)
                return
            self._worker.record.signal_times[key] = sent_ms
        self._served.add(key)
        self._give(hold, self._answers.take("signals", name))

    def _take(self, key: Key, hold: Json) -> Any:
        self._served.add(key)
        if hold["reason"] == "input":
            return self._answers.take("inputs", "input")
        if hold["reason"] == "signal":
            return self._answers.take("callbacks", "callback")
        names = key[1], self._namespace.get(path("tasks", key[0], "steps", key[1]))["uses"]
        self._answers.asked.add(key)
        self._answers.called.update(names)
        return self._answers.take("approvals", *names)

    def _give_late(self, hold: Json, item: Any) -> None:
        fields = ("task", "step", "reason")
        if any(all(it[k] == hold[k] for k in fields) for it in self._namespace.state()["holds"]):
            self._give(hold, item)

    def _give(self, hold: Json, item: Any) -> None:
        if (value := undelayed(item)) is EXPIRE:
            return
        task, step = hold["task"], hold["step"]
        self._served.discard((task, step))
        try:
            self._namespace.post("/test/answers", task=task, step=step, **_answer(hold, value))
        except ApiError as error:
            raise AssertionError(f"{step} does not accept {value!r:.200}: {error}") from None


def _answer(hold: Json, value: Any) -> Json:
    if hold["reason"] == "signal":
        return {"answer": "signal", "input": external(value, "signal")}
    if isinstance(value, Reject):
        answer = "skip" if hold["reason"] == "input" else "reject"
        return {"answer": answer, "note": value.note, "by": value.by}
    if hold["reason"] == "input":
        return {"answer": "respond", "input": external(value, "input")}
    if isinstance(value, Modify):
        return {"answer": "modify", "input": encode(value.args, "args")}
    return {"answer": "approve" if value else "reject"}

"""Runs the scenarios that all SDKs share, in the test kit unless they need an operator."""

from __future__ import annotations

import contextlib
import re
import unittest
from collections import Counter
from functools import partial, partialmethod
from typing import Any, cast

import standfast as sf
from harness import ServerTest, until
from scenarios import FILE, HANGING, Interpreter
from standfast.testing import (
    After,
    Cancel,
    Modify,
    Reject,
    Script,
    TaskStuck,
    crash_test,
    replay,
    run_task,
)
from standfast.types import InboxItem, Json, TaskResult

SCENARIOS = {f"scenario{number}": it for number, it in enumerate(FILE["scenarios"])}
ON_SERVER = {name: it for name, it in SCENARIOS.items() if it.get("server_only")}
CRASHED_CALLS_MAX = 20
"""A crash test reruns the task twice for each call."""


class Scenarios(unittest.TestCase):
    def check(self, expected: Json, ran: list[str], **found: Any) -> None:
        """Compares what is known of an outcome."""
        found["ran"] = Counter(ran) if isinstance(expected.get("ran"), dict) else ran
        statuses = {entry["step"]: entry["status"] for entry in found.get("entries", ())}
        found["journal"] = {id: statuses.get(id) for id in expected.get("journal", ())}
        report = "".join(found.get("cleanup_errors", ()))
        self.assertRegex(report, expected.get("refused", "^$"))
        expected = {k: v for k, v in ({"status": "completed"} | expected).items() if k in found}
        self.assertEqual({k: _select(found[k], v) for k, v in expected.items()}, expected)


class InKit(Scenarios):
    def play(self, name: str, scenario: Json) -> None:
        code, expected, events = Interpreter(), scenario["expect"], scenario.get("events", [])
        task = code.define(name, scenario.get("options", {}))
        input, script = {"program": scenario["do"]}, _script(events)
        if "hold" in expected:
            with self.assertRaisesRegex(TaskStuck, rf"needs an operator \({expected['hold']}\)"):
                run_task(task, input, **script)
            return self.check(expected, code.ran)
        run = run_task(task, input, **script)
        found = vars(run) | {"entries": run.journal["entries"], "cost": run.cost.get("usd", 0)}
        self.check(expected, code.ran, **found)
        if run.status == "completed":
            replay(task, run.journal)
        if len(run.journal["entries"]) <= CRASHED_CALLS_MAX:
            crash_test(task, input, **script)


class OnServer(Scenarios, ServerTest):
    code: Interpreter
    tasks: dict[str, sf.Task[..., Any]]

    @classmethod
    def setUpClass(cls) -> None:
        super().setUpClass()
        cls.code, cls.tasks, workers = Interpreter(), {}, contextlib.ExitStack()
        cls.addClassCleanup(workers.close)
        for name, scenario in ON_SERVER.items():
            queue = {"queue": "cached"} if scenario.get("cached") else {}
            cls.tasks[name] = cls.code.define(name, scenario.get("options", {}) | queue)
        serve = partial(cls.server.serve, cls.code.app, concurrency=1)
        workers.enter_context(serve(queues="default", cache_size=0))
        workers.enter_context(serve(queues="cached"))

    def play(self, name: str, scenario: Json) -> None:
        code, client, expected = self.code, self.client, scenario["expect"]
        code.ran, code.version = [], 0
        self.handle = self.tasks[name].start(scenario["do"])
        code.tasks = {self.handle.id}
        for event in scenario.get("events", ()):
            self.wait(event)
            self.apply(event)
        result = until("the end", self.result)
        task = result["task"]
        self.check(
            expected,
            code.ran,
            status=result["status"],
            output=result.get("output"),
            entries=client.journal(task)["entries"],
            cost=client.get(task)["cost_usd_micros"] / 1e6,
        )
        self.assertTrue(client.verify(task)["ok"])
        if result["status"] == "completed":
            replay(self.tasks[name], task)

    def result(self) -> TaskResult | None:
        result = self.handle.status()
        return None if result["status"] == "pending" else result

    def held(self, **hold: Any) -> InboxItem:
        def find() -> InboxItem | None:
            items = (it for it in self.client.inbox() if it["task"] in self.code.tasks)
            return next((it for it in items if hold.items() <= it["hold"].items()), None)

        return until(f"a hold with {hold}", find)

    def calls_at_rest(self) -> list[str]:
        """Returns the open calls, unless a function is running."""
        calls: list[str] = []
        for task in list(self.code.tasks):
            calls += self.client.journal(task)["open"]
            if self.client.step(task, "main")["state"] in ("ready", "running"):
                return []
        return calls

    def wait(self, event: Json) -> None:
        if (when := event.get("when")) in ("completed", "blocked"):
            until(when, lambda: self.handle.status()["status"] == when)
        elif (
            "resume" in event
        ):  # The function waits in its queue, because only it can run the call.
            until(when or "", lambda: when in self.client.journal(self.handle.id)["open"])
            until(
                "the pause", lambda: self.client.step(self.handle.id, "main")["state"] != "running"
            )
        elif when:
            until(when, lambda: when in self.calls_at_rest())

    def apply(self, event: Json) -> None:
        client, handle = self.client, self.handle
        match next(iter(event.items())):
            case "answer", answer:
                client.answer(self.held(reason=event["hold"])["task"], answer, event.get("step"))
            case "signal", name:
                handle.signal(name, event.get("value"))
            case "resume", _:
                handle.resume()
            case "rewind", request:
                client.rewind(
                    handle.id, client.rewind_plan(handle.id, **request)["digest"], **request
                )
            case "fork", checkpoint:
                self.handle = client.task(client.fork(handle.id, checkpoint))
            case "deploy", version:
                self.code.version = version
            case unknown:
                self.fail(f"unknown event {unknown}")


def _script(events: list[Json]) -> Script:
    script: Any = {"approvals": {}, "signals": {}, "inputs": [], "check": False}
    # Slow fakes are stopped without taking real time.
    script["fakes"] = dict.fromkeys(HANGING, After("1d"))
    minutes = 0
    for event in events:
        (kind, subject), value = next(iter(event.items())), event.get("value")
        minutes += "when" in event or "after" in event
        decisions = {"approve": True, "modify": Modify({"value": value}), "reject": Reject(value)}
        if kind in decisions:
            script["approvals"].setdefault(subject, []).append(decisions[kind])
        elif kind == "respond":
            script["inputs"].append(value)
        elif kind == "signal":
            script["signals"].setdefault(subject, []).append(After(f"{minutes}m", value))
        elif kind == "cancel":
            script["cancel"] = Cancel(f"{minutes}m", subject)
    return cast(Script, script)


def _select(found: Any, expected: Any) -> Any:
    """Drops the fields of errors that are not expected."""
    if isinstance(found, list) and isinstance(expected, list) and len(found) == len(expected):
        return list(map(_select, found, expected))
    if isinstance(found, dict) and isinstance(expected, dict) and "error" in found:
        return {name: found.get(name) for name in expected}
    return found


def _add_tests(suite: type[InKit | OnServer], scenarios: Json) -> None:
    for name, scenario in scenarios.items():
        method = "test_" + re.sub(r"\W+", "_", scenario["name"])
        setattr(suite, method, partialmethod(suite.play, name, scenario))


_add_tests(InKit, {name: it for name, it in SCENARIOS.items() if name not in ON_SERVER})
_add_tests(OnServer, ON_SERVER)

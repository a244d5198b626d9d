"""Runs the scenarios that all SDKs share, on a real server and in the test kit."""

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
        if "hold" in expected or any("answer" in event for event in events):
            with self.assertRaises(TaskStuck) as caught:
                run_task(task, input, **script)
            self.assertNotIn("script a response", str(caught.exception))
            return self.check(expected, code.ran)
        run = run_task(task, input, **script)
        found = vars(run) | {"entries": run.journal["entries"], "cost": run.cost.get("usd", 0)}
        self.check(expected, code.ran, **found)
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
        for name, scenario in SCENARIOS.items():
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
        if "hold" in expected:
            self.held(reason=expected["hold"])
            return self.check(expected, code.ran)
        result = until("the end", self.result)
        until("the cancellation of steps", lambda: not code.hanging)
        task = result["task"]
        cleanups = [
            client.step(id, step["id"])
            for id in list(code.tasks)
            for step in client.steps(id)
            if step["id"] == "main~cleanup-1" and step["state"] == "failed"
        ]
        self.check(
            expected,
            code.ran,
            status=result["status"],
            output=result.get("output"),
            entries=client.journal(task)["entries"],
            cost=client.get(task)["cost_usd_micros"] / 1e6,
            cleanup_errors=[step["failure"]["message"] for step in cleanups],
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
        """Returns the open calls, unless a function is running or starting its continuation."""
        calls: list[str] = []
        for task in list(self.code.tasks):
            calls += self.client.journal(task)["open"]
            if self.client.step(task, "main")["state"] in ("ready", "running"):
                return []
        return [] if any(call.startswith("scenario") for call in calls) else calls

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
        if "after" in event:
            until(event["after"], lambda: event["after"] in {*self.code.ran, *self.code.hanging})

    def apply(self, event: Json) -> None:
        client, handle, value = self.client, self.handle, event.get("value")
        match next(iter(event.items())):
            case "approve" | "modify" | "reject" | "respond" as answer, step:
                item = self.held(step=step)
                given: Json = {"reject": {"note": value}, "modify": {"input": {"value": value}}}
                fields = given.get(answer, {} if value is None else {"input": value})
                client.answer(
                    item["task"], answer, step, digest=item["question"]["digest"], **fields
                )
            case "answer", answer:
                client.answer(self.held(reason=event["hold"])["task"], answer, event.get("step"))
            case "signal", name if event.get("child"):
                (child,) = self.code.tasks - {handle.id}
                client.task(child).signal(name)
            case "signal", name:
                handle.signal(name, value, key=event.get("key"))
            case "cancel", mode:
                handle.cancel(mode=mode)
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


def _add_tests(suite: type[InKit | OnServer]) -> None:
    for name, scenario in SCENARIOS.items():
        if suite is OnServer or not scenario.get("server_only"):
            method = "test_" + re.sub(r"\W+", "_", scenario["name"])
            setattr(suite, method, partialmethod(suite.play, name, scenario))


_add_tests(InKit)
_add_tests(OnServer)

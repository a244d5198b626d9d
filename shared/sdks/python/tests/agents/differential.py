"""Runs agents plainly, as tasks under a budget, and with the worker killed at every boundary.

    suite = Suite()

    @suite.case([("lookup", {"order": "17"})], results, kills=3)
    async def a_tool(env: Env) -> Any:
        ...  # Runs an agent on `env.url` with `env.prompt`, and with the adapter if `env.durable`.

    test_same_behaviour = suite.as_test()

All cases of a suite advance together, so they share the cost of each new worker.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import inspect
import json
import signal
import sys
import tempfile
import time
import traceback
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from multiprocessing.process import BaseProcess
from pathlib import Path
from typing import Any, TypeVar
from unittest import mock

import pytest

from forked_workers import SLOTS, DoomedWorker, forked, print_stacks
from harness import Server
from observations import Comparison, Observation, described
from scripted_model import ScriptedModel, Turn
from standfast import App, TaskError, TaskHandle

PROMPT = "Hello"
WORKER_SECONDS = 480.0
"""How long one worker may take, on an overloaded machine."""

POLL_SECONDS = 0.25
POLL_SHARE = 0.1
"""Polling takes at most this share of the time, which leaves a busy machine to the worker."""

F = TypeVar("F", bound=Callable[..., Any])


class Env:
    """One run of a case."""

    prompt = PROMPT

    def __init__(self, url: str, app: App | None, folder: Path) -> None:
        self.url, self.durable, self._app = url, app is not None, app
        self.origin = url.removesuffix("/v1")
        #: An empty directory that survives the kills.
        self.folder = folder
        self._events: list[Any] = []
        self._ledger = folder.with_name(f"{folder.name}.effects")
        folder.mkdir(parents=True)
        self._ledger.touch()

    @property
    def app(self) -> App:
        """The app of all cases, so the names of steps and tasks must be unique in the suite."""
        assert self._app, "the plain run has no app"
        return self._app

    def effect(self, *values: Any) -> None:
        """Records something that must not be repeated, such as a tool's run. Order is ignored."""
        with self._ledger.open("a") as file:
            file.write(json.dumps(described(list(values))) + "\n")

    def event(self, *values: Any) -> None:
        """Records something that the task's own code sees. The last replay must see it all."""
        self._events.append(described(list(values)))


@dataclass
class Case:
    name: str
    #: An async function of an `Env`, or a plain one that returns an async function of nothing.
    #: The plain one runs outside the task, like a module, and may define steps on `env.app`.
    function: Callable[[Env], Any]
    #: The replies to `env.prompt`, and those to other prompts.
    turns: Sequence[Turn] = ()
    scripts: Mapping[str, Sequence[Turn]] = field(default_factory=dict)
    #: Creates the provider of each run.
    provider: Callable[[], ScriptedModel] = ScriptedModel
    #: The least number of kills.
    kills: int = 1
    #: The exception with which the plain run ends.
    raises: type[BaseException] | None = None
    #: A pattern for the error with which the tasks must stop, instead of behaving the same.
    refused: str | None = None
    limits: Mapping[str, float] = field(default_factory=lambda: {"usd": 100_000})
    #: Returns the arguments of `Client.answer` for an inbox item. By default, it is approved.
    answer: Callable[[Any], Mapping[str, Any]] | None = None


class _Run:
    def __init__(self, case: Case, app: App | None, folder: Path) -> None:
        self.case, self.seen, self.model = case, Observation(), case.provider()
        self.model.scripts.update({PROMPT: case.turns, **case.scripts})
        self.env = Env(self.model.url, app, folder / case.name)

    def build(self) -> Callable[[], Awaitable[str]]:
        function, env = self.case.function, self.env
        is_direct = inspect.iscoroutinefunction(function)
        work = functools.partial(function, env) if is_direct else function(env)

        async def main() -> str:
            env._events = []
            try:
                ending = {"output": described(await work())}
            except Exception as error:
                classes = [f"{it.__module__}.{it.__name__}" for it in type(error).__mro__]
                ending = {"error": classes, "message": str(error), "stack": traceback.format_exc()}
            return json.dumps({**ending, "events": env._events})

        return main

    def end(self, ending: str) -> None:
        vars(self.seen).update(json.loads(ending))

    def close(self) -> Observation:
        self.model.shutdown()
        self.model.server_close()
        self.seen.requests = {key: sent for key, sent in self.model.requests.items() if sent}
        self.seen.effects = [json.loads(it) for it in self.env._ledger.read_text().splitlines()]
        return self.seen


def _run_plainly(cases: Sequence[Case], folder: Path, isolate: bool) -> list[Observation]:
    runs, report = [_Run(case, None, folder) for case in cases], folder / "endings.json"

    def work() -> None:
        endings = [asyncio.run(asyncio.wait_for(run.build()(), WORKER_SECONDS)) for run in runs]
        report.write_text(json.dumps(endings))

    if isolate:
        with forked(work) as process:
            process.join()
    else:
        work()
    for run, ending in zip(runs, json.loads(report.read_text()), strict=True):
        run.end(ending)
    return [run.close() for run in runs]


class _Tasks:
    """Runs each case as a task."""

    def __init__(self, cases: Sequence[Case], folder: Path, server: Server) -> None:
        self._server, self._client = server, server.client
        self._app = App(server.url, server.token, queue=folder.name, build="differential")
        self._doomed = DoomedWorker(self._app, folder / "claims.json")
        self._runs: dict[str, _Run] = {}
        self._open: dict[str, TaskHandle[Any]] = {}
        self._roots: dict[str, str] = {}
        for number, case in enumerate(cases):
            run = _Run(case, self._app, folder)
            lease: Any = {"limits": case.limits}
            handle = self._app.task(name=f"case{number}", lease=lease)(run.build()).start()
            self._runs[handle.id], self._open[handle.id] = run, handle

    def run(self, *, kills: bool) -> list[Observation]:
        work = self._doomed.run if kills else functools.partial(self._app.run, concurrency=SLOTS)
        while self._open:
            with forked(work) as worker:
                self._attend(worker)
            if self._open:
                assert kills and worker.exitcode == -signal.SIGKILL, "the worker has crashed"
                for task in set(map(self._root, self._doomed.release_claims(self._server))):
                    self._runs[task].seen.kills += 1
                    self._runs[task].seen.killed_after += self._doomed.passed.get(task, [])[-1:]
        self._app.client.close()
        return [run.close() for run in self._runs.values()]

    def _attend(self, worker: BaseProcess) -> None:
        deadline, pause = time.monotonic() + WORKER_SECONDS, POLL_SECONDS
        while self._open and worker.is_alive():
            worker.join(pause)
            started, items = time.monotonic(), list(self._client.inbox())
            summaries = list(self._client.list())
            pause = max(POLL_SECONDS, (time.monotonic() - started) / POLL_SHARE)
            for item in items:
                self._answer(item)
            for summary in summaries:
                if summary["state"] in ("completed", "failed", "cancelled"):
                    self._collect(summary["id"])
            if time.monotonic() > deadline:
                print_stacks(worker)
                worker.join(POLL_SECONDS)
                # pytest shows the stacks only if the test that runs the whole suite fails.
                raise TimeoutError([self._runs[task].case.name for task in self._open])

    def _root(self, task: str) -> str:
        if task not in self._roots:
            parent: Any = self._client.get(task).get("parent")
            self._roots[task] = self._root(parent["task"]) if parent else task
        return self._roots[task]

    def _answer(self, item: Any) -> None:
        if (task := self._root(item["task"])) not in self._open:
            return
        run, hold = self._runs[task], item["hold"]
        run.seen.holds.append(hold["reason"])
        if "question" not in item:
            self._stop(task, json.dumps(item))
            return
        fields: Any = run.case.answer(item) if run.case.answer else {"answer": "approve"}
        digest = item["question"].get("digest")
        self._client.answer(item["task"], step=hold.get("step"), digest=digest, **fields)

    def _collect(self, task: str) -> None:
        if handle := self._open.get(task):
            try:
                self._runs[task].end(handle.result(WORKER_SECONDS))
            except TaskError as error:
                self._runs[task].seen.stopped = str(error)
            self._close(task)

    def _stop(self, task: str, reason: str) -> None:
        self._runs[task].seen.stopped = reason
        self._close(task)
        self._client.task(task).cancel()

    def _close(self, task: str) -> None:
        del self._open[task]
        seen, spent = self._runs[task].seen, self._client.lease(task)["spent_micros"]
        seen.steps = [entry["step"] for entry in self._client.journal(task)["entries"]]
        seen.spent = {meter: micros / 1_000_000 for meter, micros in spent.items()}


def _without_guards() -> contextlib.ExitStack:
    """Lets the reference runs use the cases' guarded tools, which refuse to run outside a task."""
    stack = contextlib.ExitStack()
    for name in ("_agents.runs", "openai_agents._tools", "langgraph._tools"):
        if module := sys.modules.get(f"standfast.{name}"):
            stack.enter_context(mock.patch.object(module, "guards", lambda _: []))
    return stack


def compare(cases: Sequence[Case], *, isolate: bool = False) -> dict[str, Comparison]:
    """Runs the cases in all three ways, on a server of their own.

    The plain runs use this process, which warms the frameworks' caches for the workers. Cases that
    change global state need `isolate`, which forks for the plain runs too.
    """
    with tempfile.TemporaryDirectory() as name, contextlib.closing(Server()) as server:
        with _without_guards():
            plain = _run_plainly(cases, Path(name, "plain"), isolate)
        server.start()
        # Each case defines its tools in its task, only so that they can report to its `Env`.
        with mock.patch("standfast._agents.covers.task_variable", lambda *_: None):
            task = _Tasks(cases, Path(name, "task"), server).run(kills=False)
            killed = _Tasks(cases, Path(name, "killed"), server).run(kills=True)
    return {c.name: Comparison(*runs) for c, *runs in zip(cases, plain, task, killed, strict=True)}


class Suite:
    def __init__(self) -> None:
        self.cases: dict[str, Case] = {}
        self._compared: dict[str, Comparison] = {}
        self._started: set[str] = set()

    def case(self, *turns: Turn, name: str | None = None, **fields: Any) -> Callable[[F], F]:
        """Adds a `Case`, which is named after its function by default."""

        def add(function: F) -> F:
            case = Case(name or function.__name__, function, turns, **fields)
            assert self.cases.setdefault(case.name, case) is case, f"{case.name} is defined twice"
            return function

        return add

    def comparison(self, name: str, *others: str) -> Comparison:
        """Returns the runs of a case. If it has not run yet, `others` run together with it."""
        if name not in self._started:
            names = sorted({name, *others} - self._started)
            self._started.update(names)
            self._compared |= compare([self.cases[it] for it in names])
        return self._compared[name]

    def as_test(self) -> Any:
        """Returns a test for each case. Only the cases that pytest has selected run."""

        @pytest.mark.parametrize("name", self.cases)
        def test(name: str, request: pytest.FixtureRequest) -> None:
            items: list[Any] = request.session.items
            selected = [it.callspec.params["name"] for it in items if it.obj is test]
            case, comparison = self.cases[name], self.comparison(name, *selected)
            comparison.assert_plain_ending(case.raises)
            if case.refused:
                comparison.assert_refused(case.refused)
            else:
                comparison.assert_same(case.kills)

        return test

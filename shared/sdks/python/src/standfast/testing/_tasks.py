"""Runs, crashes and replays tasks. The real runtime executes them against a journal in memory."""

from __future__ import annotations

import asyncio
import copy
import json
import os
from collections.abc import Coroutine, Mapping
from pathlib import Path
from typing import Any, TypeVar

from typing_extensions import Unpack

from .._client.continuations import successor
from .._client.plans import NO_INPUT, check_options
from .._codec import decode, encode
from .._codec.exceptions import failure_of
from .._durations import parse_duration
from .._functions.cache import Cache
from .._functions.driver import Local
from .._functions.execution import Execution
from .._functions.handlers import StepHandler
from .._functions.identity import canonical
from .._functions.states import comparable
from .._functions.turns import ConversationHandler
from .._functions.values import start_encoding
from ..app import App
from ..conversations import Conversation
from ..definitions import Task
from ..errors import CallError, TaskCancelled, TaskFailed
from ..types import Duration, Journal, Json
from ._handlers import invoke, scripted_delegation
from ._journal import MemoryHost, MemoryJournal
from ._script import Cancel, NotSimulated, ReplayMismatch, Script, TaskRun, TaskStuck
from ._simulation import Simulation
from ._turns import ScriptedTurn
from ._world import World

T = TypeVar("T")
Testable = Task[..., Any] | Conversation[Any, Any, Any]

_CANCEL = "the test cancelled it"


def run_task(
    task: Testable, input: Mapping[str, Any] = NO_INPUT, **script: Unpack[Script]
) -> TaskRun:
    """Runs a task to its end. `input` has its arguments by name.

    Steps really run unless they are faked, and time is skipped whenever the task waits. Options
    apply as on a server. Raises `TaskStuck` where the task would wait for an operator, and
    `NotSimulated` if the outcome depends on something that needs `local_server`.

    For a conversation, it runs one turn, whose `input` is `{"message": …}`.

    ```python
    run = run_task(
        order,
        fakes={ship: ["shipped"]},
        approvals={refund: [True, Reject("too much")]},
        signals={"paid": [After("2h", {"cents": 500})]},
    )
    assert run.output == "shipped"
    ```

    See `Script` for all options. Each task's workspace is a temporary directory.
    """
    return _block(run_task_async(task, input, **script))


def crash_test(
    task: Testable, input: Mapping[str, Any] = NO_INPUT, **script: Unpack[Script]
) -> TaskRun:
    """Like `run_task`, then reruns the task with a crash before and after each of its calls.

    Raises `AssertionError` if a crash changes the result, the steps or the effects. Fake the steps
    whose results vary between runs.
    """
    return _block(crash_test_async(task, input, **script))


def replay(task: Testable, recorded: Journal | str | os.PathLike[str]) -> None:
    """Raises `ReplayMismatch` unless the code can continue a recorded task. No step runs.

    `recorded` is a task ID, the result of `Client.journal`, or the `Path` of a JSON file with one.
    """
    _block(replay_async(task, recorded))


async def run_task_async(
    task: Testable, input: Mapping[str, Any] = NO_INPUT, **script: Unpack[Script]
) -> TaskRun:
    """Like `run_task`, on the current event loop."""
    return (await _simulate(task, input, script)).run


async def crash_test_async(
    task: Testable, input: Mapping[str, Any] = NO_INPUT, **script: Unpack[Script]
) -> TaskRun:
    """Like `crash_test`, on the current event loop."""
    baseline = await _simulate(task, input, script)
    expected = _observed(baseline.run)
    for number, boundary in enumerate(baseline.boundaries, 1):
        crashed = await _simulate(task, input, {**script, "check": False}, number)
        for name, found in _observed(crashed.run).items():
            if found != expected[name]:
                raise AssertionError(
                    f"a crash {boundary} changed the {name} from {expected[name]!r} to {found!r}"
                ) from crashed.run.error
    return baseline.run


async def replay_async(task: Testable, recorded: Journal | str | os.PathLike[str]) -> None:
    """Like `replay`, on the current event loop."""
    app, handler = _definition(task)
    if isinstance(recorded, os.PathLike):
        journal: Journal = json.loads(Path(recorded).read_bytes())
    elif isinstance(recorded, str):
        journal = await app.client._operations.journal(recorded)
    else:
        journal = recorded
    if journal["function"] != task.name:
        raise ValueError(f"the journal belongs to {journal['function']}, not to {task.name}")
    memory = MemoryJournal(copy.deepcopy(journal))
    mismatches: list[Exception] = []
    code: Execution | None = None

    async def sync(request: Json, local: Local) -> Json:
        nonlocal code
        code = host.driver.code if host.driver else None
        try:
            memory.add(request)
        except ReplayMismatch as mismatch:
            mismatches.append(host.explain(mismatch, request))
        for id in request.get("cancel", ()):
            if id in memory.journal["open"]:
                memory.settle(id, {"status": "cancelled"})
        is_over = mismatches or request.get("suspend")
        return memory.response(request, "ended" if is_over else "running", is_root=True)

    claim = {"step": journal.get("step", "main"), "attempt": 2, "input": journal["input"]}
    claim |= start_encoding(journal["input"])
    claim |= scripted_delegation(journal)
    host = MemoryHost(claim, app._handlers, Cache(), sync)
    error = (await invoke(handler, host)).error
    if mismatches:
        raise mismatches[0]
    if error and not isinstance(failure_of(error), CallError):
        raise error
    if unmade := code and code.history():
        raise ReplayMismatch(min(unmade), "is in the journal, but the code did not make it")


def _definition(task: Testable) -> tuple[App, StepHandler]:
    if not task._app or not task._handler:
        raise TypeError(f"pass the @app.conversation that defines {task.name}, not a client's")
    return task._app, task._handler


async def _simulate(
    task: Testable, input: Mapping[str, Any], script: Script, crash_at: int = 0
) -> World:
    check_options(script, Script)
    if not isinstance(task, (Task, Conversation)) or not isinstance(input, Mapping):
        raise TypeError('expected an @app.task and its arguments by name: (task, {"name": value})')
    app, handler = _definition(task)
    world, plan = World(app._handlers, script, crash_at), task._fields
    if isinstance(handler, ConversationHandler):
        world.turn = ScriptedTurn(handler, script)
    elif names := script.keys() & {"key", "state", "messages"}:
        raise TypeError(f"`{min(names)}` is for conversations, and {task.name} is a task")
    run, cancel = world.run, script.get("cancel")
    try:
        last = await _run_chain(world, handler, plan, handler.arguments((), input), cancel)
        run.journal, run.elapsed = last.function.journal, world.clock.now - world.start
        run.status, run.error = last.status or "blocked", last.exception
        run.published, run.labels = last.published.values, last.published.labels
        if world.turn:
            run.state = world.turn.state(run.status, has_effects=bool(run.effects or run.started))
            world.turn.check_budget(run.cost)
        if last.output is not None:
            run.output = decode(last.output, handler.output_type, "result", may_guess=True)
        if not run.error and run.status != "completed" and last.reason != _CANCEL:
            result: Any = {"task": last.id, "status": run.status, "error": {"message": last.reason}}
            run.error = (TaskFailed if run.status == "failed" else TaskCancelled)(result)
        if run.error and script.get("check", True):
            raise run.error
        if cancel is not None and run.cleanup_errors and script.get("check", True):
            raise AssertionError(f"the cleanup failed: {run.cleanup_errors[0]}")
    except Exception as error:
        if not crash_at and not isinstance(error, NotSimulated):
            world.check_names()
        raise
    if not crash_at:
        world.check_names()
        world.check_unused()
    return world


async def _run_chain(
    world: World, handler: StepHandler, fields: Json, args: Json, cancel: Duration | Cancel | None
) -> Simulation:
    """Runs a task and its continuations, and returns the last of them."""
    last: Simulation

    def ended(_: Simulation) -> None:
        nonlocal last
        if id := successor(last.output):
            last = last.continue_as(id)

    plan = fields | start_encoding(args)
    last = Simulation(world, "test", handler, plan, encode(args, "input"), ended)
    if cancel is not None:
        cancel = cancel if isinstance(cancel, Cancel) else Cancel(cancel)
        if cancel.mode not in ("halt", "undo"):
            raise NotSimulated(f"cancelling in the mode {cancel.mode!r}")
        undo = cancel.mode == "undo"
        world.clock.after(
            parse_duration(cancel.after), lambda: last.stop("cancelled", _CANCEL, undo=undo)
        )
    try:
        last.begin()
        if not await world.clock.run_until(lambda: not world.tasks or last.status == "blocked"):
            raise TaskStuck(
                f"the task waits for {', '.join(id for it in world.tasks for id in it.waits())}; "
                "script a response in `approvals`, `signals`, `inputs` or `callbacks`"
            )
    finally:
        await world.clock.close()
        for simulation in world.tasks:
            simulation.close()
        world.executor.close()
    if cancel is not None and last.reason != _CANCEL:
        world.missed.append("`cancel`")
    return last


def _observed(run: TaskRun) -> dict[str, Any]:
    """Parallel calls may run in another order after a crash, so the lists are sorted."""
    calls = {"effects": run.effects, "steps": run.steps, "started tasks": run.started}
    ordered = {k: sorted(v, key=lambda call: canonical(*call)) for k, v in calls.items()}
    outcome = {"error": repr(run.error), "status": run.status, "result": run.output}
    outcome |= {"published values": run.published, "labels": run.labels}
    return {**outcome, **ordered, "state": comparable(run.state)}


def _block(work: Coroutine[Any, Any, T]) -> T:
    if asyncio._get_running_loop():
        work.close()
        raise RuntimeError("an event loop is already running; await the `_async` version instead")
    return asyncio.run(work)

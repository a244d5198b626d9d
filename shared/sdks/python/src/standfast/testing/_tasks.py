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
from .._functions.identity import canonical
from ..definitions import Task
from ..errors import CallError
from ..types import Journal
from ._journal import MemoryJournal
from ._script import ReplayMismatch, Script, TaskRun
from ._simulation import Simulation
from ._world import World

T = TypeVar("T")


def run_task(
    task: Task[..., Any], input: Mapping[str, Any] = NO_INPUT, **script: Unpack[Script]
) -> TaskRun:
    """Runs a task to its end. `input` has its arguments by name.

    Steps run one at a time unless they are faked, and time is skipped. Leases, timeouts and the
    task's own retries are not applied.
    """
    return _block(run_task_async(task, input, **script))


def crash_test(
    task: Task[..., Any], input: Mapping[str, Any] = NO_INPUT, **script: Unpack[Script]
) -> TaskRun:
    """Like `run_task`, then reruns the task with a crash before and after each of its calls.

    Raises `AssertionError` if a crash changes the result, the steps or the effects. Fake the steps
    whose results vary between runs.
    """
    return _block(crash_test_async(task, input, **script))


def replay(task: Task[..., Any], recorded: Journal | str | os.PathLike[str]) -> None:
    """Raises `ReplayMismatch` unless the code can continue a recorded task. No step runs.

    `recorded` is a task ID, the result of `Client.journal`, or the `Path` of a JSON file with one.
    The journal lists open calls without their arguments, so only their IDs are checked.
    """
    _block(replay_async(task, recorded))


async def run_task_async(
    task: Task[..., Any], input: Mapping[str, Any] = NO_INPUT, **script: Unpack[Script]
) -> TaskRun:
    """Like `run_task`, on the current event loop."""
    return (await _simulate(task, input, script)).run


async def crash_test_async(
    task: Task[..., Any], input: Mapping[str, Any] = NO_INPUT, **script: Unpack[Script]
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


async def replay_async(task: Task[..., Any], recorded: Journal | str | os.PathLike[str]) -> None:
    """Like `replay`, on the current event loop."""
    if isinstance(recorded, os.PathLike):
        journal: Journal = json.loads(Path(recorded).read_bytes())
    elif isinstance(recorded, str):
        journal = await task._app.client._operations.journal(recorded)
    else:
        journal = recorded
    if journal["function"] != task.name:
        raise ValueError(f"the journal belongs to {journal['function']}, not to {task.name}")
    memory = MemoryJournal(task._handler, copy.deepcopy(journal))
    error = (await memory.attempt()).error
    if error and not isinstance(error, CallError):
        raise error
    assert memory.execution
    if unmade := memory.execution.history():
        raise ReplayMismatch(min(unmade), "is in the journal, but the code did not make it")


async def _simulate(
    task: Task[..., Any], input: Mapping[str, Any], script: Script, crash_at: int = 0
) -> World:
    check_options(script, Script)
    if not isinstance(task, Task) or not isinstance(input, Mapping):
        raise TypeError('expected an @app.task and its arguments by name: (task, {"name": value})')
    world = World(task._app._handlers, script, crash_at)
    run, args = world.run, task._handler.arguments((), input)
    try:
        while True:
            simulation = Simulation(world, task._handler, args, is_root=True)
            returned = await simulation.complete()
            if not (following := successor(returned.value)):
                break
            args = run.started.pop(int(following.removeprefix("test-")) - 1).args
        run.journal, run.elapsed = simulation.journal, world.now - world.start
        run.output, run.error = task._handler.result(returned.value), returned.error
        if run.error and script.get("check", True):
            raise run.error
    finally:
        if not crash_at:
            world.check_names()
    return world


def _observed(run: TaskRun) -> dict[str, Any]:
    """Parallel calls may run in another order after a crash, so the lists are sorted."""
    calls = {"effects": run.effects, "steps": run.steps, "started tasks": run.started}
    ordered = {k: sorted(v, key=lambda call: canonical(*call)) for k, v in calls.items()}
    return {"error": repr(run.error), "result": run.output, **ordered}


def _block(work: Coroutine[Any, Any, T]) -> T:
    if asyncio._get_running_loop():
        work.close()
        raise RuntimeError("an event loop is already running; await the `_async` version instead")
    return asyncio.run(work)

"""Runs and crashes tasks on the real engine."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Mapping
from typing import Any, TypeVar

from typing_extensions import Unpack

from .._client.plans import NO_INPUT, check_options
from .._codec import decode
from .._functions.handlers import StepHandler
from .._functions.identity import canonical
from .._functions.states import comparable
from ..app import App
from ..conversations import Conversation
from ..definitions import Task
from ._run import Run
from ._script import Script, TaskRun

T = TypeVar("T")
Testable = Task[..., Any] | Conversation[Any, Any, Any]


def run_task(
    task: Testable, input: Mapping[str, Any] = NO_INPUT, **script: Unpack[Script]
) -> TaskRun:
    """Runs a task to its end. `input` has its arguments by name.

    Steps really run unless they are faked, and time is skipped whenever the task waits. The rules
    are those of the real server, whose command is found as for `LocalServer`. Raises `TaskStuck`
    where the task would wait for an operator.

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
    return block(run_task_async(task, input, **script))


def crash_test(
    task: Testable, input: Mapping[str, Any] = NO_INPUT, **script: Unpack[Script]
) -> TaskRun:
    """Like `run_task`, then reruns the task with a crash before and after each of its calls.

    Raises `AssertionError` if a crash changes the result, the steps or the effects. Fake the steps
    whose results vary between runs.
    """
    return block(crash_test_async(task, input, **script))


async def run_task_async(
    task: Testable, input: Mapping[str, Any] = NO_INPUT, **script: Unpack[Script]
) -> TaskRun:
    """Like `run_task`, on the current event loop."""
    return (await _run(task, input, script)).run


async def crash_test_async(
    task: Testable, input: Mapping[str, Any] = NO_INPUT, **script: Unpack[Script]
) -> TaskRun:
    """Like `crash_test`, on the current event loop."""
    baseline = await _run(task, input, script)
    expected = _observed(baseline.run)
    for number, boundary in enumerate(baseline.boundaries, 1):
        crashed = await _run(task, input, {**script, "check": False}, number)
        for name, found in _observed(crashed.run).items():
            if found != expected[name]:
                raise AssertionError(
                    f"a crash {boundary} changed the {name} from {expected[name]!r} to {found!r}"
                ) from crashed.run.error
    return baseline.run


def definition(task: Testable) -> tuple[App, StepHandler]:
    if not task._app or not task._handler:
        raise TypeError(f"pass the @app.conversation that defines {task.name}, not a client's")
    return task._app, task._handler


async def _run(task: Testable, input: Mapping[str, Any], script: Script, crash_at: int = 0) -> Run:
    check_options(script, Script)
    if not isinstance(task, (Task, Conversation)) or not isinstance(input, Mapping):
        raise TypeError('expected an @app.task and its arguments by name: (task, {"name": value})')
    app, handler = definition(task)
    test, args = Run(dict(app._handlers), handler, script, crash_at), handler.arguments((), input)
    run, checks = test.run, script.get("check", True)
    try:
        await test.perform(task._fields, args)
        if test.turn:
            run.state = test.turn.decode(test.state)
        if test.output is not None:
            run.output = decode(test.output, handler.output_type, "result")
        if run.error and checks:
            raise run.error
        if script.get("cancel") is not None and run.cleanup_errors and checks:
            raise AssertionError(f"the cleanup failed: {run.cleanup_errors[0]}")
    except Exception:
        if not crash_at and test.has_begun:
            test.answers.check_names(app._handlers)
        raise
    if not crash_at:
        test.answers.check_names(app._handlers)
        test.answers.check_unused()
    return test


def _observed(run: TaskRun) -> dict[str, Any]:
    """Parallel calls may run in another order after a crash, so the lists are sorted."""
    calls = {"effects": run.effects, "steps": run.steps, "started tasks": run.started}
    ordered = {k: sorted(v, key=lambda call: canonical(*call)) for k, v in calls.items()}
    outcome = {"error": repr(run.error), "status": run.status, "result": run.output}
    outcome |= {"published values": run.published, "labels": run.labels}
    return {**outcome, **ordered, "state": comparable(run.state)}


def block(work: Coroutine[Any, Any, T]) -> T:
    if asyncio._get_running_loop():
        work.close()
        raise RuntimeError("an event loop is already running; await the `_async` version instead")
    return asyncio.run(work)

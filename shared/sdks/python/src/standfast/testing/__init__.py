"""Runs tasks and handlers in unit tests, without a server."""

from ._handlers import HandlerRun, RunOptions, run_handler, run_handler_async
from ._script import EXPIRE, Modify, Reject, ReplayMismatch, Script, StepRun, TaskRun, TaskStuck
from ._tasks import (
    crash_test,
    crash_test_async,
    replay,
    replay_async,
    run_task,
    run_task_async,
)

__all__ = [
    "EXPIRE",
    "HandlerRun",
    "Modify",
    "Reject",
    "ReplayMismatch",
    "RunOptions",
    "Script",
    "StepRun",
    "TaskRun",
    "TaskStuck",
    "crash_test",
    "crash_test_async",
    "replay",
    "replay_async",
    "run_handler",
    "run_handler_async",
    "run_task",
    "run_task_async",
]

"""Runs tasks and handlers in tests: in skipped time, or on a throwaway server."""

from ._handlers import HandlerRun, RunOptions, run_handler, run_handler_async
from ._replay import replay, replay_async
from ._script import (
    EXPIRE,
    After,
    Cancel,
    Modify,
    Reject,
    ReplayMismatch,
    Script,
    StepRun,
    TaskRun,
    TaskStuck,
    UnusedScript,
)
from ._server import LocalServer, local_server, server_fixture
from ._tasks import crash_test, crash_test_async, run_task, run_task_async

__all__ = [
    "EXPIRE",
    "After",
    "Cancel",
    "HandlerRun",
    "LocalServer",
    "Modify",
    "Reject",
    "ReplayMismatch",
    "RunOptions",
    "Script",
    "StepRun",
    "TaskRun",
    "TaskStuck",
    "UnusedScript",
    "crash_test",
    "crash_test_async",
    "local_server",
    "replay",
    "replay_async",
    "run_handler",
    "run_handler_async",
    "run_task",
    "run_task_async",
    "server_fixture",
]

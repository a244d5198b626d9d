"""The inputs and results of a task's test run."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any, NamedTuple

from typing_extensions import TypedDict

from ..types import Journal

EXPIRE: Any = object()
"""A scripted approval, input or signal that never arrives, so that the wait times out."""


@dataclass(frozen=True)
class Reject:
    """Rejects an approval or an input request."""

    note: str | None = None
    by: str = "user:test"


@dataclass(frozen=True)
class Modify:
    """Approves a step with other arguments."""

    args: Mapping[str, Any]


class Script(TypedDict, total=False):
    """The environment of a task under test. A key is a definition, its name or a call's ID."""

    #: Replaces steps and child tasks, with a function that takes the same arguments or with a list
    #: of successive results. An exception in the list is raised.
    fakes: Mapping[Any, Any]
    #: `True`, `False`, `Reject`, `Modify` or `EXPIRE`, or a list of them for successive calls.
    approvals: Mapping[Any, Any]
    #: The successive payloads of each signal.
    signals: Mapping[str, Sequence[Any]]
    #: The successive answers to input requests.
    inputs: Sequence[Any]
    #: The time at which the task starts.
    now: datetime
    #: If false, the task's exception is returned as `error` instead of raised.
    check: bool


class StepRun(NamedTuple):
    """A step or task that was called, with its arguments as JSON."""

    name: str
    args: Any


@dataclass
class TaskRun:
    """The outcome of a test run. The lists include child tasks."""

    #: The task's journal, for `replay`. After `continue_as_new`, that of the last task.
    journal: Journal = field(init=False)
    output: Any = None
    error: BaseException | None = None
    #: One item for each attempt of a step, in order.
    steps: list[StepRun] = field(default_factory=list)
    #: The steps that declare an effect, and the requests of `attempt.effect`.
    effects: list[StepRun] = field(default_factory=list)
    #: The detached tasks that were started. They are not run.
    started: list[StepRun] = field(default_factory=list)
    checkpoints: list[str] = field(default_factory=list)
    logs: list[str] = field(default_factory=list)
    #: The values passed to `attempt.emit`, including those of failed attempts.
    chunks: list[Any] = field(default_factory=list)
    #: The last version passed to `attempt.source`, by name.
    sources: dict[str, str] = field(default_factory=dict)
    cost: dict[str, float] = field(default_factory=dict)
    #: The time that was skipped.
    elapsed: timedelta = timedelta()


class ReplayMismatch(AssertionError):
    """The code does not make the calls that its journal records."""

    def __init__(self, step: str, detail: str) -> None:
        super().__init__(f"call {step} {detail}")
        self.step = step


class TaskStuck(AssertionError):
    """The task waits for something that the test does not provide, such as an approval."""

"""The inputs and results of a task's test run."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any, Literal, NamedTuple
from uuid import UUID

from typing_extensions import TypedDict

from ..types import Duration, Journal

EXPIRE: Any = object()
"""A scripted approval, input or signal that never arrives, so that the wait times out."""


@dataclass(frozen=True)
class Reject:
    """Rejects an approval, or skips an input request."""

    note: str | None = None
    by: str = "user:test"


@dataclass(frozen=True)
class Modify:
    """Approves a step with other arguments."""

    args: Mapping[str, Any]


@dataclass(frozen=True)
class After:
    """Delays a scripted item: `After("2h", payload)`.

    A signal or message is sent that long after the task starts. An approval, an answer or a
    callback arrives that long after its wait begins, and a fake takes that long.
    """

    delay: Duration
    value: Any = None


@dataclass(frozen=True)
class Cancel:
    """Cancels the task this long after it starts. `mode` is that of `TaskHandle.cancel`."""

    after: Duration
    mode: Literal["halt", "drain", "undo"] = "halt"


class Script(TypedDict, total=False):
    """The environment of a task under test. A key is a definition, its name or a call's ID.

    A fake or approval fails the test if its name matches no step that was defined or called. So
    does a cancelled run whose cleanup makes a refused call, unless `check` is false.

    A wait that gets `EXPIRE`, or has no answer left, raises `Expired` when it expires. If it has no
    expiry, the test fails with `TaskStuck`.
    """

    #: Replaces steps and child tasks, with a function that takes the same arguments or with a list
    #: of successive results. An exception in the list is raised. A failed `assert` ends the test.
    fakes: Mapping[Any, Any]
    #: `True`, `False`, `Reject`, `Modify` or `EXPIRE`, or a list of them for successive calls.
    #: Each stands for the whole quorum.
    approvals: Mapping[Any, Any]
    #: The successive payloads of each signal. They match any key and any sender.
    signals: Mapping[str, Sequence[Any]]
    #: The successive answers to input requests.
    inputs: Sequence[Any]
    #: The body that is posted to each callback, or `EXPIRE`, in the order of their waits.
    callbacks: Sequence[Any]
    #: The task's tenant and end user. The defaults are those of `acting_for`.
    tenant: str | int | UUID
    user: str | int | UUID
    #: When to cancel the task. The run then ends with the status `cancelled` instead of raising.
    cancel: Duration | Cancel
    #: The time at which the task starts.
    now: datetime
    #: If false, the task's exception is returned as `error` instead of raised.
    check: bool
    #: For a conversation: its key, and its state before the turn, which is not modified.
    key: str | int | UUID
    state: Any
    #: For a conversation with `busy="steer"`: the messages that arrive during the turn.
    messages: Sequence[Any]


class StepRun(NamedTuple):
    """A step or task that was called, with its arguments as JSON."""

    name: str
    args: Any


@dataclass
class TaskRun:
    """The outcome of a test run. The lists include child tasks."""

    #: The task's journal, for `replay`. After `continue_as_new`, that of the last task.
    journal: Journal = field(init=False)
    #: A task is `blocked` by an exception of its own code, unless it has `on_failure="fail"`.
    status: Literal["completed", "blocked", "failed", "cancelled"] = "completed"
    output: Any = None
    error: BaseException | None = None
    #: Why the cleanup of a cancelled or failed task did not finish, such as a refused call.
    cleanup_errors: list[str] = field(default_factory=list)
    #: One item for each attempt of a step, in order.
    steps: list[StepRun] = field(default_factory=list)
    #: The steps that declare an effect, and the requests of `attempt.effect`.
    effects: list[StepRun] = field(default_factory=list)
    #: The detached tasks that were started. They are not run.
    started: list[StepRun] = field(default_factory=list)
    #: The published values and the labels at the end, without those of child tasks.
    published: dict[str, Any] = field(default_factory=dict)
    labels: dict[str, str] = field(default_factory=dict)
    checkpoints: list[str] = field(default_factory=list)
    #: The next action of the last checkpoint.
    next_action: str | None = None
    #: The files that steps and checkpoints stored, by `STEP/NAME`.
    artifacts: dict[str, bytes] = field(default_factory=dict)
    logs: list[str] = field(default_factory=list)
    #: The values passed to `attempt.emit`, including those of failed attempts.
    chunks: list[Any] = field(default_factory=list)
    #: The last version passed to `attempt.source`, by name.
    sources: dict[str, str] = field(default_factory=dict)
    cost: dict[str, float] = field(default_factory=dict)
    #: The time that was skipped.
    elapsed: timedelta = timedelta()
    #: The state of a conversation after the turn.
    state: Any = None


class ReplayMismatch(AssertionError):
    """The code does not make the calls that its journal records."""

    def __init__(self, step: str, detail: str) -> None:
        super().__init__(f"call {step} {detail}")
        self.step = step


class TaskStuck(AssertionError):
    """The task waits for an operator, or for an answer or signal that the test does not provide."""


class UnusedScript(UserWarning):
    """The task ended without using a scripted approval, signal, answer or cancellation."""

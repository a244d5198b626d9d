"""The options of tasks, steps and schedules."""

from collections.abc import Callable, Mapping, Sequence
from datetime import datetime, timedelta, tzinfo
from typing import Any, Literal

from typing_extensions import NotRequired, TypedDict

Duration = float | str | timedelta
"""Seconds, a string such as `"1h30m"`, or a `timedelta`."""


class ConcurrencyLimit(TypedDict):
    """Limits how many steps with the same key run at once, across all tasks and workers."""

    max: int
    #: The default is the handler's name. Templates can read `args.NAME` and `input.NAME`.
    key: NotRequired[str]
    #: One limit for all tenants together. By default, each tenant has its own.
    shared: NotRequired[bool]


class RateLimit(TypedDict):
    """Limits how often steps with the same key start, across all tasks and workers."""

    #: The total weight that may start within any period.
    limit: int
    #: A duration, or `second`, `minute`, `hour` or `day`.
    per: Duration
    #: The default is the handler's name. Templates can read `args.NAME` and `input.NAME`.
    key: NotRequired[str]
    #: The weight that may start at once. The default is `limit`.
    burst: NotRequired[int]
    #: The weight of one attempt, or a template for it. The default is 1.
    weight: NotRequired[int | str]
    #: One limit for all tenants together. By default, each tenant has its own.
    shared: NotRequired[bool]


class Singleton(TypedDict, total=False):
    """Allows one unfinished task per key."""

    #: By default, all tasks of a kind share one key. Templates can read `input.NAME`.
    key: str
    #: If another task has the key: raise `AlreadyRunning` (the default), cancel that task, or
    #: return its handle.
    mode: Literal["skip", "replace", "join"]


class Debounce(TypedDict):
    """Runs only the last of several submissions in quick succession."""

    #: How long a task waits for a newer one to replace it.
    period: Duration
    #: By default, all tasks of a kind share one key. Templates can read `input.NAME`.
    key: NotRequired[str]
    #: The longest delay after the first submission of a series.
    max: NotRequired[Duration]


DelayedStart = TypedDict(
    "DelayedStart", {"in": Duration, "at": datetime | str, "expires": Duration}, total=False
)
"""A delay or a time. The task is cancelled if no step has started `expires` after that."""


class ScheduleOptions(TypedDict, total=False):
    """When a schedule runs, and with what input. Set either `cron` or `every`."""

    cron: str
    every: Duration
    #: An IANA time zone, by name or as a `ZoneInfo`. The default is UTC.
    timezone: str | tzinfo
    #: Applies while the previous run is unfinished. The default is `skip`, or `queue` with `all`.
    overlap: Literal["skip", "queue", "replace", "allow"]
    #: Which missed runs to start. The default is `latest`.
    catch_up: Literal["none", "latest", "all"]
    #: The maximum delay that is added to each run.
    jitter: Duration
    #: The input of each run. Templates can read `schedule.time` and `schedule.name`.
    input: Mapping[str, Any]


class ScheduleDefinition(ScheduleOptions, total=False):
    """A schedule. Set either `function` or `plan`."""

    function: str
    plan: Mapping[str, Any]


class _StepFlow(TypedDict, total=False):
    #: A number is the maximum number of running steps of this handler.
    concurrency: int | ConcurrencyLimit
    rate: RateLimit
    #: From 0 (the default) to 9 (most urgent).
    priority: int


class _TaskFlow(_StepFlow, total=False):
    #: A key such as a tenant's ID, or a template for it. Tasks with different keys take turns.
    fairness: str
    #: A string is the mode (`skip`, `replace` or `join`), or else the key.
    singleton: bool | str | Singleton
    #: A duration is the period.
    debounce: Duration | Debounce
    #: Delays the start by a duration, or until a time. A naive `datetime` is in local time.
    start: Duration | datetime | DelayedStart


class _PlanOptions(_TaskFlow, total=False):
    goal: str
    labels: Mapping[str, str]
    #: Changes only the terms and limits that it names. The others come from the definition.
    lease: Mapping[str, Any]
    #: With a duration or a time, the task fails when the deadline passes.
    deadline: Duration | datetime | Mapping[str, Any]
    retention: Duration
    #: Who answers for the task, such as `user:ana`. The default is the caller who starts it.
    owner: str
    #: Who may also pause, cancel and repair it.
    operators: str | Sequence[str]
    approvers: str | Sequence[str]
    viewers: str | Sequence[str]
    #: A CEL condition such as `steps.main.output.ok`. While it is false, the task cannot complete.
    complete_when: str
    #: The artifacts without which the task cannot complete, as `STEP/NAME`.
    artifacts: str | Sequence[str]
    #: Adds the result to the `task.completed` event, which every subscriber can read.
    publish_result: bool


class _AnnouncedOptions(_StepFlow, total=False):
    """A worker announces these, so that they apply to every use of a step."""

    approval: bool | Mapping[str, Any]
    #: A string is the effect's class, such as `irreversible`.
    effect: str | Mapping[str, Any]
    #: Gives the step the task's directory as `attempt.workspace`.
    workspace: bool
    #: Masks values for operators: `True` for all, or field names at any depth. `args` and `result`
    #: stand for all arguments and the whole result.
    sensitive: bool | Sequence[str]


class _StepFields(_AnnouncedOptions, total=False):
    #: By default, a task's step runs in the process of that task.
    queue: str
    #: A number is the maximum number of attempts.
    retry: int | Mapping[str, Any]
    #: A duration limits each attempt.
    timeout: Duration | Mapping[str, Any]
    #: The most that one attempt costs, such as `{"usd": 0.4}`. It is charged if none is reported.
    cost: Mapping[str, Any]


ANNOUNCED_OPTIONS = (*_AnnouncedOptions.__annotations__, "undo")
STEP_FIELDS = (*_StepFields.__annotations__, "undo")
"""The options that become fields of a plan's step."""


class StartOptions(_PlanOptions, _StepFields, total=False):
    """Options of `start`. A mapping has the same form as the plan field of that name."""

    undo: Mapping[str, Any]
    #: Accept the task even if no worker has announced the handler yet.
    wait_for_handlers: bool


class TaskOptions(_PlanOptions, total=False):
    """Options of a durable function. A mapping has the same form as the plan field of that name."""

    queue: str
    #: Applies to exceptions in the function's own code. A number is the maximum number of attempts.
    retry: int | Mapping[str, Any]
    #: A duration limits how long the function's own code may run between calls.
    timeout: Duration | Mapping[str, Any]
    approval: bool | Mapping[str, Any]
    #: As for a step. `True` and field names also apply to its calls.
    sensitive: bool | Sequence[str]
    #: By default, a function that fails blocks its task until an operator decides.
    on_failure: Literal["fail", "pause"]
    #: Accept handlers that no worker has announced yet. The default for `Task.start` is true.
    wait_for_handlers: bool


class StepOptions(_StepFields, total=False):
    """Options of a step. A mapping has the same form as the plan field of that name."""

    #: A step that reverses the effect. It receives this step's result.
    undo: Callable[[Any], Any]
    #: Raise `StepFailed` in the task when no retries are left, instead of blocking the task.
    raise_on_failure: bool
    #: Stop the running step when its caller cancels it. A step with an effect still finishes.
    interruptible: bool


class AcceptanceOptions(TypedDict, total=False):
    """The conditions for a task's result. Set `check`, `review` or both."""

    #: A step that receives the result. It returns `None` or `True`, or else feedback or `False`.
    check: Callable[[Any], Any]
    #: Asks a reviewer once the check has passed. A mapping has the form of `approval`.
    review: bool | Mapping[str, Any]
    #: The task is blocked after this many rejections. The default is 3.
    rounds: int


class SignalOptions(TypedDict, total=False):
    """Options of `start_or_signal`."""

    #: The arguments of the task by name, if it has to be started.
    input: Mapping[str, Any]
    #: The deduplication ID.
    id: str | int
    #: How long the signal waits for the task to receive it. The default is seven days.
    keep: Duration
    #: A group of yours whose keys to use. An admin can name any principal.
    to: str

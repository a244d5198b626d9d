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

    #: By default, all tasks of a kind share one key, or with `join`, those with equal arguments.
    #: Templates can read `input.NAME`.
    key: str
    #: If another task has the key: raise `AlreadyRunning` (the default), cancel that task, or
    #: return its handle.
    mode: Literal["skip", "replace", "join"]


class Debounce(TypedDict):
    """Runs only the last of several submissions in quick succession."""

    #: How long a task waits for a newer one to replace it.
    period: Duration
    #: The default is the task's arguments. Templates can read `input.NAME`.
    key: NotRequired[str]
    #: The longest delay after the first submission of a series.
    max: NotRequired[Duration]


DelayedStart = TypedDict(
    "DelayedStart", {"in": Duration, "at": datetime | str, "expires": Duration}, total=False
)
"""A delay or a time. The task is cancelled if no step has started `expires` after that."""


class ScheduleOptions(TypedDict, total=False):
    """When a schedule runs, and with what input. Set either `cron` or `every`.

    For `@app.task(cron=…)`, each worker creates or updates the schedule `TASK` when it starts, or
    `APP.TASK` in a named app. Its token needs the `submit` permission, as with the roles `worker`
    and `publisher`. If the server rejects the token or the schedule, `App.run` raises `ApiError`. A
    schedule belongs to the principal that created it, so give all of an app's workers the same one.

    A paused schedule stays paused. Deploying a build without the `cron` deletes the schedule.
    """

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
    #: A number is the maximum that run at once. A task counts until it ends.
    concurrency: int | ConcurrencyLimit
    #: Limits how often attempts start.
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
    #: A description of the task, for lists and the console.
    goal: str
    #: Names and values by which you can filter tasks.
    labels: Mapping[str, str]
    #: The budget and permissions, such as `{"limits": {"usd": 2}}`. A call can add terms and
    #: lower limits. The others come from the definition.
    lease: Mapping[str, Any]
    #: With a duration or a time, the task fails when the deadline passes.
    deadline: Duration | datetime | Mapping[str, Any]
    #: How long the task is kept after it ends.
    retention: Duration
    #: Who answers for the task, such as `user:ana`. The default is the caller who starts it.
    #: Naming another owner needs the permission to submit for them.
    owner: str
    #: Who may also pause, cancel and repair it.
    operators: str | Sequence[str]
    #: Who may answer its approval requests.
    approvers: str | Sequence[str]
    #: Who may also read it.
    viewers: str | Sequence[str]
    #: A CEL condition on the result, such as `steps.main.output.ok`. If it is false when the
    #: function returns, the task is blocked.
    complete_when: str
    #: The artifacts without which the task cannot complete, as `STEP/NAME`.
    #: One of a checkpoint is named like `checkpoint.drafted-1/report.md`.
    artifacts: str | Sequence[str]
    #: Adds the result to the `task.completed` event, which every subscriber can read.
    publish_result: bool


class _AnnouncedOptions(_StepFlow, total=False):
    """A worker announces these, so that they apply to every use of a step."""

    #: Requires an approval of the arguments, and implies `effect="irreversible"`. With
    #: `{"if": "args.cents > 500"}`, it asks unless that condition is false.
    approval: bool | Mapping[str, Any]
    #: A string is the effect's class, such as `irreversible`.
    effect: str | Mapping[str, Any]
    #: Sends the effect at most once for a key such as `"refund:${{ args.order }}"`, across all
    #: tasks of the app and tenant. A repeat gets the receipt, and a different request is held.
    #: `{"key": …, "for": "24h"}` frees the key after that time. Implies `effect="irreversible"`.
    once: str | Mapping[str, Any]
    #: Provides the task's directory as `attempt.workspace`.
    workspace: bool
    #: Masks values for operators: `True` for all, or field names at any depth. `args` and `result`
    #: stand for all arguments and the whole result.
    sensitive: bool | Sequence[str]


class _StepFields(_AnnouncedOptions, total=False):
    #: Sends the step through that queue. Otherwise it runs in the process of its task.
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
    """Options of a durable function. A mapping has the same form as the plan field of that name.

    `singleton`, `debounce` and `start` also apply when another task starts this one with
    `Task.start`. There, a skipped singleton raises `CallError`. A child task competes for its
    singleton key too, but starts at once, so passing it `debounce` or `start` raises `UsageError`.
    """

    #: The default is the app's queue.
    queue: str
    #: Applies to exceptions in the function's own code. A number is the maximum number of attempts.
    retry: int | Mapping[str, Any]
    #: A duration limits how long the function's own code may run between calls.
    timeout: Duration | Mapping[str, Any]
    #: Requires an approval before the function runs.
    approval: bool | Mapping[str, Any]
    #: As for a step. `True` and field names also apply to its calls.
    sensitive: bool | Sequence[str]
    #: By default, a function that fails blocks its task until an operator decides.
    on_failure: Literal["fail", "pause"]
    #: Accept handlers that no worker has announced yet. The default for `Task.start` is true.
    wait_for_handlers: bool


class StepOptions(_StepFields, total=False):
    """Options of a step. A mapping has the same form as the plan field of that name.

    A definition's `approval`, `effect`, `once`, `undo`, `workspace`, `sensitive`, `concurrency`,
    `rate` and `priority` also apply when a plan or a client uses the step by name. No call can
    weaken them.

    **Sensitive fields.** With `sensitive=["card"]`, operators see `[masked]` wherever that value
    recurs in the job. A call can only add names. A name that the annotations rule out raises
    `ValueError`. Where any field is possible, as in an unannotated result, only a likely typo does.

    `result`, `status`, `journal` and a conversation's `state` return the real values to an auditor
    or admin, and raise `ApiError` for other tokens. Other reads and streams return masks.
    The step's errors and logs are hidden whole, also in the worker's own output. Anything that your
    code prints or adds to a span is not masked.
    """

    #: A step that reverses the effect. It receives this step's result.
    undo: Callable[[Any], Any]
    #: Raise `StepFailed` in the task when no retries are left, instead of blocking the task.
    raise_on_failure: bool
    #: Stop the running step when its caller cancels it or the task returns. A step with an effect
    #: still finishes. Agent adapters set this on model calls, unless their options turn it off.
    interruptible: bool
    #: The parameters that a deployment may change, such as `["prompt"]`. A call that an open task
    #: has already made keeps its old arguments and result. Any other change needs the old build.
    #: A step with an `effect` or `approval` has none.
    editable: Sequence[str]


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

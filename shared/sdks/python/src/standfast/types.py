"""Types of options and responses. At run time, all of them are plain dictionaries."""

from collections.abc import Callable, Mapping, Sequence
from datetime import datetime, timedelta, tzinfo
from typing import Any, Literal

from typing_extensions import NotRequired, TypedDict

Json = dict[str, Any]

Duration = float | str | timedelta
"""Seconds, a string such as `"1h30m"`, or a `timedelta`."""

TaskState = Literal[
    "queued", "running", "waiting", "blocked", "cancelling", "cancelled", "completed", "failed"
]
StepState = Literal[
    "pending", "ready", "running", "retrying", "held", "succeeded", "failed", "skipped", "cancelled"
]


class ConcurrencyLimit(TypedDict):
    """Limits how many steps with the same key run at once, across all tasks and workers."""

    max: int
    #: The default is the handler's name. Templates can read `args.NAME` and `input.NAME`.
    key: NotRequired[str]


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


class StartOptions(_TaskFlow, total=False):
    """Options of `start`. A mapping has the same form as the plan field of that name."""

    queue: str
    #: A number is the maximum number of attempts.
    retry: int | Mapping[str, Any]
    #: A duration limits each attempt.
    timeout: Duration | Mapping[str, Any]
    approval: bool | Mapping[str, Any]
    #: A string is the effect's class, such as `irreversible`.
    effect: str | Mapping[str, Any]
    undo: Mapping[str, Any]
    cost: Mapping[str, Any]
    goal: str
    labels: Mapping[str, str]
    lease: Mapping[str, Any]
    #: With a duration or a time, the task fails when the deadline passes.
    deadline: Duration | datetime | Mapping[str, Any]
    retention: Duration
    approvers: str | Sequence[str]
    #: Accept the task even if no worker has announced the handler yet.
    wait_for_handlers: bool


class TaskOptions(_TaskFlow, total=False):
    """Options of a durable function. A mapping has the same form as the plan field of that name."""

    queue: str
    #: Applies to exceptions in the function's own code. A number is the maximum number of attempts.
    retry: int | Mapping[str, Any]
    #: A duration limits how long the function's own code may run between calls.
    timeout: Duration | Mapping[str, Any]
    approval: bool | Mapping[str, Any]
    #: By default, a function that fails blocks its task until an operator decides.
    on_failure: Literal["fail", "pause"]
    goal: str
    labels: Mapping[str, str]
    lease: Mapping[str, Any]
    #: With a duration or a time, the task fails when the deadline passes.
    deadline: Duration | datetime | Mapping[str, Any]
    retention: Duration
    approvers: str | Sequence[str]
    #: Accept handlers that no worker has announced yet. The default for `Task.start` is true.
    wait_for_handlers: bool


class StepOptions(_StepFlow, total=False):
    """Options of a step. A mapping has the same form as the plan field of that name."""

    #: By default, a step runs in the process of the task that calls it.
    queue: str
    #: A number is the maximum number of attempts.
    retry: int | Mapping[str, Any]
    #: A duration limits each attempt.
    timeout: Duration | Mapping[str, Any]
    approval: bool | Mapping[str, Any]
    #: A string is the effect's class, such as `irreversible`.
    effect: str | Mapping[str, Any]
    #: The most that one attempt costs, such as `{"usd": 0.4}`.
    cost: Mapping[str, Any]
    #: A step that reverses the effect. It receives this step's result.
    undo: Callable[[Any], Any]
    #: Raise `StepFailed` in the task when no retries are left, instead of blocking the task.
    raise_on_failure: bool


class Journal(TypedDict):
    """A function's settled calls in order, and the IDs of its open calls."""

    function: str
    input: Any
    entries: list[Json]
    open: list[str]
    step: NotRequired[str]


class Submission(TypedDict):
    """The response to a submission. `created` is false for a repeated key or a joined task."""

    id: str
    created: bool
    state: TaskState
    url: str


class ErrorDetails(TypedDict):
    """The exception that a handler raised."""

    type: NotRequired[str]
    stack: NotRequired[str]
    cause: NotRequired[str]


class ResultError(ErrorDetails):
    """Why and where a task failed."""

    message: str
    reason: NotRequired[str]
    task: NotRequired[str]
    step: NotRequired[str]


class TaskResult(TypedDict):
    """A task's status, with its output or error once it has one."""

    task: str
    state: TaskState
    status: Literal["pending", "completed", "failed", "blocked", "cancelled"]
    output: NotRequired[Any]
    error: NotRequired[ResultError]


Failure = TypedDict(
    "Failure",
    {
        "class": str,
        "message": str,
        "at": str,
        "step": NotRequired[str],
        "error": NotRequired[ErrorDetails],
    },
)
"""The latest failure of a step or task."""

Hold = TypedDict(
    "Hold",
    {
        "class": Literal["waiting", "blocked"],
        "reason": str,
        "message": str,
        "since": str,
        "ends_by": list[str],
        "answers": list[dict[str, str]],
        "step": NotRequired[str],
        "errors": NotRequired[list[dict[str, str]]],
        "deadline": NotRequired[str],
        "then": NotRequired[str],
        "effect": NotRequired[dict[str, str]],
        "suggested": NotRequired[str],
    },
)
"""What a task or step waits for, and the possible answers."""


class Limit(TypedDict):
    """One limit of a lease. Amounts are in millionths."""

    meter: str
    spent_micros: int
    reserved_micros: int
    then: str
    ask_micros: NotRequired[int]
    limit_micros: NotRequired[int]


class Lease(TypedDict):
    """A task's permissions, budget and spending."""

    task: str
    leased: bool
    limits: list[Limit]
    spent_micros: dict[str, int]
    over: NotRequired[bool]
    ends_at: NotRequired[str]
    tools: NotRequired[list[str]]
    effects: NotRequired[list[str]]


class TaskChange(TypedDict):
    """A task's state after a stop, pause, resume or rewind."""

    id: str
    state: TaskState
    changed: NotRequired[bool]
    pause: NotRequired[Json]
    stop: NotRequired[Json]


class Task(TypedDict):
    """A task. `steps` counts its steps by state."""

    id: str
    kind: str
    goal: str
    state: TaskState
    owner: str
    labels: dict[str, str]
    created_at: str
    changed_at: str
    steps: dict[str, int]
    attempts: int
    cost_usd_micros: int
    holds: list[Hold]
    ended_at: NotRequired[str]
    stalled: NotRequired[bool]
    waiting_for: NotRequired[str]
    operators: NotRequired[list[str]]
    approvers: NotRequired[list[str]]
    viewers: NotRequired[list[str]]
    parent: NotRequired[Json]
    forked_from: NotRequired[Json]
    limits: NotRequired[list[Limit]]
    deadline: NotRequired[str]
    checkpoint: NotRequired[str]
    pause: NotRequired[Json]
    stop: NotRequired[Json]
    failure: NotRequired[Failure]


class Artifact(TypedDict):
    """A file that a step stored."""

    step: str
    name: str
    bytes: int
    url: str


Step = TypedDict(
    "Step",
    {
        "id": str,
        "uses": str,
        "queue": str,
        "state": StepState,
        "round": int,
        "attempt": int,
        "charged": int,
        "needs": list[str],
        "since": str,
        "artifacts": list[Artifact],
        "cost_usd_micros": int,
        "input": NotRequired[Any],
        "output": NotRequired[Any],
        "attempts_max": NotRequired[int],
        "started_at": NotRequired[str],
        "ended_at": NotRequired[str],
        "attempt_ended_at": NotRequired[str],
        "retry_at": NotRequired[str],
        "worker": NotRequired[str],
        "waiting_for": NotRequired[str],
        "throttled_by": NotRequired[str],
        "stalled": NotRequired[bool],
        "summary": NotRequired[str],
        "failure": NotRequired[Failure],
        "hold": NotRequired[Hold],
        "children": NotRequired[dict[str, int]],
        "finally": NotRequired[bool],
    },
)
"""A step of a task."""


class Event(TypedDict):
    """An entry in a task's history."""

    sequence: int
    at: str
    type: str
    actor: str
    data: Any
    step: NotRequired[str]


class Explanation(TypedDict):
    """A task's status, blockers and side effects. Each section has readable `text`."""

    task: Json
    stands: Json
    why: Json
    next: Json
    landed: Json
    open: Json
    stop_now: Json
    below: NotRequired[dict[str, int]]


class InboxItem(TypedDict):
    """A hold that the caller may answer. An approval's digest is in `question`."""

    task: str
    kind: str
    goal: str
    owner: str
    hold: Hold
    question: NotRequired[Json]


class Answered(TypedDict):
    """The state after an answer."""

    task: str
    answer: str
    state: TaskState
    step: NotRequired[str]
    step_state: NotRequired[StepState]


class Signaled(TypedDict):
    """The recipient of a signal (`task` and `became`), or of a broadcast (`tasks`)."""

    task: NotRequired[str]
    became: NotRequired[str]
    tasks: NotRequired[list[str]]


class WorkerInfo(TypedDict):
    """An online worker."""

    worker: str
    queues: list[str]
    handlers: list[str]
    host: NotRequired[str]
    pid: NotRequired[int]
    running: NotRequired[int]
    concurrency: NotRequired[int]
    principal: NotRequired[str]
    unsubscribed: NotRequired[list[str]]


class Queue(TypedDict):
    """A queue's backlog, workers and recent throughput."""

    queue: str
    ready: int
    workers: int
    minutes: list[Json]
    oldest_ready_ms: NotRequired[int]
    #: The number of steps that wait for a concurrency or rate limit.
    throttled: int
    paused: bool
    max_depth: NotRequired[int]


class FlowLimit(TypedDict):
    """A concurrency or rate limit that is in use, or that an operator has set."""

    kind: Literal["concurrency", "rate"]
    key: str
    #: For example, `5 at a time` or `100 per 1m`.
    allows: str
    overridden: bool
    #: The number of running steps, or the weight that started within the last period.
    used: int
    waiting: int
    #: Up to 20 steps that hold a concurrency slot, as `TASK/STEP`.
    holders: list[str]
    backoff_until: NotRequired[str]


class FlowLimits(TypedDict):
    """Up to 1,000 limits, those with the most waiting steps first, and the number of all."""

    limits: list[FlowLimit]
    total: int


class ScheduledRun(TypedDict):
    """A run of a schedule. If it was skipped, `task` is the unfinished previous run."""

    time: str
    outcome: Literal["started", "skipped", "failed"]
    task: NotRequired[str]
    error: NotRequired[str]


class Schedule(TypedDict):
    """A schedule and its state."""

    name: str
    definition: Json
    #: The function's name or the plan's kind.
    starts: str
    created_by: str
    paused: bool
    #: The next five run times, without jitter. Empty while it is paused.
    next_runs: list[str]
    last_run: NotRequired[ScheduledRun]


class Trigger(TypedDict):
    """An event trigger."""

    name: str
    definition: Json
    #: The function's name or the plan's kind.
    starts: str
    created_by: str


class Triggered(TypedDict):
    """The outcome of an event. `task` is absent if the trigger's condition was false."""

    created: bool
    task: NotRequired[str]


class KindReport(TypedDict):
    """Totals for the tasks of one kind."""

    kind: str
    completed: int
    failed: int
    cancelled: int
    open: int
    cost_usd_micros: int
    attempts: int
    attempts_lost: int
    waited_for_people_ms: int


class CheckpointPage(TypedDict):
    """One page of a task's checkpoints."""

    checkpoints: list[Json]
    next_cursor: NotRequired[str]


class RewindPlan(TypedDict):
    """The preview of a rewind."""

    digest: str
    steps: list[str]
    withdrawn: NotRequired[list[str]]
    kept: int
    effects: list[Json]
    reopens: bool
    tasks: NotRequired[list[Json]]


class ForkPlan(TypedDict):
    """The preview of a fork."""

    checkpoint: int
    kept: list[str]
    steps: list[str]
    effects: list[Json]
    continues: NotRequired[bool]


class RewindCount(TypedDict):
    """The preview of a bulk rewind."""

    tasks: int
    ended: int
    steps: int
    effects: int
    refused: list[Json]
    now: str


class Rewound(TypedDict):
    """The outcome of a bulk rewind."""

    rewound: int
    refused: list[Json]


class VerifyReport(TypedDict):
    """Whether a task's records match its history."""

    ok: bool
    events: int
    fault: NotRequired[Json]
    faults: NotRequired[list[Json]]


class RepairReport(TypedDict):
    """The records that a repair restored."""

    restored: list[str]
    copies: list[str]
    verified: VerifyReport

"""The API's responses."""

from typing import Any, Literal

from typing_extensions import NotRequired, TypedDict

Json = dict[str, Any]

TaskState = Literal[
    "queued", "running", "waiting", "blocked", "cancelling", "cancelled", "completed", "failed"
]
StepState = Literal[
    "pending", "ready", "running", "retrying", "held", "succeeded", "failed", "skipped", "cancelled"
]


class Journal(TypedDict):
    """A function's settled calls in order, and the IDs of its open calls."""

    function: str
    input: Any
    entries: list[Json]
    open: list[str]
    step: NotRequired[str]
    #: The version of the replay rules under which it was recorded. The default is 1.
    runtime: NotRequired[int]
    tenant: NotRequired[str]
    user: NotRequired[str]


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
        "digest": NotRequired[str],
    },
)
"""What a task or step waits for, and the possible answers. `digest` binds an answer to it."""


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
    data: NotRequired[list[str]]
    standing: NotRequired[list[str]]


class StandingApproval(TypedDict):
    """A tool that is approved for the rest of a task."""

    tool: str
    by: str
    at: str


class Purged(TypedDict):
    """The result of a purge. If `pending` is 1, a scheduler deletes the task's remaining data."""

    purged: int
    pending: int


class Source(TypedDict):
    """The announced version of a data source."""

    name: str
    version: str
    announced_at: str


class TaskChange(TypedDict):
    """A task's state after a stop, pause, resume or rewind."""

    id: str
    state: TaskState
    changed: NotRequired[bool]
    pause: NotRequired[Json]
    stop: NotRequired[Json]


class Lineage(TypedDict):
    """A task's position in a chain of tasks that continued as new."""

    #: The job's ID, which is retained as long as the chain.
    first: str
    #: Counts from 1.
    generation: int
    previous: NotRequired[str]
    next: NotRequired[str]
    #: Lists omit it for an earlier generation.
    latest: NotRequired[str]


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
    tenant: NotRequired[str]
    stalled: NotRequired[bool]
    waiting_for: NotRequired[str]
    operators: NotRequired[list[str]]
    approvers: NotRequired[list[str]]
    viewers: NotRequired[list[str]]
    parent: NotRequired[Json]
    forked_from: NotRequired[Json]
    lineage: NotRequired[Lineage]
    limits: NotRequired[list[Limit]]
    deadline: NotRequired[str]
    checkpoint: NotRequired[str]
    #: What comes next, according to the last named checkpoint.
    next_action: NotRequired[str]
    pause: NotRequired[Json]
    stop: NotRequired[Json]
    failure: NotRequired[Failure]


Effect = TypedDict(
    "Effect",
    {
        "step": str,
        "name": str,
        "class": str,
        "generation": int,
        "key": str,
        "standing": Literal["in_flight", "uncertain", "landed", "not_landed"],
        "since": str,
        "worker": str,
        "attempt": int,
        "request_sha256": str,
        "request": NotRequired[Json],
        "receipt": NotRequired[Json],
        "target": NotRequired[str],
        "says": NotRequired[str],
        "how": NotRequired[str],
        "undone_at": NotRequired[str],
        "sent_by": NotRequired[str],
        "task": NotRequired[str],
        "answers": NotRequired[list[dict[str, str]]],
    },
)
"""A side effect. `request` and `receipt` have a `value`, or a `blob` if they are large.

For a child task, and after `continue_as_new`, a handle adds the `task` that `step` belongs to.
"""


class StopItem(TypedDict):
    """Something that a cancellation affects, with its state (`now`) and its outcome (`fate`)."""

    kind: str
    id: str
    now: str
    fate: str
    #: The child task or earlier generation that `step` belongs to.
    task: NotRequired[str]
    step: NotRequired[str]
    says: NotRequired[str]
    target: NotRequired[str]
    #: The handler that undoes the effect, and its position in the undo order.
    undo: NotRequired[str]
    position: NotRequired[int]


class StopPlan(TypedDict):
    """The preview of a cancellation."""

    id: str
    mode: str
    state: TaskState
    at: str
    #: Confirms the preview. Absent if the task changed too fast to be read consistently.
    digest: NotRequired[str]
    #: The number of items of each kind. `items` has up to 200 of each.
    counts: dict[str, int]
    items: list[StopItem]
    #: The open tasks that it has started detached. They keep running.
    detached: NotRequired[list[str]]
    text: list[str]


class HandedOver(TypedDict):
    """A task and its owner after a hand-over."""

    id: str
    owner: str
    state: TaskState


class StepChange(TypedDict):
    """The state after a step was taken over or escalated."""

    task: str
    step: str
    changed: bool
    state: TaskState
    step_state: StepState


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


class Question(TypedDict):
    """An open request for an approval or input."""

    task: str
    step: str
    reason: Literal["approval", "input"]
    #: The exact operation under review.
    asked: Json
    #: Pass it with `approve` or `modify`.
    digest: str
    by: list[str]
    quorum: int
    owner: bool
    since: str
    approved_by: NotRequired[list[str]]
    for_caller: NotRequired[bool]
    #: The keys of the effects that an earlier run has confirmed. An approval does not repeat them.
    confirmed_effects: NotRequired[list[str]]
    #: The keys of similar requests that may have been sent, whose results the code did not receive.
    related_effects: NotRequired[list[str]]
    #: With `evidence: "workspace"`, the latest changes to the files, each as `step` and `diff`.
    diffs: NotRequired[list[dict[str, str]]]
    expires_at: NotRequired[str]
    on_expiry: NotRequired[str]
    unattended: NotRequired[bool]
    undo: NotRequired[str]


class InboxItem(TypedDict):
    """A hold that the caller may answer. An approval's digest is in `question`."""

    task: str
    kind: str
    goal: str
    owner: str
    hold: Hold
    question: NotRequired[Question]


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
    #: With `keep` or `start`: `waiting`, `delivered` or `expired`.
    status: NotRequired[str]
    started: NotRequired[bool]
    duplicate: NotRequired[bool]
    #: Why it has not reached a task that waits for it.
    note: NotRequired[str]


class WorkerInfo(TypedDict):
    """An online worker."""

    worker: str
    queues: list[str]
    handlers: list[str]
    host: NotRequired[str]
    pid: NotRequired[int]
    build: NotRequired[str]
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
    warnings: NotRequired[list[str]]


class Trigger(TypedDict):
    """An event trigger."""

    name: str
    definition: Json
    #: The function's name or the plan's kind.
    starts: str
    created_by: str
    #: The path of its webhook.
    url: NotRequired[str]
    #: Why it rejects every event.
    error: NotRequired[str]


class Triggered(TypedDict):
    """The outcome of an event. `task` is absent if the trigger's condition was false."""

    created: bool
    task: NotRequired[str]
    #: The status of its signal.
    signal: NotRequired[str]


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
    #: The functions among `steps` that keep their calls, except the withdrawn ones.
    resumed: NotRequired[list[str]]
    #: The steps that will wait for a new approval.
    approvals: NotRequired[list[str]]
    #: The forks that inherited an effect that is undone.
    forks: NotRequired[list[str]]


class ForkPlan(TypedDict):
    """The preview of a fork."""

    checkpoint: int
    kept: list[str]
    steps: list[str]
    effects: list[Json]
    continues: NotRequired[bool]
    #: The steps that will wait for a new approval.
    approvals: NotRequired[list[str]]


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

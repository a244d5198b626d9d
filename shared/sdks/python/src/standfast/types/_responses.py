# Generated from the OpenAPI document by tests/scripts/sdk-clients. Do not edit.
"""The API's responses. The document at `/openapi.json` describes their fields."""

from typing import Any, Literal

from typing_extensions import NotRequired, TypedDict

Json = dict[str, Any]

TaskState = Literal[
    "queued", "running", "waiting", "blocked", "cancelling", "cancelled", "completed", "failed"
]


class Amended(TypedDict):
    """The result of amending a task."""

    changed: bool
    deadline: NotRequired[str]
    id: str
    state: TaskState


StepState = Literal[
    "pending", "ready", "running", "retrying", "held", "succeeded", "failed", "skipped", "cancelled"
]


class Answered(TypedDict):
    """The result of answering a hold."""

    answer: str
    state: TaskState
    step: NotRequired[str]
    step_state: NotRequired[StepState]
    task: str


class Artifact(TypedDict):
    """An immutable file produced by a step."""

    bytes: int
    name: str
    sha256: str
    step: str
    url: str


class CheckpointArtifact(TypedDict):
    """An artifact recorded in the history. A later round may have replaced it."""

    bytes: int
    name: str
    sha256: str


class NextEvent(TypedDict):
    """An event that came after a checkpoint."""

    sequence: int
    step: NotRequired[str]
    type: str


class CheckpointView(TypedDict):
    """A point in a task's history at which a step finished."""

    artifacts: NotRequired[list[CheckpointArtifact]]
    at: str
    effects_landed: int
    name: NotRequired[str]
    next: NotRequired[list[NextEvent]]
    next_action: NotRequired[str]
    round: int
    sequence: int
    state: StepState
    step: str


class CheckpointPage(TypedDict):
    """A page of checkpoints, oldest first. Even a short or empty page may have a `next_cursor`."""

    checkpoints: list[CheckpointView]
    next_cursor: NotRequired[str]


class Child(TypedDict):
    """A child task."""

    error: NotRequired[str]
    id: str
    index: int
    output: NotRequired[Any]
    state: TaskState


class Message(TypedDict):
    """A stored message."""

    encoding: NotRequired[str]
    expires_at: NotRequired[str]
    id: str
    key: str
    name: NotRequired[str]
    note: NotRequired[str]
    number: int
    payload: Any
    sensitive: NotRequired[bool]
    sent_at: str
    sent_by: str
    started: bool
    status: str
    task: NotRequired[str]
    trigger: NotRequired[str]


class ConversationEvent(TypedDict):
    """One server-sent event of a conversation's stream."""

    attempt: NotRequired[int]
    data: NotRequired[Any]
    id: str
    message: NotRequired[Message]
    state: NotRequired[str]
    step: NotRequired[str]
    turn: int
    type: str


class Limit(TypedDict):
    """One limit of a lease."""

    ask_micros: NotRequired[int]
    limit_micros: NotRequired[int]
    meter: str
    reserved_micros: int
    spent_micros: int
    then: str


class TurnView(TypedDict):
    """A turn of a conversation."""

    number: int
    state: NotRequired[TaskState]
    task: str


class ConversationInfo(TypedDict):
    """A conversation."""

    active_at: str
    busy: str
    closed_through: int
    expires_at: NotRequired[str]
    first_message: int
    key: str
    last_message: int
    limits: list[Limit]
    name: str
    owner: str
    status: str
    turn: NotRequired[TurnView]
    waiting: int


class AnswerView(TypedDict):
    """One possible answer to a hold."""

    answer: str
    command: str
    effect: str


class BlobView(TypedDict):
    """A reference to a value in blob storage."""

    bytes: int
    name: str
    sha256: str


class Exchange(TypedDict):
    """A request or receipt: either an inline `value` or a `blob` reference."""

    blob: NotRequired[BlobView]
    value: NotRequired[Any]


EffectStanding = Literal["in_flight", "uncertain", "landed", "not_landed"]
Effect = TypedDict(
    "Effect",
    {
        "answers": NotRequired[list[AnswerView]],
        "attempt": int,
        "class": str,
        "generation": int,
        "how": NotRequired[str],
        "intended_at": str,
        "key": str,
        "name": str,
        "receipt": NotRequired[Exchange],
        "request": NotRequired[Exchange],
        "request_sha256": str,
        "says": NotRequired[str],
        "send_before": str,
        "sent_by": NotRequired[str],
        "settled_by": str,
        "since": str,
        "standing": EffectStanding,
        "step": str,
        "target": NotRequired[str],
        "undone_at": NotRequired[str],
        "worker": str,
        "task": NotRequired[str],
    },
)
"""A side effect. A handle adds its `task` if that is a child task or another generation."""


class ErrorDetails(TypedDict):
    """An exception that a handler raised. The server shortens long values."""

    cause: NotRequired[str]
    data: NotRequired[Any]
    stack: NotRequired[str]
    type: NotRequired[str]


class Event(TypedDict):
    """An immutable event in a task's history."""

    actor: str
    at: str
    data: Any
    sequence: int
    step: NotRequired[str]
    type: str


class TasksBelow(TypedDict):
    """Totals for a task's descendants."""

    attempts: int
    landed: int
    open: int
    tasks: int
    unresolved: int


class LandedEffect(TypedDict):
    """A confirmed side effect."""

    at: str
    can_be_undone: NotRequired[bool]
    name: str
    receipt: NotRequired[Any]
    sent_by: NotRequired[str]
    step: str
    target: NotRequired[str]
    undone_at: NotRequired[str]


class Landed(TypedDict):
    """Confirmed side effects and artifacts."""

    artifacts: NotRequired[list[Artifact]]
    effects: NotRequired[list[LandedEffect]]
    text: list[str]


class NextStep(TypedDict):
    """An upcoming step."""

    after: NotRequired[str]
    step: str


class Next(TypedDict):
    """The next steps and timers."""

    at: NotRequired[str]
    steps: NotRequired[list[NextStep]]
    text: list[str]


class Open(TypedDict):
    """Pending side effects. Declared effects are identified as `STEP`, and others as
    `STEP/NAME`.
    """

    in_flight: NotRequired[list[str]]
    staged: NotRequired[list[str]]
    text: list[str]
    uncertain: NotRequired[list[str]]


class CurrentStep(TypedDict):
    """An active step."""

    attempt: int
    number: int
    since: str
    state: StepState
    step: str
    worker: NotRequired[str]


class StepCounts(TypedDict):
    """The number of steps in each state. The counts add up to `total`."""

    cancelled: int
    failed: int
    held: int
    pending: int
    ready: int
    retrying: int
    running: int
    skipped: int
    succeeded: int
    total: int


class StopView(TypedDict):
    """A recorded cancellation request. It cannot be withdrawn."""

    at: str
    by: str
    mode: str
    reason: NotRequired[str]


class Stands(TypedDict):
    """The task's status and progress."""

    attempts: int
    checkpoint: NotRequired[str]
    cost_usd_micros: int
    current: NotRequired[list[CurrentStep]]
    limit_usd_micros: NotRequired[int]
    since: str
    stalled: NotRequired[bool]
    state: TaskState
    steps: StepCounts
    stop: NotRequired[StopView]
    text: list[str]


StopMode = Literal["drain", "halt", "undo"]


class StopOutlook(TypedDict):
    """A cancellation preview for one mode."""

    digest: NotRequired[str]
    mode: StopMode
    text: str


StopNow = TypedDict(
    "StopNow",
    {
        "command": NotRequired[str],
        "finally": NotRequired[list[str]],
        "modes": NotRequired[list[StopOutlook]],
        "stays": NotRequired[list[str]],
        "text": list[str],
        "to_settle": NotRequired[list[str]],
        "told_to_end": NotRequired[list[str]],
        "will_not_happen": NotRequired[list[str]],
    },
)
"""A preview of cancelling the task now."""


class ForkOriginView(TypedDict):
    """The origin of a forked task."""

    checkpoint: int
    id: str
    step: NotRequired[str]


class ForkView(TypedDict):
    """A task that was forked from this one."""

    at: str
    checkpoint: int
    id: str


class ExplainedTask(TypedDict):
    """The task that an explanation describes."""

    at: str
    forked_from: NotRequired[ForkOriginView]
    forks: NotRequired[list[ForkView]]
    goal: str
    id: str
    kind: str
    owner: str
    text: list[str]


HoldClass = Literal["waiting", "blocked"]


class HeldEffectView(TypedDict):
    """The side effect that caused the hold."""

    earlier_request: NotRequired[str]
    key: str
    name: str
    request: NotRequired[str]


class Fault(TypedDict):
    """A validation error in a request."""

    message: str
    pointer: str


Hold = TypedDict(
    "Hold",
    {
        "answers": list[AnswerView],
        "call": NotRequired[str],
        "class": HoldClass,
        "deadline": NotRequired[str],
        "digest": NotRequired[str],
        "effect": NotRequired[HeldEffectView],
        "ends_by": list[str],
        "errors": NotRequired[list[Fault]],
        "message": str,
        "reason": str,
        "since": str,
        "step": NotRequired[str],
        "suggested": NotRequired[str],
        "then": NotRequired[str],
    },
)
"""The reason a task or step is on hold, and how to resolve it."""
Unattended = Literal["nobody", "no_scheduler"]


class FlowLimit(TypedDict):
    """A limit that is in use, or that an operator has set."""

    allows: str
    backoff_until: NotRequired[str]
    holders: list[str]
    key: str
    kind: str
    overridden: bool
    used: int
    waiting: int


WaitingFor = Literal["no_worker", "unsubscribed", "concurrency", "rate", "queue_paused"]


class NotStarting(TypedDict):
    """A step that is waiting to start."""

    is_worker_approver: NotRequired[bool]
    limit: NotRequired[FlowLimit]
    queue: str
    retry_at: NotRequired[str]
    since: str
    step: str
    waiting_for: NotRequired[WaitingFor]


class Why(TypedDict):
    """The reasons the task is not making progress."""

    holds: NotRequired[list[Hold]]
    text: list[str]
    unattended: NotRequired[Unattended]
    unreplicated: NotRequired[str]
    waiting: NotRequired[list[NotStarting]]


class Explanation(TypedDict):
    """An explanation of a task's current state, derived from stored data."""

    below: NotRequired[TasksBelow]
    landed: Landed
    next: Next
    open: Open
    stands: Stands
    stop_now: StopNow
    task: ExplainedTask
    why: Why


Failure = TypedDict(
    "Failure",
    {
        "at": str,
        "class": str,
        "error": NotRequired[ErrorDetails],
        "message": str,
        "step": NotRequired[str],
    },
)
"""The failure of an attempt, step or task."""


class FlowLimits(TypedDict):
    """The limits, those with the most waiting steps first."""

    limits: list[FlowLimit]
    total: int


class InheritedEffect(TypedDict):
    """A side effect inherited from the source task."""

    name: str
    step: str
    uncertain: NotRequired[bool]


class ForkPlan(TypedDict):
    """A preview of a fork."""

    approvals: NotRequired[list[str]]
    checkpoint: int
    continues: NotRequired[bool]
    effects: list[InheritedEffect]
    kept: list[str]
    steps: list[str]


class HandedOver(TypedDict):
    """The response to an ownership transfer. The request is idempotent."""

    id: str
    owner: str
    state: TaskState


class Asked(TypedDict):
    """The exact operation under review, with its description."""

    card: Any
    effect: NotRequired[Any]
    handler: str
    input: Any


class WorkspaceDiff(TypedDict):
    """The changes that one step made to the workspace."""

    diff: str
    step: str


class Question(TypedDict):
    """A step's request for approval or input."""

    approved_by: NotRequired[list[str]]
    asked: Asked
    build: NotRequired[str]
    by: list[str]
    confirmed_effects: NotRequired[list[str]]
    diffs: NotRequired[list[WorkspaceDiff]]
    digest: str
    expires_at: NotRequired[str]
    for_caller: NotRequired[bool]
    has_earlier_changes: NotRequired[bool]
    on_expiry: NotRequired[str]
    owner: bool
    quorum: int
    reason: str
    related_effects: NotRequired[list[str]]
    since: str
    step: str
    task: str
    unattended: NotRequired[bool]
    undo: NotRequired[str]


class InboxItem(TypedDict):
    """A hold that the caller can answer."""

    goal: str
    hold: Hold
    kind: str
    owner: str
    question: NotRequired[Question]
    task: str


class KindReport(TypedDict):
    """Outcomes and costs of the tasks of one kind."""

    attempts: int
    attempts_lost: int
    cancelled: int
    completed: int
    cost_usd_micros: int
    failed: int
    kind: str
    open: int
    waited_for_people_ms: int


class Lease(TypedDict):
    """A task's budget, permissions and spending."""

    data: NotRequired[list[str]]
    effects: NotRequired[list[str]]
    ends_at: NotRequired[str]
    leased: bool
    limits: list[Limit]
    over: NotRequired[bool]
    spent_micros: dict[str, int]
    standing: NotRequired[list[str]]
    task: str
    tools: NotRequired[list[str]]


class Lineage(TypedDict):
    """A task's position in a chain of tasks that continued as new."""

    first: str
    generation: int
    latest: NotRequired[str]
    next: NotRequired[str]
    previous: NotRequired[str]


class StopRefused(TypedDict):
    """A task that matched the filter but could not be changed."""

    id: str
    why: str


class Purged(TypedDict):
    """The result of purging one task, or one page of tasks."""

    next_cursor: NotRequired[str]
    pending: int
    purged: int
    refused: NotRequired[list[StopRefused]]


class QueueMinute(TypedDict):
    """The attempts of a queue that ended within one minute."""

    at: str
    failed: int
    succeeded: int


class Queue(TypedDict):
    """A queue's backlog, workers and recent throughput."""

    max_depth: NotRequired[int]
    minutes: list[QueueMinute]
    oldest_ready_ms: NotRequired[int]
    paused: bool
    queue: str
    ready: int
    throttled: int
    workers: int


class VerifyFault(TypedDict):
    """An inconsistency in a task's history or records."""

    message: str
    record: NotRequired[str]
    repairable: NotRequired[bool]
    sequence: NotRequired[int]


class VerifyReport(TypedDict):
    """The result of verifying a task."""

    events: int
    faults: NotRequired[list[VerifyFault]]
    ok: bool


class RepairReport(TypedDict):
    """The result of repairing a task."""

    copies: list[str]
    restored: list[str]
    verified: VerifyReport


class ResultError(TypedDict):
    """Why a task has no result."""

    cause: NotRequired[str]
    data: NotRequired[Any]
    stack: NotRequired[str]
    type: NotRequired[str]
    message: str
    reason: NotRequired[str]
    step: NotRequired[str]
    task: NotRequired[str]


class RewindCount(TypedDict):
    """The preview of a bulk rewind."""

    effects: int
    ended: int
    next_cursor: NotRequired[str]
    now: str
    refused: list[StopRefused]
    steps: int
    tasks: int


class RewoundEffect(TypedDict):
    """A confirmed side effect."""

    can_undo: NotRequired[bool]
    name: str
    step: str
    undone: NotRequired[bool]


TasksChoice = Literal["stop", "keep", "adopt"]


class RewoundTasks(TypedDict):
    """The child tasks of a rewound step."""

    cancelled: NotRequired[int]
    choice: TasksChoice
    effects: NotRequired[int]
    open: int
    step: str
    successor: NotRequired[str]
    total: int
    turns: NotRequired[int]


class RewindPlan(TypedDict):
    """A preview of a rewind."""

    approvals: NotRequired[list[str]]
    cleaned_up: NotRequired[list[str]]
    digest: str
    effects: list[RewoundEffect]
    forks: NotRequired[list[str]]
    kept: int
    reopens: bool
    resumed: NotRequired[list[str]]
    signals: NotRequired[list[str]]
    steps: list[str]
    tasks: NotRequired[list[RewoundTasks]]
    withdrawn: NotRequired[list[str]]


class Rewound(TypedDict):
    """The outcome of a bulk rewind."""

    next_cursor: NotRequired[str]
    refused: list[StopRefused]
    rewound: int


class ScheduleRequest(TypedDict):
    """Defines a schedule. Set one of `cron` and `every`, and one of `function` and `plan`."""

    app: NotRequired[str]
    build: NotRequired[str]
    catch_up: NotRequired[str]
    cron: NotRequired[str]
    declared: NotRequired[bool]
    every: NotRequired[str]
    function: NotRequired[str]
    input: NotRequired[Any]
    jitter: NotRequired[str]
    overlap: NotRequired[str]
    plan: NotRequired[Any]
    queue: NotRequired[str]
    timezone: NotRequired[str]


class ScheduledRun(TypedDict):
    """What became of a run."""

    error: NotRequired[str]
    outcome: str
    task: NotRequired[str]
    time: str


class Schedule(TypedDict):
    """A schedule and its state."""

    created_by: str
    definition: ScheduleRequest
    last_run: NotRequired[ScheduledRun]
    name: str
    next_runs: list[str]
    paused: bool
    starts: str
    warnings: NotRequired[list[str]]


class Signaled(TypedDict):
    """The recipient of a signal (`task` and `became`), or of a broadcast (`tasks`)."""

    became: NotRequired[str]
    task: NotRequired[str]
    duplicate: NotRequired[bool]
    note: NotRequired[str]
    number: NotRequired[int]
    started: NotRequired[bool]
    status: NotRequired[str]
    tasks: NotRequired[list[str]]


class Source(TypedDict):
    """A stored announcement."""

    announced_at: str
    name: str
    version: str


class StandingApproval(TypedDict):
    """One approver's standing approval."""

    at: str
    by: str
    tool: str


class ChildCounts(TypedDict):
    """The number of a step's child tasks in each state. The counts add up to `total`."""

    cancelled: int
    completed: int
    failed: int
    open: int
    total: int


Step = TypedDict(
    "Step",
    {
        "artifacts": list[Artifact],
        "attempt": int,
        "attempt_ended_at": NotRequired[str],
        "attempts_max": NotRequired[int],
        "build": NotRequired[str],
        "called_by": NotRequired[str],
        "charged": int,
        "children": NotRequired[ChildCounts],
        "cost_usd_micros": int,
        "ended_at": NotRequired[str],
        "failure": NotRequired[Failure],
        "finally": NotRequired[bool],
        "function": NotRequired[bool],
        "hold": NotRequired[Hold],
        "id": str,
        "input": NotRequired[Any],
        "needs": list[str],
        "output": NotRequired[Any],
        "queue": str,
        "retry_at": NotRequired[str],
        "round": int,
        "since": str,
        "skip_reason": NotRequired[str],
        "stalled": NotRequired[bool],
        "started_at": NotRequired[str],
        "state": StepState,
        "summary": NotRequired[str],
        "throttled_by": NotRequired[str],
        "uses": str,
        "waiting_for": NotRequired[WaitingFor],
        "worker": NotRequired[str],
    },
)
"""A step and its current state."""


class StepChange(TypedDict):
    """The result of taking over or escalating a step."""

    changed: bool
    state: TaskState
    step: str
    step_state: StepState
    task: str


class StopCount(TypedDict):
    """The preview of a bulk cancellation."""

    next_cursor: NotRequired[str]
    now: str
    refused: list[StopRefused]
    tasks: int


StopItem = TypedDict(
    "StopItem",
    {
        "answers": NotRequired[list[AnswerView]],
        "attempt": NotRequired[int],
        "became": NotRequired[str],
        "became_at": NotRequired[str],
        "class": NotRequired[str],
        "due": NotRequired[str],
        "fate": str,
        "how": NotRequired[str],
        "id": str,
        "kind": str,
        "now": str,
        "on_stop": NotRequired[str],
        "open_children": NotRequired[int],
        "position": NotRequired[int],
        "reason": NotRequired[str],
        "receipt_sha256": NotRequired[str],
        "request_sha256": NotRequired[str],
        "says": NotRequired[str],
        "settled_by": NotRequired[list[str]],
        "since": NotRequired[str],
        "since_stop": NotRequired[bool],
        "step": NotRequired[str],
        "target": NotRequired[str],
        "told_late": NotRequired[bool],
        "undo": NotRequired[str],
        "worker": NotRequired[str],
    },
)
"""An item affected by a cancellation."""


class StopPlan(TypedDict):
    """A preview of cancelling a task."""

    at: str
    counts: dict[str, int]
    covers_claims: bool
    detached: NotRequired[list[str]]
    digest: NotRequired[str]
    id: str
    items: list[StopItem]
    mode: StopMode
    state: TaskState
    text: list[str]


class StoppedMany(TypedDict):
    """The outcome of a bulk cancellation."""

    already: int
    next_cursor: NotRequired[str]
    refused: list[StopRefused]
    stopped: int


class Submission(TypedDict):
    """Response to a submission."""

    created: bool
    id: str
    state: TaskState
    url: str


class TurnOrigin(TypedDict):
    """The conversation of which a task is a turn."""

    key: str
    name: str
    owner: str
    turn: int


class ParentView(TypedDict):
    """The task and step that started a child task."""

    id: str
    index: int
    step: str


class PauseView(TypedDict):
    """A pause, during which no attempts start and the task's timers are suspended."""

    drained: bool
    since: str


class Task(TypedDict):
    """A task and its current state."""

    approvers: NotRequired[list[str]]
    attempts: int
    changed_at: str
    checkpoint: NotRequired[str]
    conversation: NotRequired[TurnOrigin]
    cost_usd_micros: int
    created_at: str
    deadline: NotRequired[str]
    ended_at: NotRequired[str]
    failure: NotRequired[Failure]
    forked_from: NotRequired[ForkOriginView]
    goal: str
    holds: list[Hold]
    id: str
    key: NotRequired[str]
    kind: str
    labels: dict[str, str]
    limits: NotRequired[list[Limit]]
    lineage: NotRequired[Lineage]
    next_action: NotRequired[str]
    operators: NotRequired[list[str]]
    owner: str
    parent: NotRequired[ParentView]
    pause: NotRequired[PauseView]
    stalled: NotRequired[bool]
    state: TaskState
    steps: StepCounts
    stop: NotRequired[StopView]
    tenant: NotRequired[str]
    viewers: NotRequired[list[str]]
    waiting_for: NotRequired[WaitingFor]


class TaskChange(TypedDict):
    """A task's state after a stop, pause, resume or rewind."""

    id: str
    state: TaskState
    stop: NotRequired[StopView]
    pause: NotRequired[PauseView]
    changed: NotRequired[bool]


ResultStatus = Literal["pending", "completed", "failed", "cancelled", "blocked"]


class TaskResult(TypedDict):
    """The result of a task, or the reason why it has none."""

    error: NotRequired[ResultError]
    output: NotRequired[Any]
    state: TaskState
    status: ResultStatus
    task: str


class TenantBudget(TypedDict):
    """A tenant's budget, and its usage in the current period."""

    limits: list[Limit]
    per: NotRequired[str]
    resets_at: NotRequired[str]
    tenant: str


TriggerRequest = TypedDict(
    "TriggerRequest",
    {
        "exchange": NotRequired[str],
        "function": NotRequired[str],
        "goal": NotRequired[str],
        "id": NotRequired[str],
        "if": NotRequired[str],
        "input": NotRequired[Any],
        "key": NotRequired[str],
        "labels": NotRequired[Any],
        "plan": NotRequired[Any],
        "queue": NotRequired[str],
        "routing_key": NotRequired[str],
        "signal": NotRequired[Any],
        "unwrap": NotRequired[str],
        "webhook": NotRequired[Any],
    },
)
"""Defines a trigger. Set one of `exchange`, `queue` and `webhook`, and a `function` or
`plan`, a `signal`, or both. Expressions can read `event`.
"""


class Trigger(TypedDict):
    """A trigger."""

    created_by: str
    definition: TriggerRequest
    error: NotRequired[str]
    key_owner: NotRequired[str]
    name: str
    starts: str
    url: NotRequired[str]


class Triggered(TypedDict):
    """What a trigger did with a message."""

    created: bool
    signal: NotRequired[str]
    task: NotRequired[str]


class Webhook(TypedDict):
    """A webhook."""

    created_at: str
    created_by: str
    disabled: bool
    error: NotRequired[str]
    events: list[str]
    failing_since: NotRequired[str]
    name: str
    old_secret_expires_at: NotRequired[str]
    url: str


class WebhookSecret(TypedDict):
    """A webhook with its new signing secret."""

    secret: str
    webhook: Webhook


class WorkerInfo(TypedDict):
    """A worker that is online."""

    app: NotRequired[str]
    build: NotRequired[str]
    concurrency: NotRequired[int]
    handlers: list[str]
    host: NotRequired[str]
    pid: NotRequired[int]
    principal: NotRequired[str]
    queues: list[str]
    running: NotRequired[int]
    unsubscribed: NotRequired[list[str]]
    worker: str

//! Every kind of change to a task.

use serde::{Deserialize, Serialize};

use super::{
    AddedApprover, Amendment, ArtifactSummary, ClaimRenewal, EffectsSuperseded, EndedChildren,
    Forking, HandOver, Inheriting, InputChange, IntentRecord, JournalChange, LateResult,
    LeaseChange, PolicyChange, ReceivedSignal, RepeatDecided, Rewinding, SetResult, SourceChange,
    StandingChange, StepsRevised, StepsRewound, Suspension, TakenSignal, Throttling, TreeChange,
    WorkspaceSaved,
};
use crate::amounts::Amounts;
use crate::flow::TaskPermit;
use crate::ids::{Build, Principal, Queue, StepId, TaskId, TaskKind, WorkerId};
use crate::plan::OnStop;
use crate::state::hold::{Answer, Hold, HoldReason};
use crate::state::lease::DeferredStart;
use crate::state::outcome::{ErrorDetails, FailureClass};
use crate::state::record::is_zero_u64 as is_zero;
use crate::state::record::{
    ApprovalRequestState, ChildPosition, Claim, NotAppliedReason, ResultQueue, SentRequest,
    SkipReason, StopMode, TaskOutcome,
};
use crate::time::{Span, Time};

/// A change to a task's state.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum Change {
    /// The task was accepted.
    TaskSubmitted {
        kind: TaskKind,
        owner: Principal,
        /// The number of steps, excluding `finally` steps.
        steps: u32,
        /// Digest of the submitted body, which is not stored.
        plan_sha256: String,
        /// Digest of the stored form: the meta record and all definitions.
        #[serde(default)]
        records_sha256: String,
    },
    /// The first attempt of the task started.
    TaskStarted { step: StepId, worker: WorkerId },
    /// The next chunk of steps without needs was opened.
    RootsOpened { chunk: u32 },
    /// A worker may claim the step.
    StepReady {
        step: StepId,
        /// The number of its next attempt.
        attempt: u32,
        round: u32,
        queue: Queue,
        /// Digest of its resolved input, if templates were resolved.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        with_sha256: Option<String>,
        /// The deadline for all its attempts (`timeout.total`).
        #[serde(default, skip_serializing_if = "Option::is_none")]
        give_up_at: Option<Time>,
        /// The deadline for a worker to start it (`timeout.queue`).
        #[serde(default, skip_serializing_if = "Option::is_none")]
        start_by: Option<Time>,
        /// The task's total pause time when the step's timeout began, in milliseconds.
        #[serde(default, skip_serializing_if = "is_zero")]
        paused_ms: u64,
        /// True if the answer to a hold made it ready, which resets its count of charged attempts.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        afresh: bool,
        /// True if it needs no approval, because the conditions of its approval are false.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_exempt: bool,
    },
    /// A step's queue timeout was extended, because its task was held in the meantime.
    StartPostponed {
        step: StepId,
        /// The new deadline for a worker to start it.
        start_by: Time,
    },
    /// A step's timer fired early, because a pause had extended its deadline. It is rescheduled.
    #[serde(rename = "clock_postponed")]
    TimerPostponed {
        step: StepId,
        /// The new due time.
        #[serde(rename = "look_at")]
        recheck_at: Time,
    },
    /// A step's timer became due while the task was paused. It is rescheduled on resume.
    TimerSuspended { step: StepId },
    /// After a pause, suspended timers were rescheduled, the latest first.
    TimersResumed {
        /// The number of timers that remain suspended.
        left: u32,
    },
    /// A held step is resolved and released again.
    StepReopened { step: StepId },
    /// A step was put on hold.
    StepHeld { step: StepId, hold: Hold },
    /// A step inherited its result, or only its effects, from another task.
    StepInherited(Inheriting),
    /// The step will not run.
    StepSkipped { step: StepId, reason: SkipReason },
    /// A timer step became due.
    TimerFired { step: StepId },
    /// An attempt succeeded, which settles the step.
    StepSucceeded {
        step: StepId,
        attempt: u32,
        round: u32,
        worker: WorkerId,
        /// The build of its worker.
        #[serde(default, skip_serializing_if = "Build::is_default")]
        build: Build,
        started_at: Time,
        /// Digest of its output.
        output_sha256: String,
        /// The digest, name and size of each artifact.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        artifacts: Vec<ArtifactSummary>,
        /// The attempt's cost in micro-dollars.
        #[serde(default, skip_serializing_if = "is_zero")]
        cost_usd_micros: u64,
        /// Its usage of meters other than USD.
        #[serde(default, skip_serializing_if = "Amounts::is_empty")]
        meters: Amounts,
        /// The name of the checkpoint that it creates.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        checkpoint: Option<String>,
    },
    /// A step's outcome added steps to the plan.
    StepsAdded {
        /// The step that added them.
        by: StepId,
        /// The new steps, each with its number of unsettled needs.
        steps: Vec<(StepId, u32)>,
        /// Digest of their stored definitions.
        definitions_sha256: String,
    },
    /// A step's outcome added steps that it had added in an earlier round. They run again.
    StepsRepeated {
        /// The step that added them.
        by: StepId,
        round: u32,
        /// The steps, each with the number of its needs that are also in this list.
        steps: Vec<(StepId, u32)>,
    },
    /// Withdrawn steps were added again with new definitions.
    StepsRevised(StepsRevised),
    /// Effects were listed that later steps must not repeat.
    EffectsSuperseded(EffectsSuperseded),
    /// The ledger or an operator decided whether a step repeats an earlier effect.
    RepeatDecided(RepeatDecided),
    /// An attempt failed.
    AttemptFailed {
        step: StepId,
        attempt: u32,
        worker: WorkerId,
        /// The build of its worker.
        #[serde(default, skip_serializing_if = "Build::is_default")]
        build: Build,
        started_at: Time,
        class: FailureClass,
        message: String,
        /// The exception that the handler raised.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        error: Option<Box<ErrorDetails>>,
        /// The attempt's cost in micro-dollars.
        #[serde(default, skip_serializing_if = "is_zero")]
        cost_usd_micros: u64,
        /// Its usage of meters other than USD.
        #[serde(default, skip_serializing_if = "Amounts::is_empty")]
        meters: Amounts,
        /// False if the attempt does not count against the step's limit.
        charged: bool,
        /// The handler's last progress report, which is passed to the next attempt.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        details: Option<String>,
        /// True if the claim was revoked. The worker may not know that yet.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        taken: bool,
        /// If the claim was revoked: the principal that held it, which may still report the cost.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        claimed_by: Option<Principal>,
    },
    /// A worker reported an outcome after its claim was revoked. Only the cost is recorded.
    LateResultRefused(LateResult),
    /// The task's result was set.
    ResultSet(SetResult),
    /// A publisher asked for the task's result.
    ResultRequested(ResultQueue),
    /// A child task waits for an operator after a failure.
    ChildBlocked(ChildPosition),
    /// A change passes between the task and its ancestors or descendants.
    TreeChanged(TreeChange),
    /// A function is waiting for its calls.
    FunctionSuspended(Suspension),
    /// A function's journal was rewound, or does not match its code.
    JournalChanged(JournalChange),
    /// Deployed code changed a step's policy.
    PolicyChanged(PolicyChange),
    /// A ready step is waiting for a limit.
    StepThrottled(Throttling),
    /// A ready step may try its limits again.
    StepUnthrottled(Throttling),
    /// A function has passed its limits, and keeps its slots while it waits.
    LimitsPassed(TaskPermit),
    /// A delayed or singleton task releases its first steps.
    StartReached,
    /// A step that shares the workspace has succeeded.
    WorkspaceSaved(WorkspaceSaved),
    /// A step read a data source, or an operator accepted outdated data.
    SourcesChanged(SourceChange),
    /// A standing approval was granted, used or revoked.
    StandingApproval(StandingChange),
    /// An attempt is about to send a side effect.
    EffectIntended {
        step: StepId,
        name: String,
        generation: u32,
        intent: IntentRecord,
        /// How long after this event the request may be sent.
        window: Span,
        /// How long the request may take once it is sent.
        request_timeout: Span,
    },
    /// An attempt whose claim served as the intent ended, and the effect's outcome is unknown.
    #[serde(rename = "effect_doubted")]
    EffectUncertain { step: StepId, generation: u32, intent: IntentRecord },
    /// An effect is confirmed to have happened.
    #[serde(rename = "effect_landed")]
    EffectConfirmed {
        step: StepId,
        name: String,
        generation: u32,
        /// Digest of the receipt.
        receipt_sha256: String,
        /// The round whose output is the receipt; `None` if the receipt has its own record.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        output_round: Option<u32>,
        /// Set if the claim served as the intent.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        intent: Option<IntentRecord>,
    },
    /// An effect is known not to have happened.
    #[serde(rename = "effect_not_landed")]
    EffectNotApplied { step: StepId, name: String, generation: u32, how: NotAppliedReason },
    /// A receipt was reused: for a changed request by decision, or by a later run of its step.
    #[serde(rename = "effect_kept")]
    ReceiptReused {
        step: StepId,
        name: String,
        /// Digest of that request.
        request_sha256: String,
        /// The request that the receipt confirms, if an operator has kept it for another one.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        sent_request: Option<Box<SentRequest>>,
    },
    /// An effect may be sent again under a new key, usually because an operator allowed that.
    EffectReopened {
        step: StepId,
        name: String,
        /// Its new generation.
        generation: u32,
        /// True if another task's request is known not to have happened. The generation stays.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_ruled_out: bool,
        /// True if no operator has decided: the earlier effect only makes way for another one.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_set_aside: bool,
    },
    /// A step is about to start child tasks.
    ChildrenPlanned {
        step: StepId,
        round: u32,
        /// The number of child tasks.
        count: u32,
        /// Each child's fixed share of this task's limits.
        #[serde(default, skip_serializing_if = "Amounts::is_empty")]
        share: Amounts,
        /// Digest of its resolved input, if templates were resolved.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        with_sha256: Option<String>,
        /// True if enough child tasks already completed in an earlier round.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        reached: bool,
    },
    /// A step restarts its child tasks that did not complete.
    ChildrenRestarted {
        step: StepId,
        /// The step's total number of child tasks.
        count: u32,
        /// Each child's fixed share of this task's limits.
        #[serde(default, skip_serializing_if = "Amounts::is_empty")]
        share: Amounts,
    },
    /// More child tasks were created.
    ChildrenStarted {
        step: StepId,
        /// The number created so far.
        through: u32,
        /// True if they are independent tasks, which the step does not wait for.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        detached: bool,
    },
    /// A step's remaining child tasks will not be created.
    ChildrenCut(super::ChildCount),
    /// Child tasks have ended.
    ChildrenEnded {
        step: StepId,
        /// Their outcomes, ordered by index.
        ended: Vec<EndedChildren>,
        /// Their total cost in micro-dollars.
        #[serde(default, skip_serializing_if = "is_zero")]
        cost_usd_micros: u64,
        /// Their usage of meters other than USD.
        #[serde(default, skip_serializing_if = "Amounts::is_empty")]
        meters: Amounts,
        /// True if enough have completed for the step to succeed.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        reached: bool,
    },
    /// A step no longer waits for its open child tasks.
    ChildrenLeft {
        step: StepId,
        /// True if they are stopped.
        stopped: bool,
        /// What happens to them instead, if the task is ending and its plan sets `on_stop`.
        #[serde(default, skip_serializing_if = "OnStop::is_default")]
        on_stop: OnStop,
    },
    /// A step's open child tasks continue as independent tasks.
    ChildrenDetached { step: StepId },
    /// A step succeeded with the results of its child tasks.
    ChildrenJoined {
        step: StepId,
        round: u32,
        /// Digest of its output.
        output_sha256: String,
        /// The name of the checkpoint that it creates.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        checkpoint: Option<String>,
    },
    /// An approval or input request was opened. The step is held until it is resolved.
    PeopleAsked {
        step: StepId,
        round: u32,
        /// Digest of its resolved input, if templates were resolved.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        with_sha256: Option<String>,
        ask: Box<ApprovalRequestState>,
    },
    /// An approver replaced the step's input.
    InputModified(InputChange),
    /// Another approver was added, by an approver or because the request expired.
    Escalated(AddedApprover),
    /// An operator amended the task's goal, deadline or step inputs.
    TaskAmended(Amendment),
    /// The task's lease was changed.
    LeaseChanged(LeaseChange),
    /// A step succeeded without an attempt, through a decision, supplied output or a signal.
    StepAnswered {
        step: StepId,
        round: u32,
        /// Digest of its output.
        output_sha256: String,
        /// The name of the checkpoint that it creates.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        checkpoint: Option<String>,
    },
    /// A signal was received.
    SignalReceived(ReceivedSignal),
    /// A step consumed a buffered signal.
    SignalTaken(TakenSignal),
    /// A retry of the step was scheduled.
    RetryScheduled { step: StepId, due: Time },
    /// The step failed permanently.
    StepFailed {
        step: StepId,
        class: FailureClass,
        message: String,
        /// True if no attempt reported this failure, as with a template error or an expired
        /// timeout.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        unattempted: bool,
        /// For a call that started a child task, the exception that failed the child.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        error: Option<Box<ErrorDetails>>,
    },
    /// A step's failure opened a new round for an earlier step and all steps between the two.
    RoundOpened {
        /// The step that failed.
        by: StepId,
        /// The first step of the round.
        from: StepId,
        round: u32,
        /// The round's steps, each with the number of its needs within the round.
        steps: Vec<(StepId, u32)>,
    },
    /// The task was rewound.
    TaskRewound(Rewinding),
    /// A rewind that spans several commits reopened more steps.
    StepsRewound(StepsRewound),
    /// One chunk of a settled step's dependents was notified.
    #[serde(rename = "dependents_told")]
    DependentsNotified {
        /// The settled step.
        step: StepId,
        chunk: u32,
    },
    /// The whole task was put on hold, so no new attempt starts.
    TaskHeld { hold: Hold },
    /// A hold of the task ended.
    TaskReleased {
        reason: HoldReason,
        /// The step that caused the hold.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        by: Option<StepId>,
    },
    /// A hold was answered. The consequences follow as separate events.
    HoldAnswered {
        /// `None` for a hold of the task itself.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        step: Option<StepId>,
        reason: HoldReason,
        answer: Answer,
        /// The actor's note.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        note: Option<String>,
    },
    /// The task was handed over to another owner.
    HandedOver(HandOver),
    /// Another task was forked from this one.
    TaskForked(Forking),
    /// The task was detached from its parent.
    Detached {
        /// The former parent.
        from: TaskId,
    },
    /// The deadline has passed.
    DeadlinePassed,
    /// A stop was requested.
    StopRequested {
        /// The reason that the caller gave.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        reason: Option<String>,
        /// How running attempts and confirmed effects are treated.
        #[serde(default)]
        mode: StopMode,
        /// Digest of the stop plan that the caller confirmed.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        plan_sha256: Option<String>,
    },
    /// A stronger stop mode was requested while attempts were still running.
    StopStrengthened {
        /// The reason that the caller gave.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        reason: Option<String>,
        /// The mode from now on.
        mode: StopMode,
        /// Digest of the stop plan that the caller confirmed.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        plan_sha256: Option<String>,
    },
    /// The task is failing, so no more planned steps start.
    TaskFailing { reason: String },
    /// No attempt of the old epoch can start, commit or send any more.
    EpochRaised {
        /// The new epoch.
        epoch: u32,
    },
    /// The time allowed for undoing confirmed effects starts or restarts.
    UndoAllowed {
        /// The deadline for undoing.
        until: Time,
    },
    /// An undo step was added for a confirmation. A stop picks the latest one without an undo.
    UndoAdded {
        /// The ID of the undo step.
        step: StepId,
        /// The confirmation's number.
        #[serde(rename = "landing")]
        confirmation: u32,
        /// Digest of its stored definition.
        definitions_sha256: String,
        /// True if a rewind added it. The rewound steps then wait for it.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        by_rewind: bool,
    },
    /// The `finally` steps begin.
    FinallyStarted {
        /// How the task will end.
        ending: TaskOutcome,
    },
    /// The task has ended.
    TaskEnded {
        ending: TaskOutcome,
        /// When all of the task's data is deleted.
        remove_at: Time,
    },
    /// The index entries of steps that never settled were removed.
    #[serde(rename = "entries_cleared")]
    IndexEntriesCleared,
    /// Not logged: a worker claimed the step.
    StepClaimed { step: StepId, claim: Claim },
    /// Not logged: the step waits for budget that running attempts have reserved.
    StartDeferred(DeferredStart),
    /// Not logged: a worker renewed its claim.
    ClaimRenewed(ClaimRenewal),
}

//! Every kind of change to a task.

use serde::{Deserialize, Serialize};

use super::{
    AddedApprover, Amendment, ArtifactSummary, ClaimRenewal, EffectsSuperseded, EndedChildren,
    Forking, HandOver, Inheriting, InputChange, IntentRecord, JournalChange, LateResult,
    LeaseChange, ReceivedSignal, RepeatDecided, Rewinding, SetResult, SourceChange, StandingChange,
    StepsRevised, StepsRewound, Suspension, TakenSignal, Throttling, TreeChange, WorkspaceSaved,
};
use crate::amounts::Amounts;
use crate::ids::{Principal, Queue, StepId, TaskId, TaskKind, WorkerId};
use crate::plan::OnStop;
use crate::state::hold::{Answer, Hold, HoldReason};
use crate::state::lease::DeferredStart;
use crate::state::outcome::{ErrorDetails, FailureClass};
use crate::state::record::is_zero_u64 as is_zero;
use crate::state::record::{
    AskState, ChildPosition, Claim, NotAppliedReason, ResultQueue, SkipReason, StopMode,
    TaskOutcome,
};
use crate::time::{Span, Time};

/// One thing that happened to a task.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum Change {
    /// The task was accepted.
    TaskSubmitted {
        /// What it is for.
        kind: TaskKind,
        /// Who owns it.
        owner: Principal,
        /// Its steps, `finally` steps not counted.
        steps: u32,
        /// Digest of the submitted body, which is not kept.
        plan_sha256: String,
        /// Digest of what is kept of it: what was submitted, and all definitions.
        #[serde(default)]
        records_sha256: String,
    },
    /// The first attempt of the task started.
    TaskStarted {
        /// Of which step.
        step: StepId,
        /// On which worker.
        worker: WorkerId,
    },
    /// The next chunk of steps without needs was opened.
    RootsOpened {
        /// The chunk.
        chunk: u32,
    },
    /// A worker may claim the step.
    StepReady {
        /// The step.
        step: StepId,
        /// The number its next start has.
        attempt: u32,
        /// The round.
        round: u32,
        /// Where it waits.
        queue: Queue,
        /// Digest of its resolved input, if templates were resolved.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        with_sha256: Option<String>,
        /// When all attempts must have ended.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        give_up_at: Option<Time>,
        /// When a worker must have started it (`timeout.queue`).
        #[serde(default, skip_serializing_if = "Option::is_none")]
        start_by: Option<Time>,
        /// How long its task had been paused when its time began, in milliseconds.
        #[serde(default, skip_serializing_if = "is_zero")]
        paused_ms: u64,
        /// True if a person's answer made it ready: its count of attempts starts again.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        afresh: bool,
    },
    /// A worker has longer to start the step: its task was held meanwhile.
    StartPostponed {
        /// The step.
        step: StepId,
        /// When a worker must have started it.
        start_by: Time,
    },
    /// A timer of the step came due less late than a pause of the task was long: it is set anew.
    #[serde(rename = "clock_postponed")]
    TimerPostponed {
        /// The step.
        step: StepId,
        /// When.
        #[serde(rename = "look_at")]
        recheck_at: Time,
    },
    /// A timer of the step came due while the task is paused: it is set anew after the pause.
    TimerSuspended {
        /// The step.
        step: StepId,
    },
    /// After a pause, timers that came due in it are set anew, the last ones first.
    TimersResumed {
        /// How many are still to be set.
        left: u32,
    },
    /// A held step is resolved and released once more.
    StepReopened {
        /// The step.
        step: StepId,
    },
    /// The step does not move.
    StepHeld {
        /// The step.
        step: StepId,
        /// Why.
        hold: Hold,
    },
    /// What the step was in another task counts here: how it had settled, or only what it has sent.
    StepInherited(Inheriting),
    /// The step will not run.
    StepSkipped {
        /// The step.
        step: StepId,
        /// Why.
        reason: SkipReason,
    },
    /// A timer step's time has come.
    TimerFired {
        /// The step.
        step: StepId,
    },
    /// An attempt worked, and with it the step.
    StepSucceeded {
        /// The step.
        step: StepId,
        /// The attempt.
        attempt: u32,
        /// The round.
        round: u32,
        /// Who ran it.
        worker: WorkerId,
        /// When it started.
        started_at: Time,
        /// Digest of its output.
        output_sha256: String,
        /// Digest, name and size of what it left.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        artifacts: Vec<ArtifactSummary>,
        /// What the attempt cost.
        #[serde(default, skip_serializing_if = "is_zero")]
        cost_usd_micros: u64,
        /// What it spent besides money.
        #[serde(default, skip_serializing_if = "Amounts::is_empty")]
        meters: Amounts,
        /// The checkpoint it makes.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        checkpoint: Option<String>,
    },
    /// A step's outcome added steps to the plan.
    StepsAdded {
        /// The step whose outcome it was.
        by: StepId,
        /// The new steps and how many of their needs are not settled.
        steps: Vec<(StepId, u32)>,
        /// Digest of their definitions as they are kept.
        definitions_sha256: String,
    },
    /// A step's outcome named steps that it had added in an earlier round: they run anew.
    StepsRepeated {
        /// The step whose outcome it was.
        by: StepId,
        /// The number of their round.
        round: u32,
        /// The steps and how many of their needs are among them.
        steps: Vec<(StepId, u32)>,
    },
    /// Withdrawn steps were added again with new definitions.
    StepsRevised(StepsRevised),
    /// Effects were listed that later steps must not repeat.
    EffectsSuperseded(EffectsSuperseded),
    /// An operator decided whether a step repeats a superseded effect.
    RepeatDecided(RepeatDecided),
    /// An attempt did not work.
    AttemptFailed {
        /// The step.
        step: StepId,
        /// The attempt.
        attempt: u32,
        /// Who ran it.
        worker: WorkerId,
        /// When it started.
        started_at: Time,
        /// How it failed.
        class: FailureClass,
        /// What it said.
        message: String,
        /// The exception that the handler raised.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        error: Option<Box<ErrorDetails>>,
        /// What it cost.
        #[serde(default, skip_serializing_if = "is_zero")]
        cost_usd_micros: u64,
        /// What it spent besides money.
        #[serde(default, skip_serializing_if = "Amounts::is_empty")]
        meters: Amounts,
        /// False if the attempt does not count against the step's limit.
        charged: bool,
        /// What its handler last said of its progress, for the next attempt.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        details: Option<String>,
        /// True if it was taken from its worker, which may not know of it.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        taken: bool,
        /// As whom it was claimed, if it was taken: who may still tell what it cost.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        claimed_by: Option<Principal>,
    },
    /// A worker told the outcome of an attempt that was taken from it: only its cost counts.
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
    /// A ready step is waiting for a limit.
    StepThrottled(Throttling),
    /// A ready step may try its limits again.
    StepUnthrottled(Throttling),
    /// A delayed or singleton task releases its first steps.
    StartReached,
    /// A step that shares the workspace has succeeded.
    WorkspaceSaved(WorkspaceSaved),
    /// A step read a data source, or an operator accepted outdated data.
    SourcesChanged(SourceChange),
    /// A standing approval was granted, used or revoked.
    StandingApproval(StandingChange),
    /// An attempt is about to change something outside.
    EffectIntended {
        /// The step.
        step: StepId,
        /// The effect's name.
        name: String,
        /// Its generation.
        generation: u32,
        /// Who intends what.
        intent: IntentRecord,
        /// How long after now it may be sent.
        window: Span,
        /// How long the request may take once it is sent.
        request_timeout: Span,
    },
    /// Nobody knows what became of an effect whose intent was the claim of an ended attempt.
    #[serde(rename = "effect_doubted")]
    EffectUncertain {
        /// The step.
        step: StepId,
        /// Its generation.
        generation: u32,
        /// Who intended what.
        intent: IntentRecord,
    },
    /// It is known that an effect has happened.
    #[serde(rename = "effect_landed")]
    EffectConfirmed {
        /// The step.
        step: StepId,
        /// The effect's name.
        name: String,
        /// Its generation.
        generation: u32,
        /// Digest of the receipt.
        receipt_sha256: String,
        /// The round whose output is the receipt; none: it is a record of its own.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        output_round: Option<u32>,
        /// Who intended what, if the claim was the intent.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        intent: Option<IntentRecord>,
    },
    /// It is known that an effect has not happened.
    #[serde(rename = "effect_not_landed")]
    EffectNotApplied {
        /// The step.
        step: StepId,
        /// The effect's name.
        name: String,
        /// Its generation.
        generation: u32,
        /// How that is known.
        how: NotAppliedReason,
    },
    /// A receipt was reused: for a changed request by decision, or for a superseded effect.
    #[serde(rename = "effect_kept")]
    ReceiptReused {
        /// The step.
        step: StepId,
        /// The effect's name.
        name: String,
        /// Digest of that request.
        request_sha256: String,
    },
    /// A person let an effect that has happened be sent additionally.
    EffectReopened {
        /// The step.
        step: StepId,
        /// The effect's name.
        name: String,
        /// Its new generation.
        generation: u32,
    },
    /// The step is about to run tasks.
    ChildrenPlanned {
        /// The step.
        step: StepId,
        /// The round.
        round: u32,
        /// How many tasks.
        count: u32,
        /// What each may spend of the limits of this one.
        #[serde(default, skip_serializing_if = "Amounts::is_empty")]
        share: Amounts,
        /// Digest of its resolved input, if templates were resolved.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        with_sha256: Option<String>,
        /// True if enough have completed already, in the course before.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        reached: bool,
    },
    /// The step runs those of its tasks again that did not complete.
    ChildrenRestarted {
        /// The step.
        step: StepId,
        /// How many tasks it has in all.
        count: u32,
        /// What each may spend of the limits of this one.
        #[serde(default, skip_serializing_if = "Amounts::is_empty")]
        share: Amounts,
    },
    /// More of the step's tasks were created.
    ChildrenStarted {
        /// The step.
        step: StepId,
        /// How many there are now.
        through: u32,
        /// True if the step does not wait for them: they are tasks of their own.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        detached: bool,
    },
    /// The rest of the step's tasks will not be created.
    ChildrenCut(super::ChildCount),
    /// Tasks of the step have ended.
    ChildrenEnded {
        /// The step.
        step: StepId,
        /// Which, in the order of their places.
        ended: Vec<EndedChildren>,
        /// What they have cost.
        #[serde(default, skip_serializing_if = "is_zero")]
        cost_usd_micros: u64,
        /// What they have spent besides money.
        #[serde(default, skip_serializing_if = "Amounts::is_empty")]
        meters: Amounts,
        /// True if enough have completed for the step to succeed.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        reached: bool,
    },
    /// The step waits no longer for those of its tasks that are open.
    ChildrenLeft {
        /// The step.
        step: StepId,
        /// True if they are stopped.
        stopped: bool,
        /// What becomes of them instead, if the task is ending and its plan says so.
        #[serde(default, skip_serializing_if = "OnStop::is_usual")]
        on_stop: OnStop,
    },
    /// Those tasks of the step that are open go on as tasks of their own.
    ChildrenDetached {
        /// The step.
        step: StepId,
    },
    /// The step has succeeded with its tasks.
    ChildrenJoined {
        /// The step.
        step: StepId,
        /// The round.
        round: u32,
        /// Digest of its output.
        output_sha256: String,
        /// The checkpoint it makes.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        checkpoint: Option<String>,
    },
    /// People are asked about the step, which is held until they answer.
    PeopleAsked {
        /// The step.
        step: StepId,
        /// The round.
        round: u32,
        /// Digest of its resolved input, if templates were resolved.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        with_sha256: Option<String>,
        /// What they are asked, and who they are.
        ask: Box<AskState>,
    },
    /// A person has put another input in place of the one that would run.
    InputModified(InputChange),
    /// Another approver was added, by an approver or because the request expired.
    Escalated(AddedApprover),
    /// A person has changed what is still to come.
    TaskAmended(Amendment),
    /// A person has changed what the task may do.
    LeaseChanged(LeaseChange),
    /// The step has succeeded with what people have said.
    StepAnswered {
        /// The step.
        step: StepId,
        /// The round.
        round: u32,
        /// Digest of its output.
        output_sha256: String,
        /// The checkpoint it makes.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        checkpoint: Option<String>,
    },
    /// A signal has come.
    SignalReceived(ReceivedSignal),
    /// A step has taken a signal that came before.
    SignalTaken(TakenSignal),
    /// The step is tried again later.
    RetryScheduled {
        /// The step.
        step: StepId,
        /// When.
        due: Time,
    },
    /// The step failed for good.
    StepFailed {
        /// The step.
        step: StepId,
        /// How.
        class: FailureClass,
        /// Why.
        message: String,
        /// True if no attempt has told this failure: a template gave none, or time was over.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        unattempted: bool,
    },
    /// A step's failure opened a new round of an earlier step and all between.
    RoundOpened {
        /// The step that failed.
        by: StepId,
        /// Where the round begins.
        from: StepId,
        /// The round's number.
        round: u32,
        /// Its steps and how many of their needs lie within.
        steps: Vec<(StepId, u32)>,
    },
    /// Somebody took the task back.
    TaskRewound(Rewinding),
    /// A rewind of many steps has come further.
    StepsRewound(StepsRewound),
    /// A chunk of a settled step's dependents was told.
    #[serde(rename = "dependents_told")]
    DependentsNotified {
        /// The settled step.
        step: StepId,
        /// The chunk.
        chunk: u32,
    },
    /// Nothing new starts in the whole task.
    TaskHeld {
        /// Why.
        hold: Hold,
    },
    /// A hold of the task ended.
    TaskReleased {
        /// Which.
        reason: HoldReason,
        /// The step that made it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        by: Option<StepId>,
    },
    /// A person answered a hold; what follows from it comes next.
    HoldAnswered {
        /// The step, or the task itself.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        step: Option<StepId>,
        /// The hold.
        reason: HoldReason,
        /// What was said.
        answer: Answer,
        /// In the person's words.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        note: Option<String>,
    },
    /// The task has another owner.
    HandedOver(HandOver),
    /// Another task was forked from this one.
    TaskForked(Forking),
    /// The task goes on without the one whose step has started it.
    Detached {
        /// The other task.
        from: TaskId,
    },
    /// The deadline has passed.
    DeadlinePassed,
    /// A stop was asked for.
    StopRequested {
        /// In the asker's words.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        reason: Option<String>,
        /// What it does to attempts that run and to confirmed effects.
        #[serde(default)]
        mode: StopMode,
        /// Digest of the stop plan that it was asked for by.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        plan_sha256: Option<String>,
    },
    /// A stronger stop was asked for while attempts still ran.
    StopStrengthened {
        /// In the asker's words.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        reason: Option<String>,
        /// The mode from now on.
        mode: StopMode,
        /// Digest of the stop plan that it was asked for by.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        plan_sha256: Option<String>,
    },
    /// The task is failing: nothing more of its plan starts.
    TaskFailing {
        /// Why.
        reason: String,
    },
    /// No attempt of the old epoch can start, commit or send any more.
    EpochRaised {
        /// The new epoch.
        epoch: u32,
    },
    /// Confirmed effects may be undone until then: the allowance begins, or begins anew.
    UndoAllowed {
        /// When it is spent.
        until: Time,
    },
    /// The undo of the last confirmation whose undo had not begun was added to the task.
    UndoAdded {
        /// The run: a step of its own.
        step: StepId,
        /// The confirmation's number.
        #[serde(rename = "landing")]
        confirmation: u32,
        /// Digest of its definition as it is kept.
        definitions_sha256: String,
        /// True if steps that a rewind runs again wait for it.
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
        /// How.
        ending: TaskOutcome,
        /// When everything about it is removed.
        remove_at: Time,
    },
    /// Index entries of steps that never settled are gone.
    #[serde(rename = "entries_cleared")]
    IndexEntriesCleared,
    /// Not logged: a worker holds the step.
    StepClaimed {
        /// The step.
        step: StepId,
        /// The claim.
        claim: Claim,
    },
    /// Not logged: the step waits for what attempts have reserved of the lease.
    StartDeferred(DeferredStart),
    /// Not logged: a worker still holds the step.
    ClaimRenewed(ClaimRenewal),
}

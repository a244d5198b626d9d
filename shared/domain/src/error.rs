//! Command rejections. A rejected command changes nothing. Messages read as "failed to …".

use crate::ids::{Principal, StepId, TaskId};
use crate::plan::Fault;
use crate::queries::rewind_plan::RewindPlan;
use crate::state::hold::{Answer, HoldReason};
use crate::state::lease::Shortfall;
use crate::state::record::{TaskOutcome, TaskState};

/// The reason why a well-formed command was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CommandRejection {
    /// The task does not exist, or the caller may not view it.
    #[error("find task {0}")]
    TaskNotFound(TaskId),
    #[error("find step `{0}` in the task")]
    StepNotFound(StepId),
    /// The plan failed validation.
    #[error("accept the plan: {} error(s)", .0.len())]
    InvalidPlan(Vec<Fault>),
    /// The idempotency key was already used with a different body.
    #[error("accept the plan: task {0} already uses this idempotency key with a different plan")]
    IdempotencyKeyReused(TaskId),
    /// The worker no longer holds the attempt: it was taken over, stopped or settled.
    #[error("accept the result: this worker no longer holds attempt {attempt} of step `{step}`")]
    Fenced { step: StepId, attempt: u32 },
    /// The step cannot be claimed now.
    #[error("claim step `{step}`: it {why}")]
    NotClaimable {
        step: StepId,
        /// The reason, as a verb phrase that follows "it".
        why: &'static str,
    },
    /// The step has limits, which the engine must pass before it repeats the claim.
    #[error("claim step `{}`: it must pass its limits first", .0.ticket.step)]
    PermitRequired(Box<crate::flow::PermitRequest>),
    /// The step has a `once` key, which the engine must acquire before it repeats the claim.
    #[error("claim step `{0}`: it must acquire its `once` key first")]
    OnceKeyRequired(StepId),
    /// The store has been restored, so the engine must repeat the claim with the lost effects.
    #[error("claim step `{0}`: its effect must be compared with the recovery log first")]
    LostEffectsRequired(StepId),
    /// The step is waiting for a limit.
    #[error("claim step `{0}`: it is waiting for a concurrency or rate limit")]
    Throttled(StepId),
    /// Another task has the singleton key.
    #[error("start the task: task {0} has the same singleton key and has not ended")]
    AlreadyRunning(TaskId),
    #[error("accept the message: {0} messages are already waiting for this key")]
    MailboxFull(usize),
    /// The conversation rejects messages during a turn.
    #[error("accept the message: the conversation is busy with turn {0}")]
    ConversationBusy(u64),
    /// A queue of the plan has reached its maximum depth.
    #[error("accept the task: queue `{0}` has reached its maximum depth of {1} steps")]
    QueueFull(crate::ids::Queue, u64),
    /// The store's remaining memory is reserved for existing tasks. Holds the percentage in use.
    #[error(
        "accept the task: the store's memory is {0}% full, and the rest is reserved for existing \
         tasks; run `standfast purge` or raise the limit"
    )]
    StoreFull(u8),
    /// The attempt cannot be stopped individually.
    #[error("stop attempt {attempt} of step `{step}`: {why}")]
    NotStoppable { step: StepId, attempt: u32, why: String },
    /// The step's current state does not allow this change.
    #[error("change step `{step}`: {why}")]
    StepNotSteerable { step: StepId, why: String },
    /// The effect cannot be recorded, or does not exist.
    #[error("record effect `{name}` of step `{step}`: {why}")]
    EffectRejected { step: StepId, name: String, why: String },
    /// No open hold accepts this answer.
    #[error("apply the answer `{answer}`: {why}")]
    AnswerNotApplicable {
        answer: Answer,
        /// Describes the open hold and the answers that it accepts.
        why: String,
    },
    /// The task has ended.
    #[error("change the task: it has already ended ({0})")]
    TaskEnded(TaskState),
    /// The task has continued as this one.
    #[error("change the task: it has continued as task {0}")]
    Continued(TaskId),
    /// A cancellation was already requested.
    #[error("preview the cancellation: it was already requested")]
    AlreadyStopped,
    /// No cancellation was requested.
    #[error("report on the cancellation: the task was not cancelled")]
    NotStopped,
    /// The task has changed since its stop plan was computed.
    #[error(
        "cancel the task: it has changed since the preview; preview again and pass the new digest"
    )]
    StopPlanOutdated,
    /// The task is already ending.
    #[error("change the task: it is ending ({0})")]
    TaskEnding(TaskState),
    /// An ancestor task is ending or held.
    #[error("start the task: its ancestor {0} is {1}")]
    ParentNotOpen(TaskId, &'static str),
    /// The task's outcome is already decided, and its `finally` steps are running.
    #[error("cancel the task: it will end as {0} after its `finally` steps")]
    OutcomeDecided(TaskOutcome),
    /// The task's owner changed after the caller was authorized.
    #[error("hand over the task: its current owner is {0}")]
    OwnerChanged(Principal),
    #[error("deliver the signal: {0}")]
    SignalRefused(String),
    #[error("accept the callback: {0}")]
    CallbackClosed(&'static str),
    #[error("rewind the task: {0}")]
    RewindRefused(String),
    #[error("undo the task: {0}")]
    UndoRefused(String),
    #[error("fork the task: {0}")]
    ForkRefused(String),
    /// The rewind required a failed step, and none matches.
    #[error("rewind the task: no failed step matches")]
    NothingFailed,
    /// The rewind's digest is missing or outdated. Holds the current preview.
    #[error("rewind the task: preview the rewind and pass its digest to confirm")]
    RewindNotConfirmed(Box<RewindPlan>),
    #[error("change the lease: {0}")]
    LeaseRefused(String),
    /// The budget of an ancestor task has no room for an attempt.
    #[error("reserve from the budget of task {}: {}", .0.budget, .0.message())]
    BudgetExhausted(Box<Shortfall>),
    /// A function made a call that cannot be added.
    #[error("invalid call: {0}")]
    InvalidCall(String),
    /// The command would cause something that the caller's token does not allow.
    #[error("change the task: {0}")]
    BeyondCeiling(String),
    /// The actor is not an approver of the step, or not an allowed sender of the signal.
    #[error("accept the answer: {0}")]
    NotApprover(String),
    /// The actor can view the task, but lacks the required permission.
    #[error("authorize the request: the caller must be {0}")]
    Forbidden(&'static str),
}

impl CommandRejection {
    /// Builds a rejection that lists the answers that the hold accepts.
    pub fn answer_not_applicable(answer: Answer, reason: HoldReason) -> Self {
        let words: Vec<_> = reason.answers().iter().map(|a| format!("`{a}`")).collect();
        let why = format!("the `{reason}` hold accepts {}", words.join(", "));
        Self::AnswerNotApplicable { answer, why }
    }
}

/// Why a command could not be decided from a view.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DecideError {
    /// These records must be loaded first.
    MissingRecords(Vec<crate::state::record::Key>),
    Rejected(CommandRejection),
}

impl From<CommandRejection> for DecideError {
    fn from(refusal: CommandRejection) -> Self {
        Self::Rejected(refusal)
    }
}

//! Command rejections. A rejected command changes nothing. Messages read as "failed to …".

use crate::ids::{Principal, StepId, TaskId};
use crate::plan::Fault;
use crate::queries::rewind_plan::RewindPlan;
use crate::state::hold::{Answer, HoldReason};
use crate::state::lease::Shortfall;
use crate::state::record::{TaskOutcome, TaskState};

/// A command was understood and refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CommandRejection {
    /// There is no such task, or the asker may not see it.
    #[error("find task {0}")]
    TaskNotFound(TaskId),
    /// The task has no such step.
    #[error("find step `{0}` in the task")]
    StepNotFound(StepId),
    /// The body has faults.
    #[error("accept the plan: {} error(s)", .0.len())]
    InvalidPlan(Vec<Fault>),
    /// The key belongs to a task with another body.
    #[error("accept the plan: task {0} already uses this idempotency key with a different plan")]
    IdempotencyKeyReused(TaskId),
    /// The attempt is no longer the worker's: it was taken over, stopped or settled.
    #[error("accept the result: this worker no longer holds attempt {attempt} of step `{step}`")]
    Fenced {
        /// The step.
        step: StepId,
        /// The attempt that was named.
        attempt: u32,
    },
    /// The step cannot be claimed now.
    #[error("claim step `{step}`: it {why}")]
    NotClaimable {
        /// The step.
        step: StepId,
        /// What stands against it, as a verb phrase.
        why: &'static str,
    },
    /// The step has limits, which the engine must pass before it repeats the claim.
    #[error("claim step `{}`: it must pass its limits first", .0.ticket.step)]
    PermitRequired(Box<crate::flow::PermitRequest>),
    /// The step is waiting for a limit.
    #[error("claim step `{0}`: it is waiting for a concurrency or rate limit")]
    Throttled(StepId),
    /// Another task has the singleton key.
    #[error("start the task: task {0} has the same singleton key and has not ended")]
    AlreadyRunning(TaskId),
    /// A queue of the plan has reached its maximum depth.
    #[error("accept the task: queue `{0}` has reached its maximum depth of {1} steps")]
    QueueFull(crate::ids::Queue, u64),
    /// The store's remaining memory is reserved for existing tasks. Holds the percentage in use.
    #[error(
        "accept the task: the store's memory is {0}% full, and the rest is reserved for existing \
         tasks; run `standfast purge` or raise the limit"
    )]
    StoreFull(u8),
    /// The attempt cannot be stopped by itself.
    #[error("stop attempt {attempt} of step `{step}`: {why}")]
    NotStoppable {
        /// The step.
        step: StepId,
        /// The attempt that was named.
        attempt: u32,
        /// What stands against it.
        why: String,
    },
    /// A person cannot do this to the step now.
    #[error("change step `{step}`: {why}")]
    StepNotSteerable {
        /// The step.
        step: StepId,
        /// What stands against it.
        why: String,
    },
    /// The effect cannot be recorded, or is not known.
    #[error("record effect `{name}` of step `{step}`: {why}")]
    EffectRejected {
        /// The step.
        step: StepId,
        /// The effect's name.
        name: String,
        /// What stands against it.
        why: String,
    },
    /// Nothing waits for this answer.
    #[error("apply the answer `{answer}`: {why}")]
    AnswerNotApplicable {
        /// The answer given.
        answer: Answer,
        /// What is open, and which answers it takes.
        why: String,
    },
    /// The task has ended.
    #[error("change the task: it has already ended ({0})")]
    TaskEnded(TaskState),
    /// A stop was asked for already.
    #[error("preview the cancellation: it was already requested")]
    AlreadyStopped,
    /// No stop was asked for.
    #[error("report on the cancellation: the task was not cancelled")]
    NotStopped,
    /// What a stop plan was made on is not so any more.
    #[error(
        "cancel the task: it has changed since the preview; preview again and pass the new digest"
    )]
    StopPlanOutdated,
    /// The task is on its way to its end.
    #[error("change the task: it is ending ({0})")]
    TaskEnding(TaskState),
    /// A task above it is ending, or held.
    #[error("start the task: its ancestor {0} is {1}")]
    ParentNotOpen(TaskId, &'static str),
    /// How the task ends is decided, and its `finally` steps run.
    #[error("cancel the task: it will end as {0} after its `finally` steps")]
    OutcomeDecided(TaskOutcome),
    /// Somebody else owns the task by now.
    #[error("hand over the task: its current owner is {0}")]
    OwnerChanged(Principal),
    /// The signal is not taken.
    #[error("deliver the signal: {0}")]
    SignalRefused(String),
    /// The task cannot be taken back like that.
    #[error("rewind the task: {0}")]
    RewindRefused(String),
    /// No other task can be forked from this one like that.
    #[error("fork the task: {0}")]
    ForkRefused(String),
    /// Only a task in which something has failed was meant.
    #[error("rewind the task: no failed step matches")]
    NothingFailed,
    /// What a rewind does was not confirmed, or it would do something else by now.
    #[error("rewind the task: preview the rewind and pass its digest to confirm")]
    RewindNotConfirmed(Box<RewindPlan>),
    /// The lease cannot be changed like that.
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
    /// The actor is none of those who were asked.
    #[error("accept the answer: {0}")]
    NotAsked(String),
    /// The actor lacks the right to a task that it may see.
    #[error("authorize the request: the caller must be {0}")]
    Forbidden(&'static str),
}

impl CommandRejection {
    /// Says which answers an open hold takes.
    pub fn answer_not_applicable(answer: Answer, reason: HoldReason) -> Self {
        let words: Vec<_> = reason.answers().iter().map(|a| format!("`{a}`")).collect();
        let why = format!("the `{reason}` hold accepts {}", words.join(", "));
        Self::AnswerNotApplicable { answer, why }
    }
}

/// Why a decision could not be made from a view: records are missing, or it is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DecideError {
    /// These records must be loaded first.
    MissingRecords(Vec<crate::state::record::Key>),
    /// The command is refused.
    Rejected(CommandRejection),
}

impl From<CommandRejection> for DecideError {
    fn from(refusal: CommandRejection) -> Self {
        Self::Rejected(refusal)
    }
}

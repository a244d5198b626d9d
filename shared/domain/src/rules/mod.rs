//! Commands, and the rules that turn them into changes.
//!
//! The files form layers, and import only downwards:
//!
//! 1. `decision`, and the transitions in `steps::transitions` and `attempts::running`.
//! 2. The features' own rules, such as `leases`, `approvals` and `effects::holds`.
//! 3. `admission`: the ordered checks that releases, claims and intents pass.
//! 4. The commands, which this file dispatches.
//!
//! A decision never modifies the view, and does not depend on which other records are loaded.

mod admission;
mod approvals;
pub(crate) mod attempts;
mod children;
mod decision;
pub(crate) mod effects;
mod family;
pub mod flow;
pub mod fork;
pub mod functions;
pub mod leases;
pub mod lineage;
pub mod once;
pub mod permissions;
mod policy;
mod recovery;
mod rewind;
pub mod sources;
pub(crate) mod steps;
mod stop;
mod successor_id;
pub(crate) mod tasks;
mod workspace;

use std::sync::Arc;

use self::approvals::standing::revoke;
use self::attempts::take;
use self::decision::step_keys;
use self::steps::answer::HoldAnswer;
use self::tasks::verify;
use crate::amounts::Amounts;
use crate::error::DecideError;
use crate::ids::{HandlerName, Principal, StepId, TaskId};
use crate::queries::stop_plan::StopPlanBasis;
use crate::recovery::Restriction;
use crate::state::ceiling::Ceiling;
use crate::state::event::Change;
use crate::state::hold::Answer;
use crate::state::outcome::Outcome;
use crate::state::record::{Header, Key, NotAppliedReason, Payload, ResultQueue, StopMode};
use crate::state::view::{Attempt, View};

pub use crate::callback_urls::CallbackId;
pub use approvals::ask::{ApprovalDecision, Verdict, approval_request_content};
pub use approvals::audience::{is_for_staff, names_approvers};
pub use approvals::corrections::require_corrector;
pub use approvals::escalate::Escalation;
pub use approvals::forecast::steps_to_approve;
pub use approvals::{StepReads, has_replaced_approved_output, is_guard};
pub use attempts::claim::ClaimStep;
pub use children::tree::TreeCommand;
pub use children::{ChildrenCommand, EndedChild, join_output};
pub use decision::{Decision, DecisionContext};
pub use effects::lost::LostEffects;
pub use effects::requests::stored_request;
pub use effects::undo::awaited_children;
pub use effects::{EffectReporter, Intent, holds::holds_after_end, holds::in_flight_until};
pub use family::Family;
pub use leases::{LeaseAction, LeaseRequest};
pub use recovery::RecoveryCommand;
pub use rewind::failed_steps::FailureFilter;
pub use rewind::rewound_tasks::TasksSelection;
pub use rewind::target::RewindTarget;
pub use rewind::{EffectSelector, RewindRequest, UndoSelection};
pub use steps::added_steps::AddedStepInfo;
pub use steps::binding::{DIGEST_CHARS_MIN, hold_digest};
pub use steps::forecast::{Forecast, forecast};
pub use steps::release::to_resolve;
pub use steps::signal::{MessageDelivery, Signal, Wait, awaited};
pub use steps::timer::TimerKind;
pub use steps::transitions::{Resolution, UNDO_ALLOWANCE};
pub use tasks::amend::AmendRequest;
pub use tasks::submit::{Submission, is_written_at_creation, prewrite_record};

/// A request to change a task.
#[derive(Clone, Debug, PartialEq)]
pub enum Command {
    /// Create a task.
    Submit(Box<Submission>),
    /// Open the next chunk of steps without needs.
    OpenRoots,
    /// Reschedule the next batch of timers that came due during a pause.
    ResumeTimers,
    /// Make a step without open needs ready, or skip, hold or fail it.
    ReleaseStep {
        step: StepId,
        /// The result of evaluating its `if` and templates.
        resolution: Resolution,
        /// What its expressions read.
        reads: Box<StepReads>,
    },
    /// Notify the next chunk of a settled step's dependents.
    NotifyDependents { step: StepId },
    /// Complete the task, or hold it if a completion check fails.
    VerifyCompletion {
        /// The error from a failed completion check, if any.
        fault: Option<String>,
        /// The value of the plan's `output`, or why it could not be evaluated.
        output: Option<Result<Payload, String>>,
    },
    /// Advance an ending task to its next phase.
    AdvanceEnding {
        /// All steps that have a claim, read after the gate was closed.
        claimed: Vec<StepId>,
    },
    /// Update a step's child tasks.
    Children { step: StepId, command: ChildrenCommand },
    /// Claim an attempt for a worker.
    ClaimStep(ClaimStep),
    /// Renew a claim.
    RenewClaim {
        at: Attempt,
        /// The progress details that the handler reported.
        details: Option<String>,
        /// True if the handler has sent a heartbeat since the last renewal.
        alive: bool,
        /// The attempt's cost so far, if the worker reports it.
        cost: Option<Amounts>,
    },
    /// Rewind the task.
    Rewind(Box<RewindRequest>),
    /// Continue a rewind that is in progress.
    ContinueRewind,
    /// Raise an attempt's reservation to `most`, or as far as its budgets allow.
    ReserveHeadroom { at: Attempt, most: Amounts },
    /// Reserve an attempt's upcoming cost. If that exceeds its lease, the claim is unchanged and
    /// the task may be held.
    ReserveCost {
        at: Attempt,
        /// The attempt's total cost, including the upcoming part.
        cost: Amounts,
    },
    /// Record an attempt's outcome.
    CompleteAttempt {
        at: Attempt,
        outcome: Box<Outcome>,
        /// The analysis of the expressions in the steps that it adds.
        added: Vec<AddedStepInfo>,
        cost: Amounts,
    },
    /// Record that an attempt is about to send a side effect.
    RecordIntent { at: Attempt, intent: Box<Intent> },
    /// Record a receipt, which confirms that an effect has happened.
    ConfirmEffect {
        by: EffectReporter,
        /// The external system's response.
        receipt: Payload,
    },
    /// Retract an intent, because the effect has not happened.
    RetractEffect {
        by: EffectReporter,
        /// How it is known that the effect has not happened.
        how: NotAppliedReason,
    },
    /// End an attempt that its worker cannot continue. The attempt is not charged.
    HandBack { at: Attempt, why: String },
    /// Expire the claim of an unresponsive worker. The attempt is charged.
    ExpireClaim {
        step: StepId,
        /// The attempt whose heartbeats stopped.
        attempt: u32,
        /// True if the claim can end before its expiry, because an exclusive lock proves that its
        /// worker is dead, or because it has disconnected and a retry is harmless.
        proven: bool,
    },
    /// Fire a timer that is due.
    FireTimer {
        /// `None` for a timer of the task itself.
        step: Option<StepId>,
        kind: TimerKind,
        /// For a queue timeout, why no worker has started the step, if known.
        why: Option<String>,
    },
    /// Apply an operator's answer to a hold.
    Answer {
        /// `None` for a hold on the task itself.
        step: Option<StepId>,
        answer: Answer,
        note: Option<String>,
        /// The name of the effect that the answer applies to, if any.
        effect: Option<String>,
        /// For `happened`, the external system's response.
        receipt: Option<Payload>,
        /// A prefix of the digest of the hold that the operator has seen.
        digest: Option<String>,
    },
    /// Apply an approver's decision, or the response to an input request.
    DecideApproval(Box<ApprovalDecision>),
    /// Deliver a signal.
    Signal(Box<Signal>),
    /// Deliver a message from a mailbox to the wait that it was assigned to.
    DeliverMessage(Box<MessageDelivery>),
    /// Deliver the body that was posted to a callback URL.
    Callback(CallbackId, serde_json::Value),
    /// Cancel a turn of a conversation.
    StopTurn {
        reason: String,
        /// Whether the code receives its message first.
        may_defer: bool,
    },
    /// Cancel the task.
    Stop {
        reason: Option<String>,
        /// How running attempts and confirmed effects are treated.
        mode: StopMode,
    },
    /// Cancel the task, if it has not changed since its stop plan was computed.
    StopAsPlanned {
        reason: Option<String>,
        /// How running attempts and confirmed effects are treated.
        mode: StopMode,
        basis: Box<StopPlanBasis>,
    },
    /// Stop an attempt so that another can start. The attempt is not charged.
    StopAttempt { step: StepId, attempt: u32, reason: Option<String> },
    /// Take over a step, so that an operator can supply its output.
    TakeStep { step: StepId, reason: Option<String> },
    /// Add an approver to a step.
    Escalate(Box<Escalation>),
    /// Prevent new attempts, and suspend the task's relative timers.
    Pause { reason: Option<String> },
    /// End every pause of the task.
    Resume { reason: Option<String> },
    /// Transfer the task to another owner.
    HandOver {
        /// The owner at the time when the caller was authorized.
        from: Principal,
        to: Principal,
        reason: Option<String>,
    },
    /// Change the task's goal or deadline, or the input of steps that have not started.
    Amend(Box<AmendRequest>),
    /// Renew, narrow or revoke the task's lease.
    ChangeLease(Box<LeaseRequest>),
    /// Publish the task's result to a queue whenever it stops being pending.
    RequestResult(ResultQueue),
    /// Record that another task was forked from this one.
    NoteFork {
        /// The fork.
        task: TaskId,
        /// The checkpoint's number. 0 means before the first step.
        checkpoint: u64,
    },
    /// Detach a child task from its parent.
    Detach,
    /// Record that an ended task's index entries have been removed.
    IndexEntriesCleared,
    /// Propagate a change from one task of a tree to another.
    Tree(TreeCommand),
    /// Handle a request from a running function.
    Function(Box<functions::FunctionRequest>),
    /// Hold or release a function, depending on whether a connected build may replay it.
    MatchBuilds(functions::offers::BuildMatch),
    /// Throttle or wake a step, or start a delayed task.
    Flow(Box<flow::FlowCommand>),
    /// Record that a step reads a data source.
    DeclareSource(Box<sources::Declaration>),
    /// Revoke a tool's standing approvals.
    RevokeStanding {
        tool: HandlerName,
        /// Whether the actor may revoke the approvals of others.
        may_revoke_all: bool,
    },
    /// Continue after a problem of the store.
    Recovery(Box<RecoveryCommand>),
    /// Execute a command on behalf of a caller whose token has a ceiling.
    Restricted { ceiling: Arc<Ceiling>, command: Box<Command> },
}

impl Command {
    /// Stops a task that a rewind has replaced. As always, a turn lets its running effects finish.
    pub fn stop_replaced(replaced: &Header, reason: String) -> Self {
        match replaced.turn() {
            Some(_) => Self::StopTurn { reason, may_defer: false },
            None => Self::Stop { reason: Some(reason), mode: StopMode::Halt },
        }
    }

    /// Returns true for a command that concerns the whole job, and so its latest generation.
    pub fn follows_continuations(&self) -> bool {
        match self {
            Self::Restricted { command, .. } => command.follows_continuations(),
            Self::Signal(_)
            | Self::Stop { .. }
            | Self::StopAsPlanned { .. }
            | Self::Pause { .. }
            | Self::Resume { .. }
            | Self::HandOver { .. }
            | Self::Amend(_)
            | Self::ChangeLease(_)
            | Self::RevokeStanding { .. } => true,
            _ => false,
        }
    }

    /// Returns what a restore must not take back, if an operator sends this command.
    pub fn restriction(&self) -> Option<Restriction> {
        Some(match self {
            Self::Restricted { command, .. } => return command.restriction(),
            Self::Stop { mode, .. } | Self::StopAsPlanned { mode, .. } => Restriction::Stop(*mode),
            Self::Answer { answer: Answer::Stop, .. } => Restriction::Stop(StopMode::Halt),
            Self::StopTurn { .. } => Restriction::StopTurn,
            Self::ChangeLease(it) if it.action == LeaseAction::Revoke => Restriction::RevokeLease,
            Self::RevokeStanding { tool, .. } => Restriction::RevokeStanding(tool.clone()),
            _ => return None,
        })
    }

    /// Returns true if it asks to undo effects.
    pub fn undoes(&self) -> bool {
        match self {
            Self::Restricted { command, .. } => command.undoes(),
            Self::Rewind(it) => it.undo.all || !it.undo.undo.is_empty(),
            _ => self.restriction() == Some(Restriction::Stop(StopMode::Undo)),
        }
    }

    /// Returns the command that applies a restriction again.
    pub fn reapplying(restriction: Restriction, reason: String) -> Self {
        match restriction {
            Restriction::Stop(mode) => Self::Stop { reason: Some(reason), mode },
            Restriction::StopTurn => Self::StopTurn { reason, may_defer: false },
            Restriction::RevokeStanding(tool) => {
                Self::RevokeStanding { tool, may_revoke_all: true }
            }
            Restriction::RevokeLease => Self::ChangeLease(Box::new(LeaseRequest {
                action: LeaseAction::Revoke,
                terms: Default::default(),
                ceiling: Ceiling::default(),
                reason: Some(reason),
            })),
        }
    }

    /// Subjects the command to a caller's ceiling.
    #[must_use]
    pub fn within(self, ceiling: &Arc<Ceiling>) -> Self {
        match ceiling.is_unlimited() {
            true => self,
            false => Self::Restricted { ceiling: ceiling.clone(), command: Box::new(self) },
        }
    }
}

/// Returns the claims that a command's commit must guard, since claims change without the header.
///
/// `StopAsPlanned` and `AdvanceEnding` guard only the claims that they list. No other claim can be
/// created once the gate is closed.
pub fn guarded_keys(command: &Command) -> Vec<Key> {
    match command {
        Command::AdvanceEnding { claimed } => claimed.iter().cloned().map(Key::Claim).collect(),
        Command::StopAsPlanned { basis, .. } => {
            basis.claims.iter().map(|(step, _)| Key::Claim(step.clone())).collect()
        }
        Command::Restricted { command, .. } => guarded_keys(command),
        _ => Vec::new(),
    }
}

/// The number of keys that [`prefetch_keys`] returns for most commands.
const PREFETCH_CAPACITY: usize = 6;

/// Returns the records to load before deciding a command. This does not affect the decision.
pub fn prefetch_keys(command: &Command) -> Vec<Key> {
    let mut keys = Vec::with_capacity(PREFETCH_CAPACITY);
    keys.extend([Key::Header, Key::Gate]);
    match command {
        Command::Submit(submission) => {
            keys = vec![Key::Header, Key::Meta]; // to detect a duplicate submission
            keys.extend(submission.prewritten.then_some(Key::Prewrite));
        }
        Command::OpenRoots
        | Command::ResumeTimers
        | Command::Stop { .. }
        | Command::StopTurn { .. }
        | Command::Pause { .. }
        | Command::Resume { .. }
        | Command::ChangeLease(_)
        | Command::Tree(_)
        | Command::Flow(_)
        | Command::Recovery(_)
        | Command::RevokeStanding { .. }
        | Command::IndexEntriesCleared
        | Command::ContinueRewind
        | Command::Rewind(_) => {}
        Command::StopAsPlanned { .. } => keys.extend(guarded_keys(command)),
        Command::VerifyCompletion { .. } | Command::AdvanceEnding { .. } => keys.push(Key::Meta),
        Command::HandOver { .. } => keys = vec![Key::Header, Key::Owner],
        Command::Amend(_) => keys = vec![Key::Header, Key::Owner, Key::Meta],
        Command::NoteFork { .. } => keys = vec![Key::Header, Key::Forks],
        Command::Callback(..) => keys.push(Key::Signals),
        Command::RequestResult(_) => keys = vec![Key::Header, Key::ResultQueues],
        Command::Restricted { command, .. } => keys = prefetch_keys(command),
        Command::Detach => keys = vec![Key::Header, Key::Meta, Key::Owner],
        Command::ReleaseStep { step, .. }
        | Command::NotifyDependents { step }
        | Command::Children { step, .. } => {
            keys.extend([Key::Definition(step.clone()), Key::Step(step.clone())]);
        }
        Command::ClaimStep(ClaimStep { step, .. })
        | Command::ExpireClaim { step, .. }
        | Command::StopAttempt { step, .. }
        | Command::TakeStep { step, .. } => keys.extend(step_keys(step)),
        Command::RenewClaim { at, .. } => keys = vec![Key::Gate, Key::Claim(at.step.clone())],
        Command::ReserveCost { at, .. } | Command::ReserveHeadroom { at, .. } => {
            keys = vec![Key::Gate, Key::Lease];
            keys.extend(step_keys(&at.step));
        }
        Command::CompleteAttempt { at, .. } | Command::HandBack { at, .. } => {
            keys.extend(step_keys(&at.step));
        }
        Command::RecordIntent { at, .. } => {
            keys.extend(step_keys(&at.step));
            keys.push(Key::Effects(at.step.clone()));
        }
        Command::ConfirmEffect { by, .. } | Command::RetractEffect { by, .. } => {
            keys.extend(step_keys(&by.step));
            keys.push(Key::Effects(by.step.clone()));
        }
        Command::Function(it) => keys.extend(step_keys(&it.at.step).into_iter().chain([Key::Meta])),
        Command::MatchBuilds(it) => keys.extend(step_keys(&it.step)),
        Command::DeclareSource(it) => keys.extend(step_keys(&it.at.step)),
        Command::Signal(_) | Command::DeliverMessage(_) => keys.extend([Key::Signals, Key::Meta]),
        Command::DecideApproval(it) => keys.extend(step_keys(&it.step).into_iter().take(2)),
        Command::Escalate(wanted) => {
            keys.extend([Key::Definition(wanted.step.clone()), Key::Step(wanted.step.clone())]);
            keys.extend([Key::Owner, Key::Meta]);
        }
        Command::FireTimer { step, .. } | Command::Answer { step, .. } => {
            keys.extend(step.iter().flat_map(step_keys));
        }
    }
    keys
}

/// Decides a command. The same view, command and context always produce the same result.
pub fn decide(
    view: &View,
    command: &Command,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    if command.follows_continuations() {
        lineage::continuation::require_latest(view)?;
    }
    let mut decision = decide_command(view, command, given)?;
    steps::binding::add_rounds(view, &mut decision)?;
    functions::cancel::after_return(view, &mut decision, given)?;
    if let Command::Restricted { ceiling, .. } = command {
        leases::restricted::check(view, ceiling, &decision)?;
    }
    match command {
        Command::Submit(_) => Ok(decision), // a new task has no header, and no descendants
        _ => children::tree::with_cascade(view, decision),
    }
}

fn decide_command(
    view: &View,
    command: &Command,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    match command {
        Command::Submit(submission) => tasks::submit::decide(view, submission, given),
        Command::OpenRoots => steps::release::open_roots(view),
        Command::ResumeTimers => stop::pause::resume_timers(view),
        Command::ReleaseStep { step, resolution, reads } => {
            steps::release::release(view, step, resolution, reads, given)
        }
        Command::NotifyDependents { step } => steps::release::notify_dependents(view, step),
        Command::VerifyCompletion { fault, output } => verify::decide(view, fault, output, given),
        Command::AdvanceEnding { claimed } => stop::advance::decide(view, claimed, given),
        Command::Children { step, command } => children::decide(view, step, command, given),
        Command::ClaimStep(request) => attempts::claim::claim(view, request, given),
        Command::Flow(command) => flow::decide(view, command, given),
        Command::RenewClaim { at, details, alive, cost } => {
            attempts::running::renew(view, at, details.clone(), *alive, cost.clone(), given)
        }
        Command::Rewind(wanted) => rewind::decide(view, wanted, given),
        Command::ContinueRewind => rewind::rewind_parts::continue_rewind(view, given),
        Command::ReserveHeadroom { at, most } => leases::headroom::reserve(view, at, most, given),
        Command::ReserveCost { at, cost } => leases::reserve(view, at, cost, given),
        Command::CompleteAttempt { at, outcome, added, cost } => {
            attempts::complete::decide(view, at, outcome, added, cost, given)
        }
        Command::RecordIntent { at, intent } => effects::intend(view, at, intent, given),
        Command::ConfirmEffect { by, receipt } => effects::confirm(view, by, receipt, given),
        Command::RetractEffect { by, how } => effects::retract(view, by, *how, given),
        Command::HandBack { at, why } => attempts::end_attempt::hand_back(view, at, why, given),
        Command::ExpireClaim { step, attempt, proven } => {
            attempts::end_attempt::expire(view, step, *attempt, *proven, given)
        }
        Command::FireTimer { step, kind, why } => {
            steps::timer::fire(view, step.as_ref(), *kind, why.as_deref(), given)
        }
        Command::Answer { step, answer, note, effect, receipt, digest } => {
            let [note, effect, digest] = [note, effect, digest].map(Option::as_deref);
            let said = HoldAnswer { answer: *answer, note, effect, receipt, digest };
            steps::answer::decide(view, step.as_ref(), &said, given)
        }
        Command::DecideApproval(decision) => approvals::ask::decide(view, decision, given),
        Command::Signal(sent) => steps::signal::receive(view, sent, given),
        Command::Callback(id, body) => steps::callback::receive(view, id, body, given),
        Command::DeliverMessage(it) => steps::signal::deliver(view, it),
        Command::StopTurn { reason, may_defer } => functions::turns::stop(view, reason, *may_defer),
        Command::Stop { reason, mode } => stop::requested(view, reason.clone(), *mode, given),
        Command::StopAsPlanned { reason, mode, basis } => {
            stop::as_planned(view, reason.clone(), *mode, basis, given)
        }
        Command::StopAttempt { step, attempt, reason } => {
            attempts::stop_attempt::decide(view, step, *attempt, reason.as_deref(), given)
        }
        Command::TakeStep { step, reason } => take::decide(view, step, reason.as_deref(), given),
        Command::Escalate(wanted) => approvals::escalate::decide(view, wanted, given),
        Command::Pause { reason } => stop::pause::pause(view, reason.as_deref(), given),
        Command::Resume { reason } => stop::pause::resume(view, reason.as_deref()),
        Command::HandOver { from, to, reason } => tasks::hand_over::decide(view, from, to, reason),
        Command::Amend(wanted) => tasks::amend::decide(view, wanted),
        Command::ChangeLease(wanted) => leases::change(view, wanted, given),
        Command::NoteFork { task, checkpoint } => fork::inherit::note_fork(view, task, *checkpoint),
        Command::RequestResult(queue) => tasks::results::request(view, queue),
        Command::DeclareSource(declared) => sources::declare(view, declared, given),
        Command::RevokeStanding { tool, may_revoke_all: all } => revoke(view, tool, *all, given),
        Command::Recovery(command) => recovery::decide(view, command, given),
        Command::Detach => children::detach::decide(view),
        Command::Function(request) => functions::decide(view, request, given),
        Command::MatchBuilds(request) => functions::offers::decide(view, request, given),
        Command::Tree(command) => children::tree::decide(view, command, given),
        Command::Restricted { command, .. } => decide_command(view, command, given),
        Command::IndexEntriesCleared => index_entries_cleared(view),
    }
}

fn index_entries_cleared(view: &View) -> Result<Decision, DecideError> {
    Ok(match view.header()?.has_stale_entries {
        true => Change::IndexEntriesCleared.into(),
        false => Decision::unchanged(),
    })
}

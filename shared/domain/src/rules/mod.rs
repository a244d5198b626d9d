//! Commands, and the rules that turn them into changes.
//!
//! A decision never modifies the view, and does not depend on which other records are loaded.

mod approvals;
pub(crate) mod attempts;
mod children;
mod effects;
pub mod flow;
pub mod fork;
pub mod functions;
pub mod leases;
pub mod permissions;
mod replication;
mod rewind;
pub mod sources;
pub(crate) mod steps;
mod stop;
pub(crate) mod tasks;
mod workspace;

use std::collections::BTreeSet;
use std::sync::Arc;

use self::attempts::claim::ClaimParams;
use self::attempts::take;
use self::tasks::verify;
use crate::amounts::Amounts;
use crate::error::DecideError;
use crate::ids::{HandlerName, Principal, StepId, TaskId, WorkerId};
use crate::queries::stop_plan::StopPlanBasis;
use crate::state::ceiling::Ceiling;
use crate::state::event::Change;
use crate::state::hold::Answer;
use crate::state::outcome::Outcome;
use crate::state::record::{
    ClaimRequestId, Key, NotAppliedReason, Payload, Record, ResultQueue, StopMode,
};
use crate::state::view::{Attempt, View};
use crate::time::{Span, Time};

pub use approvals::ask::AskAnswer;
pub use approvals::ask::DIGEST_CHARS_MIN;
pub use approvals::ask::Verdict;
pub use approvals::ask::question;
pub use approvals::escalate::Escalation;
pub use approvals::forecast::steps_to_approve;
pub use approvals::{StepReads, child_guards, has_replaced_approved_output, is_guard};
pub use children::ChildrenCommand;
pub use children::EndedChild;
pub use children::join_output;
pub use children::tree::TreeCommand;
pub use effects::undo::{UNDO_ALLOWANCE, awaited_children};
pub use effects::{EffectReporter, Intent};
pub use leases::{LeaseAction, LeaseRequest, child_lease};
pub use rewind::failed_steps::FailureFilter;
pub use rewind::rewound_tasks::TasksSelection;
pub use rewind::{EffectSelector, RewindRequest, RewindTarget, UndoSelection};
pub use steps::added_steps::AddedStepInfo;
pub use steps::forecast::{Forecast, forecast};
pub use steps::release::{Resolution, to_resolve};
pub use steps::signal::{Signal, awaited};
pub use steps::timer::TimerKind;
pub use tasks::amend::AmendRequest;
pub use tasks::submit::{Submission, is_written_at_creation, prewrite_record};

/// What is asked for.
#[derive(Clone, Debug, PartialEq)]
pub enum Command {
    /// Accept a task.
    Submit(Box<Submission>),
    /// Open the next chunk of steps without needs.
    OpenRoots,
    /// Set anew the next timers that came due in a pause.
    ResumeTimers,
    /// Make a step without open needs ready, or skip, hold or fail it.
    ReleaseStep {
        /// The step.
        step: StepId,
        /// What evaluating its templates gave.
        resolution: Resolution,
        /// What its expressions read.
        reads: Box<StepReads>,
    },
    /// Tell the next chunk of a settled step's dependents.
    NotifyDependents {
        /// The settled step.
        step: StepId,
    },
    /// Complete the task, or say why not.
    VerifyCompletion {
        /// The check that does not hold, if one does not.
        fault: Option<String>,
        /// The value of the plan's `output`, or why it could not be evaluated.
        output: Option<Result<Payload, String>>,
    },
    /// Go on with ending the task.
    AdvanceEnding {
        /// The steps that have a claim, all of them, read after the gate was closed.
        claimed: Vec<StepId>,
    },
    /// Go on with the tasks that a step runs.
    Children {
        /// The step.
        step: StepId,
        /// How.
        command: ChildrenCommand,
    },
    /// Give an attempt to a worker.
    ClaimStep {
        /// The step.
        step: StepId,
        /// The attempt a message spoke of; `None`: whichever is next.
        attempt: Option<u32>,
        /// Who asks.
        worker: WorkerId,
        /// How long the claim lasts unless renewed.
        length: Span,
        /// The handlers that the worker has; `None`: not to be checked.
        handlers: Option<Arc<BTreeSet<HandlerName>>>,
        /// Names the request: repeated, it gets the same claim.
        request: Option<ClaimRequestId>,
        /// Required if the step has limits.
        permit: Option<Box<crate::flow::Permit>>,
    },
    /// Keep a claim alive.
    RenewClaim {
        /// The attempt.
        at: Attempt,
        /// What the handler says of its progress.
        details: Option<String>,
        /// True if the handler gave a sign of life since the last renewal.
        alive: bool,
        /// What the attempt has cost so far, if its worker says it.
        cost: Option<Amounts>,
    },
    /// Take the task back to a step.
    Rewind(Box<RewindRequest>),
    /// Go on with a rewind that is under way.
    GoOnRewinding,
    /// Reserve what an attempt is about to cost. If its lease has no room for it, the claim is as
    /// before, and the task may be held.
    ReserveCost {
        /// The attempt.
        at: Attempt,
        /// What it will have cost in all by then.
        cost: Amounts,
    },
    /// Take an attempt's outcome.
    CompleteAttempt {
        /// The attempt.
        at: Attempt,
        /// How it ended.
        outcome: Box<Outcome>,
        /// What is to be known of the steps it adds.
        added: Vec<AddedStepInfo>,
        /// What it cost.
        cost: Amounts,
    },
    /// Record that an attempt is about to change something outside.
    RecordIntent {
        /// The attempt.
        at: Attempt,
        /// What it is about to do.
        intent: Box<Intent>,
    },
    /// Take a receipt: an effect has happened.
    ConfirmEffect {
        /// Who says so.
        by: EffectReporter,
        /// What the outside world answered.
        receipt: Payload,
    },
    /// Take back an intent: the effect has not happened.
    RetractEffect {
        /// Who says so.
        by: EffectReporter,
        /// How that is known.
        how: NotAppliedReason,
    },
    /// Take an attempt back from a worker that cannot go on; it is not charged.
    HandBack {
        /// The attempt.
        at: Attempt,
        /// Why.
        why: String,
    },
    /// Take an attempt from a worker that fell silent; it is charged.
    ExpireClaim {
        /// The step.
        step: StepId,
        /// The attempt that was seen to be silent.
        attempt: u32,
        /// True if it is proven that no earlier process lives (an exclusive lock), so that
        /// the claim's time need not have passed.
        proven: bool,
    },
    /// A timer has come due.
    FireTimer {
        /// The step, or the task itself.
        step: Option<StepId>,
        /// Which of its timers.
        kind: TimerKind,
        /// Of a step's queue time: why no worker has started it, as far as that is known.
        why: Option<String>,
    },
    /// A person answers a hold.
    Answer {
        /// The step, or the task itself.
        step: Option<StepId>,
        /// What is said.
        answer: Answer,
        /// In the person's words.
        note: Option<String>,
        /// Of which effect the answer speaks, if it speaks of one.
        effect: Option<String>,
        /// What the outside world answered, with `happened`.
        receipt: Option<Payload>,
    },
    /// A person answers who was asked about a step.
    AnswerAsk(Box<AskAnswer>),
    /// Take a signal from another program.
    Signal(Box<Signal>),
    /// Stop the task.
    Stop {
        /// In the asker's words.
        reason: Option<String>,
        /// What it does to attempts that run and to confirmed effects.
        mode: StopMode,
    },
    /// Stop the task if what a stop plan was made on still stands.
    StopAsPlanned {
        /// In the asker's words.
        reason: Option<String>,
        /// What it does to attempts that run and to confirmed effects.
        mode: StopMode,
        /// What the plan was made on.
        basis: Box<StopPlanBasis>,
    },
    /// Take an attempt from its worker, so that another one starts; it is not charged.
    StopAttempt {
        /// The step.
        step: StepId,
        /// The attempt.
        attempt: u32,
        /// In the asker's words.
        reason: Option<String>,
    },
    /// Take a step from the workers: a person does it.
    TakeStep {
        /// The step.
        step: StepId,
        /// In the person's words.
        reason: Option<String>,
    },
    /// Ask somebody else too.
    Escalate(Box<Escalation>),
    /// Let nothing new start, and let the task's clocks stand still.
    Pause {
        /// In the asker's words.
        reason: Option<String>,
    },
    /// End every pause of the task.
    Resume {
        /// In the asker's words.
        reason: Option<String>,
    },
    /// Give the task to another owner.
    HandOver {
        /// Who owned it when the asker was found to have the right.
        from: Principal,
        /// Who is to own it.
        to: Principal,
        /// In the asker's words.
        reason: Option<String>,
    },
    /// Change what is still to come of the task.
    Amend(Box<AmendRequest>),
    /// Change what the task may do.
    ChangeLease(Box<LeaseRequest>),
    /// Publish the task's result to a queue whenever it stops being pending.
    RequestResult(ResultQueue),
    /// Note that another task is forked from this one.
    NoteFork {
        /// The other task.
        task: TaskId,
        /// The number of the checkpoint; 0: before the first step.
        checkpoint: u64,
    },
    /// Let a task that a step of another one runs go on without it.
    Detach,
    /// Note that index entries of an ended task are gone.
    IndexEntriesCleared,
    /// Carry a change from one task of a tree to another.
    Tree(TreeCommand),
    /// Handle a request from a running function.
    Function(Box<functions::FunctionRequest>),
    /// Throttle or wake a step, or start a delayed task.
    Flow(Box<flow::FlowCommand>),
    /// Record that a step reads a data source.
    DeclareSource(Box<sources::Declaration>),
    /// Make a tool need approval again.
    RevokeStanding {
        /// The handler.
        tool: HandlerName,
        /// Whether the actor may revoke the approvals of others.
        may_revoke_all: bool,
    },
    /// Execute a command on behalf of a caller whose token has a ceiling.
    Restricted {
        /// The ceiling.
        ceiling: Arc<Ceiling>,
        /// The command.
        command: Box<Command>,
    },
}

impl Command {
    /// Subjects the command to a caller's ceiling.
    #[must_use]
    pub fn within(self, ceiling: &Arc<Ceiling>) -> Self {
        match ceiling.is_unlimited() {
            true => self,
            false => Self::Restricted { ceiling: ceiling.clone(), command: Box::new(self) },
        }
    }
}

/// What a decision takes from outside.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DecisionContext {
    /// The store's time.
    pub now: Time,
    /// Who acts.
    pub actor: Principal,
    /// Records that one commit has room for, about.
    pub room: usize,
}

/// What happens.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Decision {
    /// What happens, in order.
    pub changes: Vec<Change>,
    /// Records that come with it and that no event carries.
    pub payloads: Vec<(Key, Record)>,
}

impl Decision {
    /// Nothing happens: it is as was asked already.
    fn unchanged() -> Self {
        Self::default()
    }
}

impl From<Change> for Decision {
    fn from(change: Change) -> Self {
        Self { changes: vec![change], payloads: Vec::new() }
    }
}

impl From<Vec<Change>> for Decision {
    fn from(changes: Vec<Change>) -> Self {
        Self { changes, payloads: Vec::new() }
    }
}

/// Names the records that a command relies on if it changes something, and that may change
/// without the header: who runs what. A stop by a plan and the end of an epoch look at the claims
/// they were told of; no others can come to stand once the gate is closed.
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

/// Records that [`prefetch_keys`] names for most commands.
const PREFETCH_CAPACITY: usize = 6;

/// Names the records to load first for a command. It decides nothing.
pub fn prefetch_keys(command: &Command) -> Vec<Key> {
    let mut keys = Vec::with_capacity(PREFETCH_CAPACITY);
    keys.extend([Key::Header, Key::Gate]);
    match command {
        Command::Submit(submission) => {
            keys = vec![Key::Header, Key::Meta]; // of a repeat
            keys.extend(submission.prewritten.then_some(Key::Prewrite));
        }
        Command::OpenRoots
        | Command::ResumeTimers
        | Command::Stop { .. }
        | Command::Pause { .. }
        | Command::Resume { .. }
        | Command::ChangeLease(_)
        | Command::Tree(_)
        | Command::Flow(_)
        | Command::RevokeStanding { .. }
        | Command::IndexEntriesCleared
        | Command::GoOnRewinding
        | Command::Rewind(_) => {}
        Command::StopAsPlanned { .. } => keys.extend(guarded_keys(command)),
        Command::VerifyCompletion { .. } | Command::AdvanceEnding { .. } => keys.push(Key::Meta),
        Command::HandOver { .. } => keys = vec![Key::Header, Key::Owner],
        Command::Amend(_) => keys = vec![Key::Header, Key::Owner, Key::Meta],
        Command::NoteFork { .. } => keys = vec![Key::Header, Key::Forks],
        Command::RequestResult(_) => keys = vec![Key::Header, Key::ResultQueues],
        Command::Restricted { command, .. } => keys = prefetch_keys(command),
        Command::Detach => keys = vec![Key::Header, Key::Meta, Key::Owner],
        Command::ReleaseStep { step, .. }
        | Command::NotifyDependents { step }
        | Command::Children { step, .. } => {
            keys.extend([Key::Definition(step.clone()), Key::Step(step.clone())]);
        }
        Command::ClaimStep { step, .. }
        | Command::ExpireClaim { step, .. }
        | Command::StopAttempt { step, .. }
        | Command::TakeStep { step, .. } => {
            keys.extend(step_keys(step));
        }
        Command::RenewClaim { at, .. } => keys = vec![Key::Gate, Key::Claim(at.step.clone())],
        Command::ReserveCost { at, .. } => {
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
        Command::DeclareSource(it) => keys.extend(step_keys(&it.at.step)),
        Command::Signal(_) => keys.extend([Key::Signals, Key::Meta]),
        Command::AnswerAsk(said) => {
            keys.extend([Key::Definition(said.step.clone()), Key::Step(said.step.clone())]);
        }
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

fn step_keys(step: &StepId) -> [Key; 3] {
    [Key::Definition(step.clone()), Key::Step(step.clone()), Key::Claim(step.clone())]
}

/// Decides a command. The same view, command and givens always give the same answer.
pub fn decide(
    view: &View,
    command: &Command,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let mut decision = decide_command(view, command, given)?;
    functions::cancel::after_return(view, &mut decision)?;
    if let Command::Restricted { ceiling, .. } = command {
        leases::restricted::check(view, ceiling, &decision)?;
    }
    children::tree::with_cascade(view, decision)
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
            steps::release::release(view, step, (resolution, reads), given)
        }
        Command::NotifyDependents { step } => steps::release::notify_dependents(view, step),
        Command::VerifyCompletion { fault, output } => verify::decide(view, fault, output, given),
        Command::AdvanceEnding { claimed } => stop::advance::decide(view, claimed, given),
        Command::Children { step, command } => children::decide(view, step, command, given),
        Command::ClaimStep { step, attempt, worker, length, handlers, request, permit } => {
            let (attempt, length, permit) = (*attempt, *length, permit.as_deref());
            let (handlers, request) = (handlers.as_deref(), request.as_ref());
            let params = ClaimParams { step, attempt, worker, length, handlers, request, permit };
            attempts::claim::claim(view, &params, given)
        }
        Command::Flow(command) => flow::decide(view, command, given),
        Command::RenewClaim { at, details, alive, cost } => {
            attempts::claim::renew(view, at, (details.clone(), *alive, cost.clone()), given)
        }
        Command::Rewind(wanted) => rewind::decide(view, wanted, given),
        Command::GoOnRewinding => rewind::rewind_parts::go_on(view, given),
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
            steps::timer::fire(view, step.as_ref(), (*kind, why.as_deref()), given)
        }
        Command::Answer { step, answer, note, effect, receipt } => {
            let (note, effect, receipt) = (note.as_deref(), effect.as_deref(), receipt.as_ref());
            let said = steps::answer::HoldAnswer { answer: *answer, note, effect, receipt };
            steps::answer::decide(view, step.as_ref(), &said, given)
        }
        Command::AnswerAsk(said) => approvals::ask::answer(view, said, given),
        Command::Signal(sent) => steps::signal::receive(view, sent, given),
        Command::Stop { reason, mode } => stop::decide(view, reason.clone(), *mode),
        Command::StopAsPlanned { reason, mode, basis } => {
            stop::as_planned(view, reason.clone(), *mode, basis)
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
        Command::RevokeStanding { tool, may_revoke_all } => {
            approvals::standing::revoke(view, tool, *may_revoke_all, given)
        }
        Command::Detach => children::detach::decide(view),
        Command::Function(request) => functions::decide(view, request, given),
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

/// Gives the digest by which the log names a payload.
pub(crate) fn digest(value: &impl serde::Serialize) -> String {
    crate::canonical::digest_of(value)
}

//! Decides a task's pending commands as one batch. If records are missing, the caller loads them
//! and runs the batch again.

pub mod dry_run;
mod prefetch;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::commit::CommitId;
use crate::commit::stage::{StagedCommit, stage};
use crate::error::{CommandRejection, DecideError};
use crate::flow::LimitRequest;
use crate::ids::{HandlerName, Principal, Queue, StepId, WorkerId};
use crate::plan::StepPlan;
use crate::rules::{
    Command, Decision, DecisionContext, Resolution, RewindTarget, StepReads, decide, guarded_keys,
    is_written_at_creation, prefetch_keys, to_resolve,
};
use crate::state::event::{Change, Event};
use crate::state::evolve::{event_time, evolve};
use crate::state::record::{ClaimRequestId, Key, Payload, Phase};
use crate::state::view::{FollowUp, Savepoint, View};
use crate::time::{Span, Time};

pub use self::prefetch::claim_keys;
pub use self::prefetch::input_keys;
use self::prefetch::{dependent_keys, records_to_return, with_releases};

/// Records that one batch may change before what follows waits for the next: with room for the
/// last command, and mostly within what a commit may hold. Where it is not, since guards and index
/// entries count too, the batch is decided anew with half the room.
pub const BATCH_CHANGES_MAX: usize = 250;

/// Evaluates the expressions of a plan. Reads only the view, so it asks for records like a
/// decision does.
pub trait Evaluator {
    /// Evaluates what a step leaves open, when it is about to be released.
    fn resolve_step(
        &self,
        view: &View,
        step: &StepId,
        now: Time,
    ) -> Result<Resolution, DecideError>;

    /// Returns what a step's expressions read.
    fn reads(&self, step: &StepPlan) -> StepReads;

    /// Checks whether the task may complete; gives what speaks against it.
    fn completion_fault(&self, view: &View) -> Result<Option<String>, DecideError>;

    /// Evaluates the plan's `output`, if it has one. The inner error describes a faulty template.
    fn task_output(&self, view: &View) -> Result<Option<Result<Payload, String>>, DecideError>;

    /// Evaluates the limits of a ready step. The inner error describes a faulty template. By
    /// default, keys and weights are taken literally.
    fn limits(
        &self,
        view: &View,
        step: &StepId,
    ) -> Result<Result<Vec<LimitRequest>, String>, DecideError> {
        Ok(view
            .definition(step)?
            .plan
            .limits
            .iter()
            .map(|it| it.request(&it.templates()))
            .collect())
    }

    /// Returns true once it has produced as much data as one commit should carry.
    fn is_full(&self) -> bool {
        false
    }
}

/// What a batch is decided with besides its view.
#[derive(Clone, Copy)]
pub struct BatchContext<'a> {
    /// The store's time.
    pub now: Time,
    /// Records that the batch may change before what follows waits; with one, only the first
    /// command is decided, or the first thing that was left.
    pub changes_max: usize,
    /// Evaluates expressions.
    pub evaluator: &'a dyn Evaluator,
    /// True if others are told what happens.
    pub notifies: bool,
}

impl BatchContext<'_> {
    fn has_room(&self, view: &View) -> bool {
        let changes = view.changes_len();
        changes < self.changes_max && (changes == 0 || !self.evaluator.is_full())
    }
}

/// One command of a batch.
#[derive(Clone, Copy)]
pub struct BatchCommand<'a> {
    /// What is to be done.
    pub command: &'a Command,
    /// Who asks for it.
    pub actor: &'a Principal,
    /// Records that whoever asks wants back.
    pub wanted_keys: &'a [Key],
    /// What its worker would go on with.
    pub chained_claim: Option<&'a ChainedClaim>,
}

/// What a worker would go on with once its outcome is taken: a step that this releases, of the
/// same queue.
#[derive(Clone, Debug)]
pub struct ChainedClaim {
    /// The queue.
    pub queue: Queue,
    /// The worker.
    pub worker: WorkerId,
    /// As whom it acts.
    pub principal: Principal,
    /// How long the claim lasts unless renewed.
    pub length: Span,
    /// The handlers that the worker has.
    pub handlers: Arc<BTreeSet<HandlerName>>,
    /// Identifies the claim request, so that a claim that never reached its worker can be found.
    pub request: Option<ClaimRequestId>,
}

impl ChainedClaim {
    /// Makes the command that claims a step for the worker.
    pub fn claim(&self, step: StepId, attempt: u32) -> Command {
        Command::ClaimStep {
            step,
            attempt: Some(attempt),
            worker: self.worker.clone(),
            length: self.length,
            handlers: Some(self.handlers.clone()),
            request: self.request.clone(),
            permit: None,
        }
    }
}

/// What deciding a batch gave. Handed on in a box, since it is large and moved often.
pub struct DecidedBatch {
    /// For each command, in order: accepted or refused. Fewer than there were commands if the
    /// rest had no room in this commit.
    pub results: Vec<Result<(), CommandRejection>>,
    /// True for commands that changed something.
    pub changed: Vec<bool>,
    /// The steps that workers stay with: by the command's place, the command that claims it.
    pub chained_claims: BTreeMap<usize, Command>,
    /// What is to be stored, once it is staged; `None`: nothing changed.
    pub staged: Option<StagedCommit>,
    /// The records that the commit is to give back, in order.
    pub returned_keys: Vec<Key>,
    /// Records that commands relied on and that may change without the header.
    relied_keys: Vec<Key>,
    /// What follows and had no room.
    pub remaining: Vec<FollowUp>,
    /// True if a hold of the whole task ended: steps that were ready meanwhile may start.
    pub hold_released: bool,
    /// What happened, in order; numbered once the batch is staged.
    pub events: Vec<Event>,
    /// True if others are told what happens.
    notifies: bool,
    /// Where the view stood before.
    start: Savepoint,
    /// The store's time: by which it was decided, then that of its commit.
    pub now: Time,
}

impl DecidedBatch {
    /// Makes what is to be stored. On `Err`, the view is as before the batch. Apart from deciding,
    /// so that a lane does each for many batches in a row: the code of both does not fit into a
    /// processor's first cache.
    pub fn stage(&mut self, view: &mut View, id: CommitId) -> Result<(), DecideError> {
        let keys = (&self.relied_keys[..], &self.returned_keys[..]);
        match stage(view, &mut self.events, keys, id, self.notifies) {
            Ok(staged) => {
                self.staged = staged;
                Ok(())
            }
            Err(halt) => {
                revert(view, self.start);
                Err(halt)
            }
        }
    }

    /// Says what of the staged commit is more than a store takes, which is `most` of each kind, if
    /// anything is. The view is then as before the batch.
    pub fn excess_reason(&self, view: &mut View, most: usize) -> Option<String> {
        let commit = &self.staged.as_ref()?.commit;
        let parts = [
            ("guards", commit.guards.len()),
            ("records", commit.writes.len()),
            ("events", commit.events.len()),
            ("index changes", commit.indexes.len()),
        ];
        let (name, number) = parts.into_iter().find(|(_, number)| *number > most)?;
        revert(view, self.start);
        Some(format!("{number} {name} in one commit exceed the limit of {most}"))
    }
}

fn revert(view: &mut View, start: Savepoint) {
    view.rollback(start);
    view.follow_ups.clear();
}

/// Decides a batch, and what an earlier commit had no room for. On `Err`, the view is as before:
/// records must be loaded, or what followed was refused. A command's own refusal is an answer; the
/// refusal of what followed means that the view broke.
pub fn decide_batch(
    view: &mut View,
    batch: &[BatchCommand<'_>],
    left: &[FollowUp],
    context: &BatchContext<'_>,
) -> Result<Box<DecidedBatch>, DecideError> {
    let missing = missing_keys(view, batch);
    if !missing.is_empty() {
        return Err(DecideError::MissingRecords(missing));
    }
    let start = view.savepoint();
    let decided = decide_commands(view, batch, left, context, start);
    if decided.is_err() {
        revert(view, start);
    }
    decided
}

fn missing_keys(view: &View, batch: &[BatchCommand<'_>]) -> Vec<Key> {
    let mut unknown = Vec::new();
    for asked in batch {
        unknown.extend(asked.wanted_keys.iter().filter(|key| !view.knows(key)).cloned());
        let hinted = prefetch_keys(asked.command).into_iter();
        let read_ahead = dependent_keys(view, asked.command).chain(input_keys(view, asked.command));
        unknown.extend(hinted.chain(read_ahead).filter(|key| !view.knows(key)));
    }
    unknown.sort();
    unknown.dedup();
    unknown
}

fn decide_commands(
    view: &mut View,
    batch: &[BatchCommand<'_>],
    left: &[FollowUp],
    context: &BatchContext<'_>,
    start: Savepoint,
) -> Result<Box<DecidedBatch>, DecideError> {
    let now = context.now;
    let mut events = Vec::new();
    let mut ended = Vec::with_capacity(batch.len());
    let mut results = Vec::with_capacity(batch.len());
    let mut acted = Vec::with_capacity(batch.len());
    for asked in batch {
        if !context.has_room(view) || is_rewinding(view) {
            break; // the rest is decided after this commit
        }
        let savepoint = view.savepoint();
        let (before, todo) = (events.len(), view.follow_ups.clone());
        let done = reevaluate(view, asked.command, context).and_then(|command| {
            apply_command(
                view,
                command.as_ref().unwrap_or(asked.command),
                asked.actor,
                context,
                &mut events,
            )
        });
        match done.or_else(|error| Err(with_limits(view, error, context.evaluator)?)) {
            Ok(()) => {
                acted.push(events.len() > before);
                ended.push(events[before..].iter().any(ends_attempt));
                results.push(Ok(()));
            }
            Err(DecideError::Rejected(refusal)) => {
                view.rollback(savepoint);
                events.truncate(before);
                view.follow_ups = todo;
                acted.push(false);
                ended.push(false);
                results.push(Err(refusal));
            }
            Err(need @ DecideError::MissingRecords(_)) => return Err(need),
        }
    }
    view.follow_ups.extend(left.iter().cloned());
    let left = follow_up(view, context, &mut events).map_err(|halt| with_releases(view, halt))?;
    // Whose result came too late has nothing to stay with.
    let ended = ended.iter().zip(batch).enumerate().filter(|(_, (ended, _))| **ended);
    let stays = ended.filter_map(|(place, (_, asked))| Some((place, asked.chained_claim?)));
    let stayed = claim_chained_steps(view, stays, context, &mut events)?;
    for (asked, _) in batch.iter().zip(&results).filter(|(_, result)| result.is_ok()) {
        claim_calls(view, asked, context, &mut events)?;
    }
    let returns = records_to_return(view, &events);
    let acting = acted.iter().zip(batch).filter(|(acted, _)| **acted);
    let relied = acting.flat_map(|(_, asked)| guarded_keys(asked.command)).collect();
    let released = |event: &Event| matches!(event.change, Change::TaskReleased { .. });
    let released = events.iter().any(released);
    Ok(Box::new(DecidedBatch {
        results,
        changed: acted,
        chained_claims: stayed,
        staged: None,
        returned_keys: returns,
        relied_keys: relied,
        remaining: left,
        hold_released: released,
        events,
        notifies: context.notifies,
        start,
        now,
    }))
}

/// Adds the evaluated limits to the rejection of a claim that needs a permit.
fn with_limits(
    view: &View,
    mut error: DecideError,
    evaluator: &dyn Evaluator,
) -> Result<DecideError, DecideError> {
    if let DecideError::Rejected(CommandRejection::PermitRequired(request)) = &mut error {
        request.limits = evaluator.limits(view, &request.ticket.step)?;
        if view.definition(&request.ticket.step)?.plan.workspace
            && let Ok([limit, ..]) = request.limits.as_deref_mut()
        {
            limit.id.key = format!("{}/{}", limit.id.key, view.task());
        }
    }
    Ok(error)
}

/// Evaluates anew what a follow-up was told from outside: its sender evaluated it on records
/// that may have moved on since, to a new round for instance.
fn reevaluate(
    view: &View,
    command: &Command,
    context: &BatchContext<'_>,
) -> Result<Option<Command>, DecideError> {
    let todo = match command {
        Command::ReleaseStep { step, .. } => FollowUp::Release(step.clone()),
        Command::VerifyCompletion { .. } => FollowUp::VerifyCompletion,
        Command::Rewind(request) if matches!(request.to, RewindTarget::Input(..)) => {
            let mut request = request.clone();
            add_input_readers(view, &mut request.to, context.evaluator)?;
            return Ok(Some(Command::Rewind(request)));
        }
        Command::Restricted { ceiling, command } => {
            return Ok(reevaluate(view, command, context)?.map(|command| command.within(ceiling)));
        }
        _ => return Ok(None),
    };
    command_for(view, &todo, context.now, context.evaluator).map(Some)
}

/// Adds the steps that read corrected input fields to the target of a rewind.
fn add_input_readers(
    view: &View,
    target: &mut RewindTarget,
    evaluator: &dyn Evaluator,
) -> Result<(), DecideError> {
    let RewindTarget::Input(serde_json::Value::Object(fields), readers) = target else {
        return Ok(());
    };
    for definition in view.definitions()?.into_iter().filter(|it| it.templated) {
        let reads = evaluator.reads(&definition.plan);
        if fields.keys().any(|field| reads.input_field(field)) {
            readers.insert(definition.plan.id.clone());
        }
    }
    Ok(())
}

/// Decides one command and carries out what happens.
fn apply_command(
    view: &mut View,
    command: &Command,
    actor: &Principal,
    context: &BatchContext<'_>,
    events: &mut Vec<Event>,
) -> Result<(), DecideError> {
    let header = view.knows(&Key::Header).then(|| view.header().ok()).flatten();
    let now = event_time(header, context.now);
    let given = DecisionContext { now, actor: actor.clone(), room: context.changes_max };
    let Decision { changes, payloads } = decide(view, command, &given)?;
    let ahead = matches!(command, Command::Submit(submission) if submission.prewritten);
    for (key, record) in payloads {
        if ahead && !is_written_at_creation(&key) {
            view.load(key, Some(record), None);
        } else {
            // An artifact list is replaced by each success, all other payloads are new.
            view.create(key, record);
        }
    }
    for change in changes {
        let event = Event { sequence: 0, at: now, actor: actor.clone(), change };
        evolve(view, &event)?;
        events.push(event);
    }
    Ok(())
}

/// Carries out what the batch has made necessary, as far as one commit has room.
fn follow_up(
    view: &mut View,
    context: &BatchContext<'_>,
    events: &mut Vec<Event>,
) -> Result<Vec<FollowUp>, DecideError> {
    let mut left = Vec::new();
    let system = Principal::system();
    if is_rewinding(view) && view.changes_len() == 0 {
        view.follow_ups.retain(|todo| *todo != FollowUp::Rewind);
        view.follow_ups.push_front(FollowUp::Rewind);
    }
    while let Some(todo) = view.follow_ups.pop_front() {
        // All waits for a rewind that is under way, which goes on once in a commit.
        let fits = match is_rewinding(view) {
            true => todo == FollowUp::Rewind && view.changes_len() == 0,
            false => context.has_room(view),
        };
        let command = match (&todo, fits) {
            (FollowUp::AdvanceEnding, _)
                if matches!(view.header()?.phase, Phase::Closing { .. }) =>
            {
                None
            }
            (_, false) => None,
            (todo, true) => Some(command_for(view, todo, context.now, context.evaluator)?),
        };
        match command {
            Some(command) => apply_command(view, &command, &system, context, events)?,
            None if left.contains(&todo) => {}
            None => left.push(todo),
        }
    }
    Ok(left)
}

/// True while a rewind lets more steps run again than one commit takes.
fn is_rewinding(view: &View) -> bool {
    view.knows(&Key::Header) && view.header().is_ok_and(|header| header.rewinding > 0)
}

fn ends_attempt(event: &Event) -> bool {
    matches!(event.change, Change::StepSucceeded { .. } | Change::AttemptFailed { .. })
}

/// Claims steps that the batch has released for workers who stay; a step that may not start, or
/// that no worker stays for, wakes as usual.
fn claim_chained_steps<'s>(
    view: &mut View,
    stays: impl Iterator<Item = (usize, &'s ChainedClaim)>,
    context: &BatchContext<'_>,
    events: &mut Vec<Event>,
) -> Result<BTreeMap<usize, Command>, DecideError> {
    let mut stays = stays.peekable();
    let mut stayed = BTreeMap::new();
    if stays.peek().is_none() {
        return Ok(stayed);
    }
    let ready = |event: &Event| match &event.change {
        Change::StepReady { step, attempt, queue, .. } => {
            Some((queue.clone(), step.clone(), *attempt))
        }
        _ => None,
    };
    let mut free: Vec<(Queue, StepId, u32)> = events.iter().filter_map(ready).collect();
    for (place, stay) in stays {
        let Some(at) = free.iter().position(|(queue, ..)| *queue == stay.queue) else { continue };
        let (_, step, attempt) = free.remove(at);
        let command = stay.claim(step.clone(), attempt);
        view.require(claim_keys(&step).into_iter().chain(input_keys(view, &command)))?;
        let (savepoint, before) = (view.savepoint(), events.len());
        match apply_command(view, &command, &stay.principal, context, events) {
            Ok(()) => {
                stayed.insert(place, command);
            }
            Err(DecideError::Rejected(_)) => {
                view.rollback(savepoint);
                events.truncate(before);
            }
            Err(need @ DecideError::MissingRecords(_)) => return Err(need),
        }
    }
    Ok(stayed)
}

/// Claims the calls that a function wants to run in its own process. Any that cannot start are left
/// to their queue.
fn claim_calls(
    view: &mut View,
    asked: &BatchCommand<'_>,
    context: &BatchContext<'_>,
    events: &mut Vec<Event>,
) -> Result<(), DecideError> {
    let Command::Function(request) = asked.command else { return Ok(()) };
    view.require_steps(&request.start)?;
    for step in &request.start {
        let (savepoint, before) = (view.savepoint(), events.len());
        let claimed = request.claim(view, step).and_then(|claim| match claim {
            Some(claim) if !is_rewinding(view) => {
                apply_command(view, &claim, asked.actor, context, events)
            }
            _ => Ok(()),
        });
        if let Err(DecideError::Rejected(_)) = claimed {
            view.rollback(savepoint);
            events.truncate(before);
        } else {
            claimed?;
        }
    }
    Ok(())
}

/// Gives the command that a follow-up means, with what it must be told from outside.
/// `AdvanceEnding` is told that nothing is claimed: so it is right only in the `finally` phase.
pub fn command_for(
    view: &View,
    todo: &FollowUp,
    now: Time,
    evaluator: &dyn Evaluator,
) -> Result<Command, DecideError> {
    Ok(match todo {
        FollowUp::Release(step) => Command::ReleaseStep {
            step: step.clone(),
            resolution: evaluator.resolve_step(view, step, now)?,
            reads: Box::new(match to_resolve(view, step)? {
                Some(step) if StepReads::matter_for(view, step)? => evaluator.reads(&step.plan),
                _ => StepReads::default(),
            }),
        },
        FollowUp::NotifyDependents(step) => Command::NotifyDependents { step: step.clone() },
        FollowUp::Rewind => Command::GoOnRewinding,
        FollowUp::OpenRoots => Command::OpenRoots,
        FollowUp::ResumeTimers => Command::ResumeTimers,
        FollowUp::VerifyCompletion => {
            view.require([Key::Header, Key::Meta])?;
            Command::VerifyCompletion {
                fault: evaluator.completion_fault(view)?,
                output: evaluator.task_output(view)?,
            }
        }
        FollowUp::AdvanceEnding => Command::AdvanceEnding { claimed: Vec::new() },
    })
}

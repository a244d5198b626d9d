//! Decides a task's pending commands as one batch. If records are missing, the caller loads them
//! and runs the batch again.

mod chained_claim;
pub mod dry_run;
mod prefetch;
pub mod trial;

use std::collections::BTreeMap;

use crate::commit::CommitId;
use crate::commit::stage::{StagedCommit, stage};
use crate::error::{CommandRejection, DecideError};
use crate::flow::LimitRequest;
use crate::ids::{Principal, Queue, StepId};
use crate::plan::StepPlan;
use crate::rules::ClaimStep;
use crate::rules::{
    Command, Decision, DecisionContext, Resolution, RewindTarget, StepReads, decide, guarded_keys,
    is_written_at_creation, prefetch_keys, to_resolve,
};
use crate::state::event::{Change, Event};
use crate::state::evolve::{event_time, evolve};
use crate::state::record::{Key, Payload, Phase, StepStatus};
use crate::state::view::{FollowUp, Savepoint, View};
use crate::time::Time;

pub use self::chained_claim::ChainedClaim;
pub use self::prefetch::claim_keys;
pub use self::prefetch::input_keys;
use self::prefetch::{dependent_keys, records_to_return, with_releases};

/// The number of changed records after which remaining work is deferred to the next batch. It
/// leaves headroom for the last command, so a batch usually fits into one commit. If it does not,
/// because guards and index entries count too, it is decided again with half the limit.
pub const BATCH_CHANGES_MAX: usize = 250;

/// Evaluates the expressions of a plan. It reads only the view, and reports missing records as
/// `decide` does.
pub trait Evaluator {
    /// Evaluates the condition and templates of a step that is about to be released.
    fn resolve_step(
        &self,
        view: &View,
        step: &StepId,
        now: Time,
    ) -> Result<Resolution, DecideError>;

    /// Returns what a step's expressions read.
    fn reads(&self, step: &StepPlan) -> StepReads;

    /// Runs the completion checks. Returns the reason if the task may not complete.
    fn completion_fault(&self, view: &View) -> Result<Option<String>, DecideError>;

    /// Evaluates the plan's `output`, if it has one. The inner error describes an invalid template.
    fn task_output(&self, view: &View) -> Result<Option<Result<Payload, String>>, DecideError>;

    /// Evaluates the limits of a ready step. The inner error describes an invalid template. By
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
            .map(|it| it.request(&it.templates(), None))
            .collect())
    }

    /// Returns true once it has produced as much data as one commit should carry.
    fn is_full(&self) -> bool {
        false
    }
}

/// The inputs to a batch other than its view.
#[derive(Clone, Copy)]
pub struct BatchContext<'a> {
    /// The store's time.
    pub now: Time,
    /// The number of changed records after which remaining work is deferred. With 1, only the first
    /// command or the first deferred follow-up is decided.
    pub changes_max: usize,
    pub evaluator: &'a dyn Evaluator,
    /// Whether to write notifications to the outbox.
    pub notifies: bool,
    pub pause: Option<crate::recovery::StorePause>,
    /// See [`DecisionContext::recovered_at`].
    pub recovered_at: Option<Time>,
    /// Whether retry delays get jitter.
    pub jitter: bool,
}

impl BatchContext<'_> {
    fn has_capacity(&self, view: &View) -> bool {
        let changes = view.changes_len();
        changes < self.changes_max && (changes == 0 || !self.evaluator.is_full())
    }
}

/// One command of a batch.
#[derive(Clone, Copy)]
pub struct BatchCommand<'a> {
    pub command: &'a Command,
    /// The caller.
    pub actor: &'a Principal,
    /// Records that the caller needs for its response.
    pub wanted_keys: &'a [Key],
    /// Set if the calling worker wants to claim its next step in the same commit.
    pub chained_claim: Option<&'a ChainedClaim>,
}

/// The result of deciding a batch. It is passed in a `Box`, because it is large and moved often.
pub struct DecidedBatch {
    /// Whether each command was accepted or rejected, in order. Commands that did not fit into this
    /// commit have no entry.
    pub results: Vec<Result<(), CommandRejection>>,
    /// True for commands that changed something.
    pub changed: Vec<bool>,
    /// The chained claims that succeeded, by the index of the command that requested them.
    pub chained_claims: BTreeMap<usize, Command>,
    /// The commit to store. `None` before staging, or if nothing changed.
    pub staged: Option<StagedCommit>,
    /// The records that the store returns with the commit's result, in order.
    pub returned_keys: Vec<Key>,
    /// Records that commands relied on and that may change without the header.
    relied_keys: Vec<Key>,
    /// Follow-ups that did not fit into this commit.
    pub remaining: Vec<FollowUp>,
    /// True if a task-level hold ended, so that steps which became ready during it may start.
    pub hold_released: bool,
    /// The batch's events, in order. Staging assigns their sequence numbers.
    pub events: Vec<Event>,
    /// Whether to write notifications to the outbox.
    notifies: bool,
    /// The state of the view before the batch.
    start: Savepoint,
    /// The store's time: first the time of the decision, later that of the commit.
    pub now: Time,
}

impl DecidedBatch {
    /// Builds the commit. On `Err`, the view is rolled back to before the batch. Staging is
    /// separate from deciding so that a lane can run each for many batches in a row: the code of
    /// both does not fit into the CPU's L1 cache.
    pub fn stage(&mut self, view: &mut View, id: CommitId) -> Result<(), DecideError> {
        match stage(
            view,
            &mut self.events,
            &self.relied_keys[..],
            &self.returned_keys[..],
            id,
            self.notifies,
        ) {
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

    /// Checks the staged commit against the store's limit of `most` guards, records, events and
    /// index changes each. If one is exceeded, rolls the view back and returns the reason.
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

/// Decides a batch of commands and the follow-ups that an earlier commit deferred. A rejected
/// command is reported in the results. `Err` means that records must be loaded, or that a follow-up
/// was rejected, which indicates an inconsistent view. The view is then rolled back.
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
    for entry in batch {
        unknown.extend(entry.wanted_keys.iter().filter(|key| !view.knows(key)).cloned());
        let hinted = prefetch_keys(entry.command).into_iter();
        let read_ahead = dependent_keys(view, entry.command).chain(input_keys(view, entry.command));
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
    for entry in batch {
        if !context.has_capacity(view) || is_rewinding(view) {
            break; // the rest is decided after this commit
        }
        let savepoint = view.savepoint();
        let (before, todo) = (events.len(), view.follow_ups.clone());
        let done = reevaluate(view, entry.command, context).and_then(|command| {
            apply_command(
                view,
                command.as_ref().unwrap_or(entry.command),
                entry.actor,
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
    let mut left =
        follow_up(view, context, &mut events).map_err(|halt| with_releases(view, halt))?;
    // A worker whose result came too late gets no chained claim.
    let ended = ended.iter().zip(batch).enumerate().filter(|(_, (ended, _))| **ended);
    let chained_claims =
        ended.filter_map(|(place, (_, entry))| Some((place, entry.chained_claim?)));
    let before_claims = events.len();
    let chained = claim_chained_steps(view, chained_claims, context, &mut events)?;
    for (entry, _) in batch.iter().zip(&results).filter(|(_, result)| result.is_ok()) {
        claim_calls(view, entry, context, &mut events)?;
    }
    if events[before_claims..].iter().any(|event| event.change.is_logged()) {
        left.extend(follow_up(view, context, &mut events)?); // a worker's policy may fail a step
    }
    let returns = records_to_return(view, &events);
    let acting = acted.iter().zip(batch).filter(|(acted, _)| **acted);
    let relied = acting.flat_map(|(_, entry)| guarded_keys(entry.command)).collect();
    let released = |event: &Event| matches!(event.change, Change::TaskReleased { .. });
    let released = events.iter().any(released);
    Ok(Box::new(DecidedBatch {
        results,
        changed: acted,
        chained_claims: chained,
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

/// Re-evaluates the expression results that a command carries. Its sender evaluated them on records
/// that may have changed since, for example because a new round began.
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

/// Decides one command and applies its events. A claim that only applied its worker's policy is
/// decided again under that policy, unless the step now has to wait.
fn apply_command(
    view: &mut View,
    command: &Command,
    actor: &Principal,
    context: &BatchContext<'_>,
    events: &mut Vec<Event>,
) -> Result<(), DecideError> {
    let before = events.len();
    apply_decision(view, command, actor, context, events)?;
    let Command::ClaimStep(ClaimStep { step, .. }) = command else { return Ok(()) };
    if !events[before..].iter().any(applies_policy) {
        return Ok(());
    }
    let release =
        command_for(view, &FollowUp::Release(step.clone()), context.now, context.evaluator)?;
    apply_decision(view, &release, &Principal::system(), context, events)?;
    match view.step(step)?.status {
        // A rejection would also discard the policy, from which the engine must read the key.
        StepStatus::Ready { .. } if view.definition(step)?.plan.once().is_none() => {
            apply_decision(view, command, actor, context, events)
        }
        _ => Ok(()),
    }
}

fn applies_policy(event: &Event) -> bool {
    matches!(
        event.change,
        Change::PolicyChanged(_) | Change::LeaseChanged(_) | Change::StepReopened { .. }
    )
}

fn apply_decision(
    view: &mut View,
    command: &Command,
    actor: &Principal,
    context: &BatchContext<'_>,
    events: &mut Vec<Event>,
) -> Result<(), DecideError> {
    let header = view.knows(&Key::Header).then(|| view.header().ok()).flatten();
    let now = event_time(header, context.now);
    let BatchContext { changes_max, pause, recovered_at, jitter, .. } = *context;
    let given =
        DecisionContext { now, actor: actor.clone(), changes_max, pause, recovered_at, jitter };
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

/// Runs the pending follow-ups that fit into this commit, and returns the rest.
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
        // A rewind in progress blocks all other follow-ups, and advances once per commit.
        let fits = match is_rewinding(view) {
            true => todo == FollowUp::Rewind && view.changes_len() == 0,
            false => context.has_capacity(view),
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

/// True while a rewind that spans several commits is in progress.
fn is_rewinding(view: &View) -> bool {
    view.knows(&Key::Header) && view.header().is_ok_and(|header| header.rewinding > 0)
}

fn ends_attempt(event: &Event) -> bool {
    matches!(event.change, Change::StepSucceeded { .. } | Change::AttemptFailed { .. })
}

/// Claims steps that the batch released for workers that requested a chained claim. A step that is
/// not claimed here gets a wake message as usual.
fn claim_chained_steps<'s>(
    view: &mut View,
    chained_claims: impl Iterator<Item = (usize, &'s ChainedClaim)>,
    context: &BatchContext<'_>,
    events: &mut Vec<Event>,
) -> Result<BTreeMap<usize, Command>, DecideError> {
    let mut chained_claims = chained_claims.peekable();
    let mut chained = BTreeMap::new();
    if chained_claims.peek().is_none() {
        return Ok(chained);
    }
    let ready = |event: &Event| match &event.change {
        Change::StepReady { step, attempt, queue, .. } => {
            Some((queue.clone(), step.clone(), *attempt))
        }
        _ => None,
    };
    let mut free: Vec<(Queue, StepId, u32)> = events.iter().filter_map(ready).collect();
    for (place, chained_claim) in chained_claims {
        let Some(at) = free.iter().position(|(queue, ..)| *queue == chained_claim.queue) else {
            continue;
        };
        let (_, step, attempt) = free.remove(at);
        let command = chained_claim.claim(step.clone(), attempt);
        view.require(claim_keys(&step).into_iter().chain(input_keys(view, &command)))?;
        let (savepoint, before) = (view.savepoint(), events.len());
        match apply_command(view, &command, &chained_claim.principal, context, events) {
            Ok(()) => {
                chained.insert(place, command);
            }
            Err(DecideError::Rejected(_)) => {
                view.rollback(savepoint);
                events.truncate(before);
            }
            Err(need @ DecideError::MissingRecords(_)) => return Err(need),
        }
    }
    Ok(chained)
}

/// Claims the calls that a function wants to run in its own process. Any that cannot start are left
/// to their queue.
fn claim_calls(
    view: &mut View,
    entry: &BatchCommand<'_>,
    context: &BatchContext<'_>,
    events: &mut Vec<Event>,
) -> Result<(), DecideError> {
    let Command::Function(request) = entry.command else { return Ok(()) };
    view.require_steps(&request.start)?;
    for step in &request.start {
        let (savepoint, before) = (view.savepoint(), events.len());
        let claimed = request.claim(view, step).and_then(|claim| match claim {
            Some(claim) if !is_rewinding(view) => {
                apply_command(view, &claim, entry.actor, context, events)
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

/// Returns the command for a follow-up, with its expressions evaluated. `AdvanceEnding` assumes
/// that no step is claimed, so it is valid only in the `finally` phase.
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
        FollowUp::Rewind => Command::ContinueRewind,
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

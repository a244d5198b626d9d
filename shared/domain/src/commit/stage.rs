//! Builds a commit from a batch's changes: guards, record writes, events, index updates and wake
//! messages.

use serde_json::json;

use crate::commit::{Commit, CommitId, Guard, IndexChange, Scope};
use crate::error::DecideError;
use crate::flow::{LimitId, LimitKind, Ticket};
use crate::ids::{Queue, StepId, TaskId};
use crate::mailbox::mail_check;
use crate::queries::repeats::sent_effects_note;
use crate::queries::results::queue_deliveries;
use crate::queries::results::{self, ResultStatus};
use crate::state::event::{
    Change, Event, PolicyChange, Suspension, Throttling, children_change, effect_outcome,
    encode_event,
};
use crate::state::hold::HoldReason;
use crate::state::index::SEPARATOR;
use crate::state::index::TIMERS;
use crate::state::index::{
    IndexEntry, entries, entries_beside_claim, has_same_entries, startable_entries,
};
use crate::state::ledger::{HELD_ENTRIES, LedgerKey, LedgerRecord};
use crate::state::notification::notifications;
use crate::state::record::{
    AddedStepsReset, Key, Outgoing, Phase, Record, StepGroup, StepState, StepStatus,
};
use crate::state::view::View;

/// A message that tells a queue's workers that a step is ready.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wake {
    pub queue: Queue,
    pub task: TaskId,
    pub step: StepId,
    /// The task's epoch at the time of the commit.
    pub epoch: u32,
    /// The attempt that may start.
    pub attempt: u32,
}

/// A broadcast hint that running attempts must end. Receivers check the store, which is
/// authoritative.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CancelNotice {
    pub task: TaskId,
    /// The task's epoch at the time of the commit.
    pub epoch: u32,
    /// The attempt whose claim was revoked; `None` if the task is ending and all attempts must end.
    pub attempt: Option<(StepId, u32)>,
}

/// A batch, ready to be stored.
#[derive(Clone, Debug, PartialEq)]
pub struct StagedCommit {
    pub commit: Commit,
    /// Wake messages to publish once it is stored.
    pub wakes: Vec<Wake>,
    /// Cancel notices to broadcast once it is stored.
    pub cancel_notices: Vec<CancelNotice>,
    /// The outbox messages that it writes, with their IDs within the task.
    pub outgoing: Vec<(String, Outgoing)>,
    /// The concurrency slots to free once it is stored, because their claims have ended.
    pub freed_slots: Vec<(LimitId, Ticket)>,
}

impl StagedCommit {
    /// Takes the commit, leaving an empty one with the same ID.
    pub fn take_commit(&mut self) -> Commit {
        let (id, scope) = (self.commit.id, self.commit.scope.clone());
        std::mem::replace(&mut self.commit, Commit::new(id, scope))
    }
}

/// Builds a commit from the changes in a view. Returns `None` if nothing changed.
///
/// `events` are the events that caused the changes, in order; they receive their sequence numbers
/// here. `relied` lists further records that their commands depend on
/// ([`guarded_keys`](crate::rules::guarded_keys)), and `returns` the records to prefetch for the
/// next command. If `notifies` is true, notifications are written to the outbox.
pub fn stage(
    view: &mut View,
    events: &mut [Event],
    relied: &[Key],
    returns: &[Key],
    id: CommitId,
    notifies: bool,
) -> Result<Option<StagedCommit>, DecideError> {
    if view.changes_len() == 0 {
        return Ok(None);
    }
    let logged = events.iter().any(|event| event.change.is_logged());
    let guards = guards(view, events, relied, logged);
    let (first_event, encoded) = if logged { append(view, events, id)? } else { (0, Vec::new()) };
    if notifies {
        add_notifications(view, events)?;
    }
    if logged {
        queue_deliveries(view, events)?;
    }

    view.drop_unchanged();
    let changes: Vec<RecordChange<'_>> = view.changes().collect();
    let mut indexes = index_changes(view, &changes);
    if is_reopened(&changes) {
        restore_undo_entries(view, &mut indexes)?;
    }
    indexes.extend(mail_check(view, events).map(|it| IndexChange::add((TIMERS, it.member()))));
    indexes.extend(held_entries(view));
    let commit = Commit {
        id,
        scope: Scope::Task(view.task().clone()),
        guards,
        writes: writes(&changes),
        first_event,
        events: encoded,
        indexes,
        returns: returns.iter().map(Key::field).collect(),
        may_exceed_limit: view.header().is_ok_and(|header| header.phase != Phase::Main),
    };
    let (wakes, notices) = (wakes(view, &changes)?, cancel_notices(view, &changes, events)?);
    let (outgoing, freed_slots) = (outgoing(&changes), freed_slots(view.task(), &changes));
    Ok(Some(StagedCommit { commit, wakes, cancel_notices: notices, outgoing, freed_slots }))
}

/// Returns the index entries of the ledger entries that the task has begun to hold.
pub fn held_entries(view: &View) -> impl Iterator<Item = IndexChange> {
    let task = view.task();
    let is_held = move |record: Option<&Record>| {
        matches!(record, Some(Record::Ledger(record))
            if matches!(&**record, LedgerRecord::Entry(entry)
                if entry.holders.iter().any(|holder| holder.task == *task)))
    };
    view.changes().filter_map(move |(key, before, now)| match key {
        Key::Ledger(ledger, LedgerKey::Entry(id)) if is_held(now) && !is_held(before) => {
            let member = [task.as_str(), ledger.as_str(), &id.0].join(SEPARATOR);
            Some(IndexChange::add((HELD_ENTRIES, member)))
        }
        _ => None,
    })
}

/// Returns the slots of the claims and permits that have ended. Those of a task that has continued
/// as new belong to its successor.
fn freed_slots(task: &TaskId, changes: &[RecordChange<'_>]) -> Vec<(LimitId, Ticket)> {
    let headers = changes.iter().filter_map(|change| match change {
        (Key::Header, Some(Record::Header(before)), Some(Record::Header(now))) => {
            now.continued().is_none().then_some((before, now))
        }
        _ => None,
    });
    let of_permits = headers.flat_map(|(before, now)| {
        let ended = before.slots().filter(|slot| now.slots().all(|kept| kept != *slot));
        ended.map(|slot| (slot.limit.clone(), slot.ticket.clone()))
    });
    let freed = changes.iter().filter_map(|change| {
        let (Key::Claim(step), Some(Record::Claim(claim)), None) = change else { return None };
        let permit = claim.permit.as_ref()?;
        let (task, step) = (task.clone(), step.clone());
        let ticket = Ticket { task, step, attempt: permit.attempt, turn: permit.turn, chain: None };
        Some((permit.limit(LimitKind::Concurrency)?.clone(), ticket))
    });
    freed.chain(of_permits).collect()
}

/// A changed record: its key, its old value and its new value.
type RecordChange<'v> = (&'v Key, Option<&'v Record>, Option<&'v Record>);

/// Returns a commit's guards. For logged changes, the header covers all records that change only
/// with it. Unlogged changes guard the records that they relied on. Revoking a claim guards the
/// claim, which its worker may be renewing. So does withdrawing an unclaimed step, which a worker
/// may be claiming.
fn guards(view: &View, events: &[Event], relied: &[Key], logged: bool) -> Vec<Guard> {
    let mut keys = relied.to_vec();
    // A claim that has compared its effect with identical ones relies on the state of their steps.
    let has_compared = |(key, before, _): RecordChange<'_>| {
        matches!(key, Key::Ledger(_, LedgerKey::Request(_))) && before.is_some()
    };
    if logged || view.changes().any(has_compared) {
        keys.push(Key::Header);
    }
    for event in events {
        add_guarded_keys(view, &event.change, &mut keys);
    }
    // Claims depend on the lease, and change it without writing the header.
    let starts = |event: &Event| matches!(event.change, Change::StepClaimed { .. });
    let relies = events.iter().any(starts) && matches!(view.lease(), Ok(Some(_)));
    if relies || view.has_changed(&Key::Lease) {
        keys.push(Key::Lease);
    }
    keys.extend(view.shared_keys());
    let is_shared =
        |key: &&Key| key.other_task().is_some() || matches!(key, Key::Matched(_) | Key::Rewound(_));
    keys.extend(view.changes().map(|it| it.0).filter(is_shared).cloned());
    keys.sort();
    keys.dedup();
    let guard = |key: &Key| Guard {
        task: key.other_task().cloned(),
        replacement: replacement(view, key),
        ..Guard::new(key.field(), view.version(key))
    };
    keys.iter().map(guard).collect()
}

/// Encodes a record of another task, if the batch has changed it.
fn replacement(view: &View, key: &Key) -> Option<Vec<u8>> {
    key.other_task()?;
    let (_, before, now) = view.changes().find(|(changed, ..)| *changed == key)?;
    now.filter(|_| before != now).map(Record::encode)
}

/// Adds the keys that a change guards besides the header. A submission guards the prewrite marker,
/// so that the prewritten records still belong to its body. A renewal guards the gate, so that its
/// response reports a stop.
fn add_guarded_keys(view: &View, change: &Change, keys: &mut Vec<Key>) {
    match change {
        Change::StepClaimed { step, .. } => keys.extend(claim_guards(view, step)),
        Change::TaskSubmitted { .. } | Change::TreeChanged(_) => keys.extend(task_guards(view)),
        Change::EffectIntended { step, .. } => keys.extend(gates_above_step(view, step)),
        Change::ClaimRenewed(renewal) => keys.extend([Key::Gate, Key::Claim(renewal.step.clone())]),
        Change::AttemptFailed { step, .. }
        | Change::StepSucceeded { step, .. }
        | Change::FunctionSuspended(Suspension { step, .. })
        | Change::StepThrottled(Throttling { step, .. })
        | Change::StepUnthrottled(Throttling { step, .. })
        | Change::PolicyChanged(PolicyChange { step, .. })
        | Change::StepHeld { step, .. }
        | Change::StepSkipped { step, .. }
        | Change::StartPostponed { step, .. }
        | Change::TimerPostponed { step, .. }
        | Change::TimerSuspended { step }
        | Change::StepFailed { step, .. } => keys.extend(known_claim(view, step)),
        Change::RoundOpened { steps, .. } => keys.extend(known_claims(view, steps)),
        Change::StepsRepeated { steps, .. } => keys.extend(known_claims(view, steps)),
        Change::TaskRewound(part) => keys.extend(rewound_claims(view, &part.steps, &part.added)),
        Change::StepsRewound(part) => keys.extend(rewound_claims(view, &part.steps, &part.added)),
        Change::StepReady { .. }
        | Change::TaskStarted { .. }
        | Change::RootsOpened { .. }
        | Change::StepReopened { .. }
        | Change::TimerFired { .. }
        | Change::TimersResumed { .. }
        | Change::StepsAdded { .. }
        | Change::StepsRevised(_)
        | Change::JournalChanged(_)
        | Change::EffectsSuperseded(_)
        | Change::LateResultRefused { .. }
        | Change::ResultSet(_)
        | Change::ResultRequested(_)
        | children_change!()
        | Change::PeopleAsked { .. }
        | Change::InputModified { .. }
        | Change::Escalated { .. }
        | Change::TaskAmended(_)
        | Change::StepAnswered { .. }
        | Change::SignalReceived(_)
        | Change::LeaseChanged(_)
        | Change::StartDeferred(_)
        | Change::SignalTaken { .. }
        | Change::Detached { .. }
        | effect_outcome!()
        | Change::LimitsPassed(_)
        | Change::StartReached
        | Change::WorkspaceSaved(_)
        | Change::SourcesChanged(_)
        | Change::StandingApproval(_)
        | Change::RetryScheduled { .. }
        | Change::DependentsNotified { .. }
        | Change::TaskHeld { .. }
        | Change::TaskReleased { .. }
        | Change::HoldAnswered { .. }
        | Change::HandedOver(_)
        | Change::StepInherited(_)
        | Change::TaskForked(_)
        | Change::DeadlinePassed
        | Change::StopRequested { .. }
        | Change::StopStrengthened { .. }
        | Change::EpochRaised { .. }
        | Change::UndoAllowed { .. }
        | Change::UndoAdded { .. }
        | Change::TaskFailing { .. }
        | Change::FinallyStarted { .. }
        | Change::TaskEnded { .. }
        | Change::IndexEntriesCleared => {}
    }
}

fn claim_guards(view: &View, step: &StepId) -> impl Iterator<Item = Key> {
    let own = [Key::Gate, Key::Step(step.clone()), Key::Claim(step.clone())];
    // A call must not start in the process of a function whose attempt has ended.
    let inline = view.definition(step).ok().filter(|it| it.is_in_process());
    let function = inline.and_then(|call| call.called_by().cloned()).map(Key::Step);
    own.into_iter().chain(function).chain(gates_above_step(view, step))
}

fn prewrite(view: &View) -> impl Iterator<Item = Key> {
    view.version(&Key::Prewrite).map(|_| Key::Prewrite).into_iter()
}

fn task_guards(view: &View) -> impl Iterator<Item = Key> {
    prewrite(view).chain(gates_above(view).filter(|key| view.knows(key)))
}

fn known_claim(view: &View, step: &StepId) -> Option<Key> {
    Some(Key::Claim(step.clone())).filter(|claim| view.knows(claim))
}

fn rewound_claims(view: &View, steps: &[(StepId, u32)], added: &AddedStepsReset) -> Vec<Key> {
    let withdrawn = added.withdrawn.iter().filter_map(|step| known_claim(view, step));
    known_claims(view, steps).chain(withdrawn).collect()
}

fn known_claims<'v>(view: &'v View, steps: &'v [(StepId, u32)]) -> impl Iterator<Item = Key> {
    steps.iter().filter_map(|(step, _)| known_claim(view, step))
}

/// Returns the ancestor gates that apply to a step. None apply to undo and `finally` steps.
fn gates_above_step(view: &View, step: &StepId) -> impl Iterator<Item = Key> {
    let definition = view.definition(step);
    let is_main = definition.is_ok_and(|found| found.step_group() == StepGroup::Main);
    let heeds = is_main && view.header().is_ok_and(|header| header.is_child);
    gates_above(view).filter(move |_| heeds)
}

/// Returns the gates of a task's ancestors. Guarding them keeps claims and effects from racing with
/// an ancestor's stop.
fn gates_above(view: &View) -> impl Iterator<Item = Key> {
    let parent = view.meta().ok().and_then(|meta| meta.parent.as_ref());
    parent.into_iter().flat_map(|parent| parent.ancestors.iter().cloned().map(Key::AncestorGate))
}

/// Numbers and encodes the logged events, and updates the header's next event number and hash.
fn append(
    view: &mut View,
    events: &mut [Event],
    id: CommitId,
) -> Result<(u64, Vec<Vec<u8>>), DecideError> {
    let first = view.header()?.next_event;
    let mut hash = view.header()?.hash.clone();
    let mut encoded = Vec::with_capacity(events.len());
    let logged = events.iter_mut().filter(|event| event.change.is_logged());
    for (sequence, event) in (first..).zip(logged) {
        event.sequence = sequence;
        let (bytes, next) = encode_event(event, id, &hash);
        encoded.push(bytes);
        hash = next;
    }
    let next_event = first + encoded.len() as u64;
    view.edit_header(|header| {
        header.next_event = next_event;
        header.hash = hash;
    })?;
    Ok((first, encoded))
}

fn writes(changes: &[RecordChange<'_>]) -> Vec<(String, Option<Vec<u8>>)> {
    let own = changes.iter().filter(|(key, ..)| key.other_task().is_none());
    own.map(|(key, _, now)| (key.field(), now.map(Record::encode))).collect()
}

fn index_changes(view: &View, changes: &[RecordChange<'_>]) -> Vec<IndexChange> {
    let task = view.task();
    let (mut removed, mut added) = (Vec::new(), Vec::new());
    let (is_reopened, is_rewinding) = (is_reopened(changes), continues_rewind(changes));
    for &(key, before, now) in changes {
        if has_same_entries(before, now) || key.other_task().is_some() {
            continue;
        }
        let stood = before.filter(|_| !(is_reopened && matches!(key, Key::Step(_))));
        let old = stood.map(|record| entries(task, key, record)).unwrap_or_default();
        let gone = match (key, before) {
            // The claim already removed these entries.
            (Key::Step(step), Some(Record::Step(before))) if had_claim(view, changes, step) => {
                startable_entries(task, step, before)
            }
            _ => Vec::new(),
        };
        let is_claimed = matches!(key, Key::Step(step) if is_still_claimed(view, changes, step));
        let new = now.map(|record| entries_beside_claim(task, key, record, is_claimed));
        let new = new.unwrap_or_default();
        let left = |entry: &&IndexEntry| !new.contains(*entry) && !gone.contains(*entry);
        removed.extend(old.iter().filter(left).cloned());
        added.extend(new.into_iter().filter(|entry| is_rewinding || !old.contains(entry)));
    }
    for &(key, before, now) in changes {
        let Key::Claim(step) = key else { continue };
        let Ok(state) = view.step(step) else { continue };
        for entry in startable_entries(task, step, &state) {
            match (before, now) {
                (None, Some(_)) => match added.iter().position(|other| *other == entry) {
                    // Ready and claimed in the same commit, so the entry was never stored.
                    Some(place) => drop(added.swap_remove(place)),
                    None => removed.push(entry),
                },
                (Some(_), Some(_)) => added.retain(|other| *other != entry),
                // Ready again within the same millisecond, so the diff of the step record adds no
                // entry.
                (Some(_), None) if may_start(view, step) => {
                    added.push(entry);
                }
                (Some(_) | None, None) => {}
            }
        }
    }
    let change = |add| move |(index, member): IndexEntry| IndexChange { index, member, add };
    removed.retain(|entry| !added.contains(entry));
    for entries in [&mut removed, &mut added] {
        entries.sort();
        entries.dedup();
    }
    removed.into_iter().map(change(false)).chain(added.into_iter().map(change(true))).collect()
}

/// Restores the entries of the undos that were open when a reopened task ended. The rewind waits
/// for those steps without changing their records.
fn restore_undo_entries(view: &View, indexes: &mut Vec<IndexChange>) -> Result<(), DecideError> {
    for undo in view.definitions()?.into_iter().filter(|it| it.step_group() == StepGroup::Undo) {
        let key = Key::Step(undo.plan.id.clone());
        let Some(record) = view.get(&key)? else { continue };
        let is_claimed = view.claim(&undo.plan.id).is_ok_and(|claim| claim.is_some());
        for entry in entries_beside_claim(view.task(), &key, record, is_claimed) {
            let change = IndexChange::add(entry);
            if !indexes.contains(&change) {
                indexes.push(change);
            }
        }
    }
    Ok(())
}

/// True if the batch reopens an ended task, whose step entries were cleared when it ended.
fn is_reopened(changes: &[RecordChange<'_>]) -> bool {
    changes.iter().any(|(_, before, now)| match (before, now) {
        (Some(Record::Header(before)), Some(Record::Header(now))) => {
            before.state.is_final() && !now.state.is_final()
        }
        _ => false,
    })
}

/// True if a rewind was in progress before the batch. The task may have ended before the rewind, so
/// its step entries may be missing.
fn continues_rewind(changes: &[RecordChange<'_>]) -> bool {
    changes.iter().any(|(_, before, _)| match before {
        Some(Record::Header(before)) => before.rewinding > 0,
        _ => false,
    })
}

/// True if the view shows that the step was claimed before the batch.
fn had_claim(view: &View, changes: &[RecordChange<'_>], step: &StepId) -> bool {
    let claim = Key::Claim(step.clone());
    match changes.binary_search_by(|(key, ..)| (*key).cmp(&claim)) {
        Ok(place) => changes[place].1.is_some(),
        Err(_) => view.claim(step).is_ok_and(|claim| claim.is_some()),
    }
}

/// True if the view shows that the step is claimed both before and after the batch.
fn is_still_claimed(view: &View, changes: &[RecordChange<'_>], step: &StepId) -> bool {
    let claim = Key::Claim(step.clone());
    changes.binary_search_by(|(key, ..)| (*key).cmp(&claim)).is_err()
        && view.claim(step).is_ok_and(|claim| claim.is_some())
}

/// Returns false once the task's phase no longer lets the step start. An undo that a rewind began
/// may continue after a stop.
fn may_start(view: &View, step: &StepId) -> bool {
    view.header().is_ok_and(|header| match header.phase {
        Phase::Main | Phase::Undoing { .. } | Phase::Finally { .. } => true,
        Phase::Closing { .. } => step.undo_target().is_some(),
        Phase::Ended { .. } => false,
    })
}

/// Adds the notifications for the events to the outbox.
fn add_notifications(view: &mut View, events: &[Event]) -> Result<(), DecideError> {
    for mut notification in notifications(view, events)? {
        if let Some(hold) =
            notification.hold.as_mut().filter(|it| it.reason == HoldReason::Approval)
            && let Some(step) = &hold.step
        {
            hold.message += &sent_effects_note(view, step, events)?;
        }
        if view.meta()?.flow.publish_result
            && notification.continued_as.is_none()
            && let ResultStatus::Completed(result) = results::status(view)?
        {
            notification.result = Some(result.into());
        }
        let message = json!({ "notification": notification });
        let outgoing = Outgoing { at: notification.at, message };
        view.create(Key::Outgoing(notification.sequence.to_string()), Record::Outgoing(outgoing));
    }
    Ok(())
}

/// Returns the outbox messages that the batch writes.
fn outgoing(changes: &[RecordChange<'_>]) -> Vec<(String, Outgoing)> {
    let promised = changes.iter().filter_map(|(key, _, now)| match (key, now) {
        (Key::Outgoing(id), Some(Record::Outgoing(outgoing))) => {
            Some((id.clone(), outgoing.clone()))
        }
        _ => None,
    });
    promised.collect()
}

/// Returns notices for attempts that the batch ends without their workers' knowledge. When the gate
/// starts to cancel attempts, one notice covers the whole task, unless it never started.
fn cancel_notices(
    view: &View,
    changes: &[RecordChange<'_>],
    events: &[Event],
) -> Result<Vec<CancelNotice>, DecideError> {
    let mut attempts = Vec::new();
    let ends = |record: Option<&Record>| match record {
        Some(Record::Gate(gate)) => gate.cancels_attempts(),
        _ => false,
    };
    let closing =
        changes.iter().any(|(key, before, now)| **key == Key::Gate && !ends(*before) && ends(*now));
    if closing {
        let header = view.header()?;
        let may_run = header.started && header.open > 0 && header.active > 0;
        attempts.extend(may_run.then_some(None));
    }
    for event in events {
        if let Change::AttemptFailed { step, attempt, taken: true, .. } = &event.change {
            attempts.push(Some((step.clone(), *attempt)));
        }
    }
    if attempts.is_empty() {
        return Ok(Vec::new());
    }
    let epoch = epoch(view)?;
    let notice = |attempt| CancelNotice { task: view.task().clone(), epoch, attempt };
    Ok(attempts.into_iter().map(notice).collect())
}

fn epoch(view: &View) -> Result<u32, DecideError> {
    match view.knows(&Key::Gate) {
        true => Ok(view.gate()?.epoch),
        false => Ok(crate::state::record::Gate::default().epoch),
    }
}

/// Returns wake messages for steps that were waiting for reserved budget and may try again.
fn waited(task: &TaskId, changes: &[RecordChange<'_>]) -> Vec<Wake> {
    let mut wakes = Vec::new();
    for change in changes {
        let (key, Some(Record::Lease(before)), Some(Record::Lease(now))) = change else { continue };
        let budget = key.other_task().unwrap_or(task);
        let gone = before.waiting.iter().filter(|one| !now.waiting.contains(one));
        wakes.extend(gone.map(|one| Wake {
            queue: one.queue.clone(),
            task: one.task.as_ref().unwrap_or(budget).clone(),
            step: one.step.clone(),
            epoch: 0,
            attempt: one.attempt,
        }));
    }
    wakes
}

/// Returns wake messages for steps that became ready for a new attempt or turn.
fn wakes(view: &View, changes: &[RecordChange<'_>]) -> Result<Vec<Wake>, DecideError> {
    let mut wakes = waited(view.task(), changes);
    for &(key, before, now) in changes {
        let (Key::Step(step), Some(Record::Step(state))) = (key, now) else { continue };
        let StepStatus::Ready { queue, .. } = &state.status else { continue };
        let was = matches!(before, Some(Record::Step(before @ StepState {
            status: StepStatus::Ready { .. },
            ..
        })) if (before.attempt, before.turn()) == (state.attempt, state.turn()));
        let claimed = view.knows(&Key::Claim(step.clone())) && view.claim(step)?.is_some();
        if !was && !claimed && state.throttled_by().is_none() {
            wakes.push(Wake {
                queue: queue.clone(),
                task: view.task().clone(),
                step: step.clone(),
                epoch: 0,
                attempt: state.attempt,
            });
        }
    }
    let epoch = epoch(view)?;
    wakes.iter_mut().for_each(|wake| wake.epoch = epoch);
    Ok(wakes)
}

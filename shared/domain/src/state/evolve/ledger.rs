//! Keeps the job's [ledger](crate::state::ledger) in step with a task's effects. No record of the
//! task depends on the ledger, so a log replays without it.

use std::collections::BTreeMap;

use crate::canonical::digest_of;
use crate::error::DecideError;
use crate::ids::{StepId, TaskId};
use crate::state::event::{Change, Event, JournalChange, LineageChange, TreeChange};
use crate::state::ledger::{
    Entry, EntryStatus, Holder, Job, LedgerId, LedgerKey, LedgerRecord, ReceiptLocation,
    RewoundEntry, Role, Stamp,
};
use crate::state::record::{
    Claim, Effect, EffectClass, EffectStatus, Key, MAIN_EFFECT, Record, TaskOutcome,
};
use crate::state::view::View;
use crate::time::Time;

/// A step's use of an effect, which the ledger may not have yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EffectUse {
    /// The entry to create if there is none. It has no holders.
    pub(crate) entry: Entry,
    pub(crate) request: LedgerId,
    pub(crate) holder: Holder,
}

impl EffectUse {
    /// Describes a step's current effect, which must be open or confirmed.
    pub(crate) fn of(
        view: &View,
        step: &StepId,
        name: &str,
        effect: &Effect,
        role: Role,
        at: Time,
    ) -> Result<Self, DecideError> {
        let definition = view.definition(step)?;
        let state = view.step(step)?;
        let input = view.step_input(definition, &state)?;
        let receipt = match effect.status {
            EffectStatus::Confirmed { output_round: Some(round), .. } => {
                Some(ReceiptLocation::Output(round))
            }
            EffectStatus::Confirmed { .. } => Some(ReceiptLocation::Record(name.to_owned())),
            _ => None,
        };
        let (key, sent) = (effect.key(view.task(), step, name), effect.sent_sha256().to_owned());
        let entry = Entry {
            status: if receipt.is_some() { EntryStatus::Confirmed } else { EntryStatus::Open },
            is_manual: effect.is_manual,
            lost_key: effect.lost_key().map(str::to_owned),
            ..Entry::new(key, effect.class, sent, effect.worker.clone(), effect.intended_at)
        };
        let is_replaced = effect.sent_sha256() != effect.request_sha256;
        let holder = Holder {
            role: if is_replaced { Role::Replaced } else { role },
            receipt,
            ..holder(view, step, name, effect.generation, at)?
        };
        let request = definition.request_id(view.task(), name, input, effect.sent_sha256());
        Ok(Self { entry, request, holder })
    }

    /// Returns the records that [`enter`] reads.
    pub(crate) fn keys(&self, job: &Job) -> [Key; 2] {
        [LedgerKey::Entry(self.entry.id()), LedgerKey::Request(self.request.clone())]
            .map(|key| job.key(key))
    }
}

/// Describes the current run of a step.
fn holder(
    view: &View,
    step: &StepId,
    name: &str,
    generation: u32,
    at: Time,
) -> Result<Holder, DecideError> {
    let call = view.definition(step)?.call.as_ref();
    Ok(Holder {
        task: view.task().clone(),
        step: step.clone(),
        round: view.step(step)?.round,
        name: name.to_owned(),
        generation,
        role: Role::Sent,
        is_renamed: false,
        number: 1,
        at,
        fork: view.job()?.fork,
        receipt: None,
        overtakes: call.map(|call| call.overtakes.clone()).unwrap_or_default(),
    })
}

/// Records that the current run of a step has sent or taken its effect.
pub(super) fn held(
    view: &mut View,
    step: &StepId,
    name: &str,
    role: Role,
    at: Time,
) -> Result<(), DecideError> {
    held_in_round(view, step, name, role, None, at)
}

pub(super) fn held_in_round(
    view: &mut View,
    step: &StepId,
    name: &str,
    role: Role,
    round: Option<u32>,
    at: Time,
) -> Result<(), DecideError> {
    let effect = view.effects(step)?.remove(name);
    let Some(effect) = effect.filter(|it| it.is_open() || it.is_confirmed()) else { return Ok(()) };
    let mut used = EffectUse::of(view, step, name, &effect, role, at)?;
    used.holder.round = round.unwrap_or(used.holder.round);
    enter(view, &view.job()?, used)
}

/// Records a receipt, which may arrive after its step has been rewound.
pub(super) fn confirmed(
    view: &mut View,
    step: &StepId,
    name: &str,
    at: Time,
) -> Result<(), DecideError> {
    let entry = view.entry_of_key(&view.effect_key(step, name)?)?;
    let round = entry.and_then(|entry| entry.holder(view.task(), step)).map(|it| it.round);
    held_in_round(view, step, name, Role::Sent, round, at)
}

/// Enters a declared idempotent effect, whose claim is its intent.
pub(super) fn claimed(view: &mut View, step: &StepId, claim: &Claim) -> Result<(), DecideError> {
    let definition = view.definition(step)?;
    if !definition.is_claim_intent() {
        return Ok(());
    }
    let at = claim.started_at;
    let own = view.effects(step)?.remove(MAIN_EFFECT);
    match &own {
        Some(own) if own.is_confirmed() => return Ok(()),
        Some(own) if own.is_open() => return held(view, step, MAIN_EFFECT, Role::Sent, at),
        _ => {}
    }
    let input = view.step_input(definition, &*view.step(step)?)?;
    let request_sha256 = digest_of(&*definition.request(input));
    let key = view.effect_key(step, MAIN_EFFECT)?;
    let used = EffectUse {
        request: definition.request_id(view.task(), MAIN_EFFECT, input, &request_sha256),
        holder: holder(view, step, MAIN_EFFECT, own.map_or(1, |it| it.generation), at)?,
        entry: Entry::new(key, EffectClass::Idempotent, request_sha256, claim.worker.clone(), at),
    };
    enter(view, &view.job()?, used)
}

/// Adds a holder to an entry, and creates the entry if there is none.
pub(crate) fn enter(view: &mut View, job: &Job, used: EffectUse) -> Result<(), DecideError> {
    let EffectUse { entry: new, request, mut holder } = used;
    let id = new.id();
    let is_sender = holder.role == Role::Sent;
    let mut entry = match view.entry(job, &id)?.cloned() {
        // The key was free, so it may be used for another request.
        Some(mut old) if is_sender && is_reusable(&old, &new, &holder) => {
            // A decision about the earlier intent does not cover this one.
            old.holders.iter_mut().filter(|it| it.is_decision()).for_each(|it| it.round = 0);
            Entry { holders: old.holders, uses: old.uses, listed: old.listed, ..new }
        }
        Some(mut old) => {
            // A migration enters the holders of an effect in any order.
            let knows_outcome = is_sender
                || (holder.number == 0 && holder.role == Role::Replaced)
                || new.status == EntryStatus::Undone;
            if knows_outcome && old.stands() && new.status != EntryStatus::Open {
                (old.status, old.is_manual) = (new.status, new.is_manual);
            }
            // An operator has kept an effect without knowing its result.
            holder.receipt.take_if(|_| old.status != EntryStatus::Confirmed);
            add_holder(&mut old, holder);
            return put(view, job, LedgerKey::Entry(id), LedgerRecord::Entry(old));
        }
        None => new,
    };
    let mut list = view.identical(job, &request)?.cloned().unwrap_or_default();
    if let Some(previous) = list.latest.replace(id.clone()) {
        let key = job.key(LedgerKey::Position(request.clone(), list.end - 1));
        view.create(key, Record::Ledger(Box::new(LedgerRecord::Position(previous))));
    }
    entry.listed.push((request.clone(), list.end));
    list.end += 1;
    add_holder(&mut entry, holder);
    put(view, job, LedgerKey::Request(request), LedgerRecord::Request(list))?;
    put(view, job, LedgerKey::Entry(id), LedgerRecord::Entry(entry))
}

/// An idempotent attempt that was interrupted leaves an open entry, but no effect in its step.
fn is_reusable(old: &Entry, new: &Entry, holder: &Holder) -> bool {
    let is_own = || old.sender().is_some_and(|sender| sender.is(&holder.task, &holder.step));
    old.status == EntryStatus::NotSent
        || (old.status == EntryStatus::Open && old.request_sha256 != new.request_sha256 && is_own())
}

fn add_holder(entry: &mut Entry, mut new: Holder) {
    let is_same = |old: &Holder| old.is(&new.task, &new.step) && old.round == new.round;
    let is_resent = entry.status == EntryStatus::Open
        && new.role == Role::Sent
        && entry.sender().is_some_and(|sender| !is_same(sender));
    if let Some(index) = entry.holders.iter().position(is_same) {
        let old = &mut entry.holders[index];
        if !is_resent {
            if new.receipt.is_some() {
                (old.receipt, old.generation) = (new.receipt, new.generation);
            }
            return;
        }
        entry.holders.remove(index);
    }
    if new.number > 0 {
        entry.uses += 1;
        new.number = entry.uses;
    }
    entry.holders.push(new);
}

fn put(
    view: &mut View,
    job: &Job,
    key: LedgerKey,
    record: LedgerRecord,
) -> Result<(), DecideError> {
    view.put(job.key(key), Some(Record::Ledger(Box::new(record))))
}

/// Updates the entry with an idempotency key, if there is one.
fn edit(view: &mut View, key: &str, edit: impl FnOnce(&mut Entry)) -> Result<(), DecideError> {
    let Some(mut entry) = view.entry_of_key(key)?.cloned() else { return Ok(()) };
    edit(&mut entry);
    put(view, &view.job()?, LedgerKey::Entry(entry.id()), LedgerRecord::Entry(entry))
}

/// Records that an operator has let a step send a request besides the effect with `key`.
pub(super) fn sent_also(
    view: &mut View,
    step: &StepId,
    name: &str,
    request_sha256: &str,
    key: &str,
    at: Time,
) -> Result<(), DecideError> {
    let definition = view.definition(step)?;
    let input = view.step_input(definition, &*view.step(step)?)?;
    let request = definition.request_id(view.task(), name, input, request_sha256);
    let holder = holder(view, step, name, 0, at)?;
    edit(view, key, |entry| {
        let is_same = entry.request_sha256 == request_sha256;
        let role = if is_same && entry.has_request(&request) { Role::Took } else { Role::Replaced };
        let is_renamed = is_same && role == Role::Replaced;
        add_holder(entry, Holder { role, is_renamed, ..holder });
    })
}

/// Records that a step's current effect did not happen.
pub(super) fn not_sent(view: &mut View, step: &StepId, name: &str) -> Result<(), DecideError> {
    let task = view.task().clone();
    edit(view, &view.effect_key(step, name)?, |entry| {
        if entry.status == EntryStatus::Open && entry.sender().is_some_and(|it| it.is(&task, step))
        {
            entry.status = EntryStatus::NotSent;
        }
    })
}

/// Records the step that undoes an effect, or that it has succeeded.
pub(super) fn undo(view: &mut View, step: &StepId, is_done: bool) -> Result<(), DecideError> {
    let Some(of) = &view.definition(step)?.undo_of else { return Ok(()) };
    let undo = Some((view.task().clone(), step.clone()));
    edit(view, &of.key(view.task()), |entry| {
        entry.undo = undo;
        if is_done {
            entry.status = EntryStatus::Undone;
        }
    })
}

/// Keeps the effects of a step in the live run, although its corrected output has a new round.
pub(super) fn corrected(
    view: &mut View,
    step: &StepId,
    before: u32,
    at: Time,
) -> Result<(), DecideError> {
    if view.step(step)?.effects == 0 {
        return Ok(());
    }
    for (name, effect) in view.effects(step)? {
        let entry = view.entry_of_key(&effect.key(view.task(), step, &name))?;
        if entry.and_then(|it| it.holder(view.task(), step)).is_some_and(|it| it.round == before) {
            held(view, step, &name, Role::Took, at)?;
        }
    }
    Ok(())
}

/// Lists entries that this task, and those that it starts, are expected to take.
pub(crate) fn rewound(view: &mut View, entries: &[RewoundEntry]) -> Result<(), DecideError> {
    let scope = view.rewound_scope()?.clone();
    let mut shards: BTreeMap<Key, BTreeMap<&LedgerId, &RewoundEntry>> = BTreeMap::new();
    for entry in entries {
        for shard in entry.shards() {
            let key = view.key_of(&scope, Key::Rewound(shard));
            shards.entry(key).or_default().insert(&entry.entry, entry);
        }
    }
    view.require(shards.keys().cloned())?;
    for (key, mut new) in shards {
        let mut listed = view.rewound_shard(&key)?.to_vec();
        listed.retain(|old| !new.contains_key(&old.entry));
        // The order of the intents decides which one a hold shows.
        let ordered = entries.iter().filter_map(|entry| new.remove(&entry.entry));
        listed.extend(ordered.map(|it| RewoundEntry { task: view.task().clone(), ..it.clone() }));
        view.put(key, Some(Record::Rewound(listed)))?;
    }
    Ok(())
}

/// Invalidates the job's cursors if an event can take finished work out of the live run.
pub(super) fn restamp(view: &mut View, event: &Event) -> Result<(), DecideError> {
    let header = view.header()?;
    let is_cut = match &event.change {
        _ if header.effects + header.children == 0 => false,
        Change::ChildrenEnded { ended, .. } => {
            ended.iter().any(|it| it.outcome != TaskOutcome::Completed)
        }
        // A parent records the end of its child tasks in batches.
        Change::TaskEnded { ending, .. } => *ending != TaskOutcome::Completed && !header.is_child,
        Change::StepFailed { step, .. } | Change::StepSkipped { step, .. } => {
            view.step(step)?.children.is_some()
        }
        Change::ChildrenPlanned { round, .. } => *round > 1,
        Change::TaskRewound(_)
        | Change::StepsRewound(_)
        | Change::RoundOpened { .. }
        | Change::StepsRepeated { .. }
        | Change::ChildrenRestarted { .. }
        | Change::JournalChanged(
            JournalChange::Cancelled { .. }
            | JournalChange::Abandoned { .. }
            | JournalChange::Withdrawn { .. }
            | JournalChange::Kept { .. },
        )
        | Change::TreeChanged(TreeChange::Lineage(
            LineageChange::Superseded { .. } | LineageChange::TurnUnsaved,
        )) => true,
        _ => false,
    };
    if !is_cut {
        return Ok(());
    }
    let job = view.job()?;
    let stamp = view.stamp(&job)?.map(|old| {
        let value = LedgerId::of(&(&old.value, view.task()));
        Record::Ledger(Box::new(LedgerRecord::Stamp(Stamp { value, owner: old.owner.clone() })))
    });
    // Writing an absent stamp back guards it, so that a cursor cannot miss this commit.
    view.put(job.key(LedgerKey::Stamp), stamp)
}

/// The positions that one commit removes. An effect gets another whenever it is retried.
const UNLISTED_MAX: usize = 100;

/// Removes a deleted task from some entries of a ledger, and those that no other task holds.
/// Returns false if that needs another commit.
pub fn release(view: &mut View, ledger: &TaskId, ids: &[LedgerId]) -> Result<bool, DecideError> {
    let job = &Job { ledger: ledger.clone(), fork: None, original: None };
    let task = view.task().clone();
    let entries = Vec::from_iter(view.entries(job, ids.iter())?.into_iter().cloned());
    let positions = entries.iter().flat_map(|entry| &entry.listed).take(UNLISTED_MAX);
    let lists = positions.flat_map(|(request, position)| {
        let at = |position| LedgerKey::Position(request.clone(), position);
        [LedgerKey::Request(request.clone()), at(*position), at(position + 1)]
    });
    view.require(lists.chain([LedgerKey::Stamp]).map(|key| job.key(key)))?;
    if view.stamp(job)?.is_some_and(|stamp| stamp.owner == task) {
        view.put(job.key(LedgerKey::Stamp), None)?;
    }
    let mut left = UNLISTED_MAX;
    for mut entry in entries {
        let key = LedgerKey::Entry(entry.id());
        if entry.holders.iter().any(|holder| holder.task != task) {
            entry.holders.retain(|holder| holder.task != task);
            put(view, job, key, LedgerRecord::Entry(entry))?;
            continue;
        }
        let count = entry.listed.len().min(left);
        left -= count;
        for (request, position) in entry.listed.drain(..count) {
            unlist(view, job, request, position)?;
        }
        if !entry.listed.is_empty() {
            return put(view, job, key, LedgerRecord::Entry(entry)).map(|()| false);
        }
        view.put(job.key(key), None)?;
    }
    Ok(true)
}

fn unlist(view: &mut View, job: &Job, request: LedgerId, position: u32) -> Result<(), DecideError> {
    /// The positions that are read at once in search of the oldest remaining entry.
    const READ_AHEAD: u32 = 256;
    let Some(mut list) = view.identical(job, &request)?.cloned() else { return Ok(()) };
    list.latest.take_if(|_| position + 1 == list.end);
    view.put(job.key(LedgerKey::Position(request.clone(), position)), None)?;
    while list.start + 1 < list.end {
        let at = |position| job.key(LedgerKey::Position(request.clone(), position));
        if !view.knows(&at(list.start)) {
            view.require((list.start..list.end.min(list.start + READ_AHEAD)).map(at))?;
        }
        if view.get(&at(list.start))?.is_some() {
            break;
        }
        list.start += 1;
    }
    match list.start + 1 >= list.end && list.latest.is_none() {
        true => view.put(job.key(LedgerKey::Request(request)), None),
        false => put(view, job, LedgerKey::Request(request), LedgerRecord::Request(list)),
    }
}

//! Finds the entry that a new effect repeats.

use std::collections::BTreeMap;

use super::live_run::{LiveRun, all_of, is_in_rewound_task};
use super::new_effect::NewEffect;
use crate::error::DecideError;
use crate::ids::TaskId;
use crate::state::ledger::{
    Cursor, Entry, Job, LedgerId, LedgerKey, LedgerRecord, RewoundEntry, Role, Stamp,
};
use crate::state::record::{EffectClass, HANDLER_EFFECT, Key, Record, StepStatus};
use crate::state::view::{View, call_digest};

/// The number of identical entries from which a cursor is worth keeping.
const CURSOR_FROM: u32 = 8;
/// The number of entries that are read first. Each further round reads four times as many.
const FIRST_READ: usize = 4;

/// The result of a look-up.
#[derive(Default)]
pub(super) struct Found<'v> {
    pub entry: Option<&'v Entry>,
    /// Records that spare the next look-up the same work.
    pub notes: Vec<(Key, Record)>,
}

/// What an identical entry is to a new effect.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Standing {
    /// No step of the live run accounts for it.
    Abandoned,
    /// It is live, but its step can still fail.
    Pending,
    /// It stays irrelevant until the ledger's stamp changes.
    Settled,
}

/// Returns the oldest entry with a request that is not part of the live run. `own` is the entry of
/// the step's earlier attempts.
pub(super) fn identical<'v>(
    view: &'v View,
    run: &mut LiveRun<'v>,
    request: &LedgerId,
    new: NewEffect<'_>,
    is_own: impl Fn(&Entry) -> bool,
) -> Result<Found<'v>, DecideError> {
    let job = run.job.clone();
    let Some(list) = view.identical(&job, request)? else { return Ok(Found::default()) };
    let keeps_cursor = list.end - list.start >= CURSOR_FROM && run.is_shared_with(view.task())?;
    // It is read before the entries, so a later change of the run changes it too.
    let stamp = if keeps_cursor { view.stamp(&job)? } else { None };
    let copy = job.fork.as_ref().unwrap_or(&job.ledger);
    let cursor = match (list.cursors.get(copy), stamp) {
        (Some(it), Some(stamp)) if it.stamp == stamp.value && run.is_shared_with(&it.task)? => {
            Some(it)
        }
        _ => None,
    };
    let mut position = cursor.map_or(0, |it| it.position).max(list.start);
    let mut ids = cursor.map(|it| it.pending.clone()).unwrap_or_default();
    let mut found = Found::default();
    let mut pending = Vec::new();
    let mut count = FIRST_READ as u32;
    loop {
        let entries = view.entries(&job, ids.iter())?;
        let standings = all_of(entries.iter().map(|entry| match is_own(entry) {
            true => Ok(Standing::Pending),
            false => standing(view, run, entry, request, new),
        }))?;
        for (entry, standing) in entries.into_iter().zip(standings) {
            pending.extend((standing != Standing::Settled).then(|| entry.id()));
            found.entry = found.entry.or((standing == Standing::Abandoned).then_some(entry));
        }
        if found.entry.is_some() || position >= list.end {
            break;
        }
        let positions = position..list.end.min(position.saturating_add(count));
        (position, count) = (positions.end, count.saturating_mul(4));
        let next = all_of(positions.map(|at| view.identical_at(&job, request, at)))?;
        ids = next.into_iter().flatten().cloned().collect();
    }
    if keeps_cursor {
        let task = view.task().clone();
        let (key, record) = match stamp {
            Some(stamp) => {
                let mut list = list.clone();
                let cursor = Cursor { stamp: stamp.value.clone(), task, position, pending };
                list.cursors.insert(copy.clone(), cursor);
                (LedgerKey::Request(request.clone()), LedgerRecord::Request(list))
            }
            None => {
                let value = LedgerId::of(&(&task, view.header()?.next_event));
                (LedgerKey::Stamp, LedgerRecord::Stamp(Stamp { value, owner: task }))
            }
        };
        found.notes.push((job.key(key), Record::Ledger(Box::new(record))));
    }
    Ok(found)
}

fn standing<'v>(
    view: &'v View,
    run: &mut LiveRun<'v>,
    entry: &'v Entry,
    request: &LedgerId,
    new: NewEffect<'_>,
) -> Result<Standing, DecideError> {
    if !entry.stands() || !entry.has_request(request) {
        return Ok(Standing::Settled);
    }
    let Some(holder) = run.holder_of(entry, entry.request_sha256 == new.request_sha256)? else {
        return Ok(if is_inside(view, new, entry)? {
            Standing::Pending
        } else {
            Standing::Abandoned
        });
    };
    let state = view.state_of(&holder.task, &holder.step)?;
    let has_succeeded = state.is_some_and(|it| matches!(it.status, StepStatus::Succeeded { .. }));
    Ok(if has_succeeded && holder.overtakes.is_empty() && holder.role != Role::Replaced {
        Standing::Settled
    } else {
        Standing::Pending
    })
}

/// What a rewound entry has in common with a new effect.
#[derive(Clone, Copy)]
enum Likeness<'a> {
    /// Another handler has sent it. A decision about a different request does not account for it.
    Request(&'a LedgerId),
    Name(&'a LedgerId),
}

/// Returns a rewound entry that the rerun has not accounted for: one with the new effect's request,
/// or else, if `by_name`, with its name.
pub(super) fn similar<'v>(
    view: &'v View,
    run: &mut LiveRun<'v>,
    new: NewEffect<'_>,
    by_name: bool,
    is_own: impl Fn(&Entry) -> bool,
) -> Result<Found<'v>, DecideError> {
    let name = &new.step.effect_name_id(new.name);
    let request = (!new.is_opaque()).then(|| LedgerId::of(&new.request_sha256));
    let by_request = request.as_ref().map(|it| (Likeness::Request(it), it.request_shard()));
    let shards =
        by_request.into_iter().chain(by_name.then(|| (Likeness::Name(name), name.name_shard())));
    let keys = Vec::from_iter(shards.flat_map(|(likeness, shard)| {
        let scopes = view.rewound_scopes().into_iter().flatten();
        scopes.map(move |scope| (likeness, view.key_of(scope, Key::Rewound(shard))))
    }));
    view.require(keys.iter().map(|(_, key)| key.clone()))?;
    let job = run.job.clone();
    let mut found = Found::default();
    for (likeness, key) in keys {
        let is_same = matches!(likeness, Likeness::Request(_));
        let is_similar = |it: &RewoundEntry| match likeness {
            Likeness::Request(request) => it.request.as_ref() == Some(request),
            Likeness::Name(name) => it.name == *name,
        };
        let listed = view.rewound_shard(&key)?;
        let similar = Vec::from_iter(listed.iter().filter(|it| is_similar(it)));
        view.entries(&job, similar.iter().map(|it| &it.entry))?;
        let untaken = all_of(similar.iter().map(|it| untaken(view, &job, it, is_same)))?;
        let open =
            similar.iter().zip(untaken).filter_map(|(it, entry)| Some((&it.entry, (*it, entry?))));
        let open = BTreeMap::from_iter(open);
        let entries = all_of(similar.iter().filter_map(|it| open.get(&it.entry)).map(
            |&(rewound, entry)| {
                let is_accounted = is_own(entry)
                    || is_expected(view, run, rewound)?
                    || run.holder_of(entry, is_same)?.is_some()
                    || is_inside(view, new, entry)?;
                Ok((!is_accounted).then_some(entry))
            },
        ))?;
        if open.len() < similar.len() {
            let rest = listed.iter().filter(|it| !is_similar(it) || open.contains_key(&it.entry));
            found.notes.push((key, Record::Rewound(rest.cloned().collect())));
        }
        found.entry = entries.into_iter().flatten().min_by_key(|entry| entry.at);
        if found.entry.is_some() {
            break;
        }
    }
    Ok(found)
}

/// Returns true if a new effect stands for a whole handler, which had recorded `entry` itself. The
/// handler must run again, and its own intent then finds the entry.
fn is_inside(view: &View, new: NewEffect<'_>, entry: &Entry) -> Result<bool, DecideError> {
    let Some(holder) = entry.holders.first().filter(|_| new.name == HANDLER_EFFECT) else {
        return Ok(false);
    };
    if holder.name == HANDLER_EFFECT || entry.is_manual || entry.class == EffectClass::Idempotent {
        return Ok(false);
    }
    let effects = view.get(&view.key_of(&holder.task, Key::Effects(holder.step.clone())))?;
    Ok(matches!(effects, Some(Record::Effects(it)) if it.contains_key(HANDLER_EFFECT)))
}

/// Returns the entries in some lists that no rerun has used.
pub(crate) fn untaken_entries<'v, 's>(
    view: &'v View,
    scopes: impl IntoIterator<Item = &'s TaskId>,
) -> Result<Vec<(RewoundEntry, &'v Entry)>, DecideError> {
    let keys = Vec::from_iter(scopes.into_iter().flat_map(|scope| {
        (0..RewoundEntry::SHARDS).map(|shard| view.key_of(scope, Key::Rewound(shard)))
    }));
    view.require(keys.iter().cloned())?;
    let mut listed = BTreeMap::new();
    for key in &keys {
        listed.extend(view.rewound_shard(key)?.iter().map(|it| ((&it.entry, it.uses), it)));
    }
    let job = view.job()?;
    view.entries(&job, listed.values().map(|it| &it.entry))?;
    let entries = all_of(listed.values().map(|it| untaken(view, &job, it, false)))?;
    let pairs = listed.into_values().zip(entries);
    Ok(pairs.filter_map(|(rewound, entry)| Some((rewound.clone(), entry?))).collect())
}

/// Returns a rewound entry, unless the rerun has used it. A task that the rewind has left running
/// is not part of the rerun.
fn untaken<'v>(
    view: &'v View,
    job: &Job,
    rewound: &RewoundEntry,
    is_same: bool,
) -> Result<Option<&'v Entry>, DecideError> {
    let Some(entry) = view.entry(job, &rewound.entry)?.filter(|it| it.stands()) else {
        return Ok(None);
    };
    let users = entry.users_after(rewound.uses, job.fork.as_ref());
    let users = users.filter(|it| !is_same || it.role != Role::Replaced || it.is_renamed);
    let is_taken = all_of(users.map(|holder| is_in_rewound_task(view, holder, &rewound.task)))?
        .contains(&false);
    Ok((!is_taken).then_some(entry))
}

/// Returns true while the call that led to an entry is running again, unchanged. Its siblings in a
/// fan-out do not replace it.
fn is_expected(
    view: &View,
    run: &mut LiveRun<'_>,
    rewound: &RewoundEntry,
) -> Result<bool, DecideError> {
    let RewoundEntry { task, step, call, .. } = rewound;
    view.require([Key::Definition, Key::Step].map(|key| view.key_of(task, key(step.clone()))))?;
    let definition = view.definition_of(task, step)?;
    Ok(view.state_of(task, step)?.is_none_or(|state| !state.is_settled())
        && definition.is_some_and(|it| LedgerId::of(&call_digest(&it.plan)) == *call)
        && !run.is_within(task, step)?)
}

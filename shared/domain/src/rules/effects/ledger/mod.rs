//! Matches a new effect with the [ledger](crate::state::ledger) of its job.
//!
//! | Identical entries | The new effect |
//! | --- | --- |
//! | one is abandoned, and in flight or being undone | waits |
//! | one is abandoned, uncertain and idempotent | is its retry, under its key |
//! | one is abandoned and uncertain otherwise | is held |
//! | one is abandoned and confirmed | takes its receipt |
//! | all are live | is sent |
//! | none is abandoned, but a rewound one has its name or its request | is held |
//!
//! An entry is *abandoned* if no step of the [live run](live_run) accounts for it.

mod live_run;
mod lookup;
mod new_effect;

use self::live_run::LiveRun;
pub(crate) use self::lookup::untaken_entries;
pub(crate) use self::new_effect::NewEffect;
use crate::error::DecideError;
use crate::state::ledger::{Entry, EntryStatus, Holder, LedgerId, LedgerKey};
use crate::state::record::{
    Definition, Effect, Key, Payload, Record, StepGroup, StepState, StepStatus,
};
use crate::state::view::{View, common_name};

/// What the ledger says about a new effect.
#[derive(Clone, Copy)]
pub(crate) enum Verdict<'v> {
    /// The step's own record of the effect applies. It is `stale` if an earlier round made it.
    Own {
        is_stale: bool,
    },
    Send,
    Retry(&'v Entry),
    Take(&'v Entry),
    Wait(&'v Entry),
    Hold(&'v Entry),
}

/// A verdict, and the records to store with any decision that follows it.
pub(crate) struct Judgement<'v> {
    pub verdict: Verdict<'v>,
    pub notes: Vec<(Key, Record)>,
}

impl<'v> From<Verdict<'v>> for Judgement<'v> {
    fn from(verdict: Verdict<'v>) -> Self {
        Self { verdict, notes: Vec::new() }
    }
}

/// Looks up a new effect. Decisions and previews both come from this function.
pub(crate) fn judge<'v>(view: &'v View, new: NewEffect<'v>) -> Result<Judgement<'v>, DecideError> {
    let (task, step) = (view.task(), &new.step.plan.id);
    view.require([Key::Meta, Key::Effects(step.clone())])?;
    let mut run = LiveRun::of(view, new.step, new.state)?;
    let recorded = view.effects(step)?.remove(new.name);
    let key = view.effect_key(step, new.name)?;
    let (own_id, request) = (LedgerId::of_key(&key), new.id(view));
    let keys = [LedgerKey::Entry(own_id.clone()), LedgerKey::Request(request.clone())];
    view.require(keys.map(|key| run.job.key(key)))?;

    let own = recorded.filter(|effect| effect.is_open() || effect.is_confirmed());
    let standing =
        own.as_ref().map(|own| own_standing(view, &run, new, own, &own_id)).transpose()?;
    match standing {
        Some(OwnStanding::Current) => return Ok(Verdict::Own { is_stale: false }.into()),
        Some(OwnStanding::Repeated) => return Ok(Verdict::Own { is_stale: true }.into()),
        Some(OwnStanding::Changed | OwnStanding::Spent) | None => {}
    }
    let is_decided =
        new.state.allowed_repeats.iter().any(|it| common_name(it) == common_name(new.name));
    if is_decided && new.is_opaque() {
        return Ok(Verdict::Send.into());
    }

    // A decision covers the entry that its hold showed, but none that another copy has sent since.
    let is_this_run = |it: &Holder| it.is(task, step) && it.round == new.state.round;
    let is_own = |entry: &Entry| {
        let mut decisions = entry.holders.iter().filter(|it| it.is_decision());
        entry.sender().is_some_and(is_this_run) || (is_decided && decisions.any(is_this_run))
    };
    let lookup::Found { entry, mut notes } =
        lookup::identical(view, &mut run, &request, new, is_own)?;
    let verdict = match entry {
        Some(entry) if entry.key == key && own.is_some_and(|it| it.is_confirmed()) => {
            Verdict::Own { is_stale: true }
        }
        Some(entry) => verdict_on(view, new, entry)?,
        None => {
            let is_changed = standing == Some(OwnStanding::Changed);
            let is_main = new.step.step_group() == StepGroup::Main;
            // Only a hold that shows an entry with the same request can settle that entry.
            let by_name = !is_changed && !is_decided;
            let similar = match is_main {
                true => lookup::similar(view, &mut run, new, by_name, is_own)?,
                false => lookup::Found::default(),
            };
            notes.extend(similar.notes);
            let otherwise =
                if is_changed { Verdict::Own { is_stale: true } } else { Verdict::Send };
            similar.entry.map_or(otherwise, Verdict::Hold)
        }
    };
    Ok(Judgement { verdict, notes })
}

/// How the effect that a step has recorded relates to the one that it is about to send.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OwnStanding {
    /// This run of the step has recorded it.
    Current,
    /// An earlier run has, with the same request, or with one whose outcome must be found first.
    Repeated,
    /// An earlier run has, with another request.
    Changed,
    /// It was undone, or another step accounts for it now.
    Spent,
}

fn own_standing(
    view: &View,
    run: &LiveRun<'_>,
    new: NewEffect<'_>,
    own: &Effect,
    id: &LedgerId,
) -> Result<OwnStanding, DecideError> {
    let step = &new.step.plan.id;
    let entry = view.entry(&run.job, id)?;
    let Some((entry, holder)) = entry.and_then(|it| Some((it, it.holder(view.task(), step)?)))
    else {
        return Ok(OwnStanding::Current);
    };
    Ok(if view.is_resent_elsewhere(step, new.name, own)? {
        OwnStanding::Spent
    } else if holder.round == new.state.round {
        OwnStanding::Current
    } else if entry.status == EntryStatus::Undone
        || entry.is_used_after(holder.number, run.job.fork.as_ref())
    {
        OwnStanding::Spent
    } else if own.request_sha256 == new.request_sha256 || own.is_unresolved() {
        OwnStanding::Repeated
    } else {
        OwnStanding::Changed
    })
}

/// Applies the table to an abandoned entry with the new effect's name and arguments.
fn verdict_on<'v>(
    view: &View,
    new: NewEffect<'_>,
    entry: &'v Entry,
) -> Result<Verdict<'v>, DecideError> {
    if is_busy(view, entry)? {
        return Ok(Verdict::Wait(entry));
    }
    let is_exact = entry.request_sha256 == new.request_sha256
        && !new.is_opaque()
        && !entry.is_manual
        && !entry.is_doubtful;
    Ok(if is_exact && new.can_resend(view, entry) {
        Verdict::Retry(entry)
    } else if is_exact && receipt(view, entry)?.is_some() {
        Verdict::Take(entry)
    } else {
        Verdict::Hold(entry)
    })
}

/// Returns the step that has taken an entry's receipt for the run of another step, if one has.
pub(crate) fn taker<'v>(
    view: &'v View,
    step: &'v Definition,
    state: &StepState,
    entry: &'v Entry,
) -> Result<Option<&'v Holder>, DecideError> {
    LiveRun::of(view, step, state)?.taker_of(entry)
}

/// Returns true while a step is sending or undoing an effect, and needs no operator to finish.
pub(crate) fn is_busy(view: &View, entry: &Entry) -> Result<bool, DecideError> {
    let (task, step, round) = match (entry.status, entry.sender(), &entry.undo) {
        (EntryStatus::Open, Some(sender), _) => (&sender.task, &sender.step, Some(sender.round)),
        (EntryStatus::Confirmed, _, Some((task, step))) => (task, step, None),
        _ => return Ok(false),
    };
    view.require([Key::Header, Key::Step(step.clone())].map(|key| view.key_of(task, key)))?;
    let is_active = view.state_of(task, step)?.is_some_and(|state| {
        // An undo that has failed may still be retried, so its effect cannot be relied on.
        let is_held = round.is_some() && matches!(state.status, StepStatus::Held { .. });
        round.is_none_or(|round| round == state.round) && !state.is_settled() && !is_held
    });
    Ok(is_active && view.header_of(task)?.is_some_and(|header| !header.state.is_final()))
}

/// Returns a copy of an entry's receipt, unless it has none or its task has been deleted.
pub(crate) fn receipt(view: &View, entry: &Entry) -> Result<Option<Payload>, DecideError> {
    for key in entry.holders.iter().filter_map(|holder| view.receipt_key_of(holder)) {
        // A blob is deleted with its task, so another task must not refer to it.
        if let Some(Record::Payload(receipt)) = view.get(&key)?
            && let Some(value) = view.payload_value(receipt)?
        {
            return Ok(Some(Payload::Inline(value.clone())));
        }
    }
    Ok(None)
}

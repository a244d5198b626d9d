//! Invariants of durable functions.

use std::collections::BTreeSet;

use super::Records;
use crate::ids::StepId;
use crate::state::record::{
    FunctionState, Header, JOURNAL_CHUNK, Key, Phase, Record, StepGroup, StepStatus,
};

pub(super) fn check(records: &Records, header: &Header, errors: &mut Vec<String>) {
    if matches!(header.phase, Phase::Ended { .. }) && !header.needs_cleanup.is_empty() {
        errors.push(format!("the task ended without the cleanup of {:?}", header.needs_cleanup));
    }
    for (key, record) in records {
        let (Key::Step(step), Record::Step(state)) = (key, record) else { continue };
        let Some(function) = &state.function else { continue };
        check_journal(records, step, function, errors);
        let needs_function = |call: &StepId| {
            let Some(Record::Step(state)) = records.get(&Key::Step(call.clone())) else {
                return false;
            };
            matches!(state.status, StepStatus::Ready { .. })
                && state.throttled_by().is_none()
                && !records.contains_key(&Key::Claim(call.clone()))
        };
        let has_work = function.open.is_empty() || function.inline.iter().any(needs_function);
        let group = if step.is_cleanup() { StepGroup::Finally } else { StepGroup::Main };
        if function.is_suspended && has_work && header.phase.allows(group) {
            errors.push(format!("function `{step}` is suspended, and nothing will wake it"));
        }
    }
}

/// Every call is either open or journaled once, after all entries that it has seen.
fn check_journal(
    records: &Records,
    step: &StepId,
    function: &FunctionState,
    errors: &mut Vec<String>,
) {
    // A cleanup step's own entries follow those that it replays.
    let replayed = function.replayed;
    let chunks =
        (replayed / JOURNAL_CHUNK..function.length / JOURNAL_CHUNK).flat_map(|chunk| match records
            .get(&Key::Journal(step.clone(), chunk))
        {
            Some(Record::Names(calls)) => calls.as_slice(),
            _ => &[],
        });
    let journal = chunks.chain(&function.tail).skip((replayed % JOURNAL_CHUNK) as usize);
    let journal: Vec<&StepId> = journal.collect();
    let (mut settled, mut open) = (0, BTreeSet::new());
    for record in records.values() {
        let Record::Definition(definition) = record else { continue };
        let (id, Some(call)) = (&definition.plan.id, &definition.call) else { continue };
        let Some(Record::Step(state)) = records.get(&Key::Step(id.clone())) else { continue };
        if definition.called_by() != Some(step) || state.is_withdrawn() {
            continue;
        }
        settled += usize::from(state.is_settled());
        open.extend((!state.is_settled()).then_some(id));
        let unseen = journal.get(call.seen.saturating_sub(replayed) as usize..);
        if unseen.is_none_or(|unseen| unseen.contains(&id) != state.is_settled()) {
            errors.push(format!("call `{id}` is misplaced in the journal {journal:?}"));
        }
    }
    if settled != journal.len()
        || settled != (function.length - replayed) as usize
        || open != function.open.iter().collect()
    {
        errors.push(format!("`{step}` has {settled} settled calls and {open:?}: {function:?}"));
    }
}

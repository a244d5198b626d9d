//! Finds the earlier effects that an approver should check before a call is sent.
//!
//! After a timeout, the code may report that nothing was paid, and ask for another amount. That is
//! a new request, so nothing holds it. This heuristic only produces a warning.

use std::collections::BTreeSet;

use serde_json::Value;

use super::reversals::{is_related, summarize, values_of, values_of_entry};
use super::{cancelled_calls, requests};
use crate::error::DecideError;
use crate::state::record::{CallSummary, Definition, EffectClass, MAIN_EFFECT, effect_key};
use crate::state::view::{ReportedOutcome, View};

/// The number of latest entries that are compared in each list. Each one needs further reads.
const COMPARED_MAX: usize = 32;

/// Returns the keys of the effects whose results the code has not received, which have the handler
/// of a call and share a value with its `input`.
pub(crate) fn keys(
    view: &View,
    call: &Definition,
    input: &Value,
) -> Result<BTreeSet<String>, DecideError> {
    let target = requests::target(call).to_owned();
    let own = CallSummary { target, values: values_of(&call.request(input)) };
    let found = [in_ledger(view, &own)?, in_retry_keys(view, &own)?, running(view, call, &own)?];
    Ok(found.into_iter().flatten().collect())
}

fn is_similar(first: &CallSummary, second: &CallSummary) -> bool {
    first.target == second.target && is_related(&first.values, &second.values)
}

fn in_ledger(view: &View, own: &CallSummary) -> Result<Vec<String>, DecideError> {
    let mut entries = view.outstanding_effects(|it| it.handler == own.target)?;
    entries.sort_by_key(|it| std::cmp::Reverse(it.at));
    entries.truncate(COMPARED_MAX);
    let undone = view.undone_entries(&entries)?;
    let mut found = Vec::new();
    for entry in entries {
        if !undone.contains(&entry.key)
            && view.reported_outcome(&entry)? != Some(ReportedOutcome::NotApplied)
            && is_related(&own.values, &values_of_entry(view, &entry)?)
        {
            found.push(entry.key);
        }
    }
    Ok(found)
}

fn in_retry_keys(view: &View, own: &CallSummary) -> Result<Vec<String>, DecideError> {
    let sources = view.header()?.lineage().key_sources.iter().filter(|it| it.keys_until.is_some());
    let mut found = Vec::new();
    for task in sources.map(|it| &it.task).chain([view.task()]) {
        for key in view.latest_retry_keys(task, COMPARED_MAX)? {
            let summary = match &key.summary {
                Some(summary) => Some(CallSummary::clone(summary)),
                None => view.definition_of(&key.task, &key.step)?.map(summarize),
            };
            found.extend(summary.filter(|it| is_similar(own, it)).map(|_| key.key.clone()));
        }
    }
    Ok(found)
}

/// Searches the cancelled calls that have yet to end, and are therefore not listed.
fn running(view: &View, call: &Definition, own: &CallSummary) -> Result<Vec<String>, DecideError> {
    let cancelled = cancelled_calls::before(view, view.task(), call)?;
    let mut found = Vec::new();
    for step in cancelled.into_iter().rev().take(COMPARED_MAX).map(|it| &it.call) {
        let earlier = view.definition_of(view.task(), step)?;
        let Some(earlier) = earlier.filter(|it| is_similar(own, &summarize(it))) else { continue };
        let (task, effects) = (view.task(), view.effects(step)?);
        let sent = effects.iter().filter(|(_, it)| it.is_open() || it.is_confirmed());
        let sent = Vec::from_iter(sent.map(|(name, it)| it.key(task, step, name)));
        // An attempt may have yet to record its intent, and an idempotent one never does.
        let is_declared = earlier.plan.effect_class() != EffectClass::None;
        if sent.is_empty() && is_declared && view.claim(step)?.is_some() {
            found.push(match effects.get(MAIN_EFFECT) {
                Some(main) => main.key(task, step, MAIN_EFFECT),
                None => effect_key(task, step, MAIN_EFFECT, 1),
            });
        }
        found.extend(sent);
    }
    Ok(found)
}

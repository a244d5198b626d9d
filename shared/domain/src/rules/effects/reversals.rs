//! Finds the effects that may have reversed a failed call's.
//!
//! A failed `subscribe` may have happened. If the code then unsubscribes and subscribes again, the
//! provider would drop a request with the first key. A failed call has no receipt, so the code can
//! refer to its effect only by the values of its request.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::cancelled_calls;
use super::requests::{self, target};
use crate::canonical::digest_hex;
use crate::error::DecideError;
use crate::ids::{StepId, TaskId};
use crate::state::record::{CallEnd, CallKind, CallSummary, Definition, EffectClass, Key};
use crate::state::superseded::{RetryHold, SupersededEffect};
use crate::state::view::View;

/// The number of values in a summary. A larger request is related to every other one.
const VALUES_MAX: usize = 64;
/// The number of calls of one step that make a batch. Its items are independent, although they
/// share values such as a currency.
const BATCH_MIN: usize = 10;
/// The number of journal entries before a failure that count towards a batch.
const BATCH_LOOKBACK: u32 = 100;
/// The number of later effects whose requests a rerun reads. A compensation follows its failure.
const FOLLOWERS_MAX: usize = 32;

pub(super) fn summarize(call: &Definition) -> CallSummary {
    let input = call.plan.uses.children().map(|it| it.input(&call.plan.with));
    let values = values_of(&call.request(input.as_ref().unwrap_or(&call.plan.with)));
    CallSummary { target: target(call).to_owned(), values }
}

/// A request that was truncated or deleted may have any value.
pub(super) fn values_of_entry(
    view: &View,
    entry: &SupersededEffect,
) -> Result<BTreeSet<String>, DecideError> {
    let request = requests::of_entry(view, entry)?.and_then(|it| serde_json::from_str(&it).ok());
    Ok(values_of(&request.unwrap_or_default()))
}

pub(super) fn values_of(request: &Value) -> BTreeSet<String> {
    const CHARS: usize = 8;
    let (mut pending, mut values) = (vec![request], BTreeSet::new());
    while let Some(value) = pending.pop() {
        match value {
            Value::Array(items) => pending.extend(items),
            Value::Object(fields) => pending.extend(fields.values()),
            Value::Null | Value::Bool(_) => {}
            Value::String(_) | Value::Number(_) => {
                // One step may take an ID as a number, and another as a string or in a URL.
                let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
                let parts = text.split(['/', '?', '=', '&']).filter(|it| !it.is_empty());
                values.extend(parts.map(|it| digest_hex(&it.into())[..CHARS].to_owned()));
            }
        }
        if values.len() > VALUES_MAX {
            values.clear();
            break;
        }
    }
    values
}

/// Returns when the code stopped waiting for a call. If its task has ended first, that may have
/// been at any time since the call.
pub(super) fn end_of(
    view: &View,
    task: &TaskId,
    call: &Definition,
) -> Result<CallEnd, DecideError> {
    let end = view.state_of(task, &call.plan.id)?.map(CallEnd::of);
    let position = end.and_then(|it| it.position).or(call.call.as_ref().map(|it| it.seen));
    Ok(CallEnd { position, cancellation: end.and_then(|it| it.cancellation) })
}

/// The calls of one task that have side effects.
pub(super) struct Activity<'v> {
    task: TaskId,
    effects: Vec<(&'v Definition, CallSummary)>,
    /// The number of calls of each target.
    counts: BTreeMap<&'v str, usize>,
}

impl<'v> Activity<'v> {
    /// Reads all calls of a task.
    pub(super) fn of_task(view: &'v View, task: &TaskId) -> Result<Self, DecideError> {
        Self::read(view, task, view.definitions_of(task)?, None)
    }

    /// Reads the calls that the code had finished or cancelled before a retry.
    pub(super) fn before(
        view: &'v View,
        task: &TaskId,
        failed_at: Option<CallEnd>,
        call: &Definition,
    ) -> Result<Self, DecideError> {
        let mut steps = Vec::new();
        if let (Some(function), Some(own)) = (call.called_by(), &call.call) {
            let position =
                failed_at.filter(|it| it.cancellation.is_none()).and_then(|it| it.position);
            // A cancelled call can be journaled after those that the code made later.
            let end = if own.cancellations > 0 { u32::MAX } else { own.seen };
            if position.is_none_or(|it| it + 1 < end) {
                let start = position.unwrap_or(0).saturating_sub(BATCH_LOOKBACK);
                steps = view.journal_of(task, function, start..end)?;
            }
        }
        steps.extend(cancelled_calls::before(view, task, call)?.into_iter().map(|it| &it.call));
        view.require(steps.iter().map(|it| view.key_of(task, Key::Definition((*it).clone()))))?;
        let calls = steps.into_iter().filter_map(|it| view.definition_of(task, it).transpose());
        Self::read(view, task, calls.collect::<Result<_, _>>()?, Some(call))
    }

    fn read(
        view: &'v View,
        task: &TaskId,
        mut calls: Vec<&'v Definition>,
        retry: Option<&Definition>,
    ) -> Result<Self, DecideError> {
        calls.retain(|it| it.call.is_some() && !it.is_call(CallKind::Value));
        let mut counts = BTreeMap::new();
        calls.iter().for_each(|it| *counts.entry(target(it)).or_default() += 1);
        // This saves reading the state of every item of a batch.
        calls.retain(|it| retry.map(target) != Some(target(it)) || counts[target(it)] < BATCH_MIN);
        view.require(calls.iter().map(|it| view.key_of(task, Key::Step(it.plan.id.clone()))))?;
        let with_child_effects = with_child_effects(view, task, &calls)?;
        let (mut effects, retry) = (Vec::new(), retry.and_then(|it| it.call.as_ref()));
        for call in calls {
            let Some(state) = view.state_of(task, &call.plan.id)? else { continue };
            let end = CallEnd::of(state);
            let may_be_sending =
                end.cancellation.is_some() && call.plan.effect_class() != EffectClass::None;
            if (state.effects > 0 || may_be_sending || with_child_effects.contains(&call.plan.id))
                && retry.is_none_or(|it| end.precedes(it))
            {
                effects.push((call, summarize(call)));
            }
        }
        Ok(Self { task: task.clone(), effects, counts })
    }

    /// Returns a related call that the code made after it had seen a failure. `own` is the call of
    /// this task that leads to the failed call or to its retry.
    pub(super) fn reversal(
        &self,
        failed: &CallSummary,
        failed_at: Option<CallEnd>,
        own: Option<&Definition>,
    ) -> Option<RetryHold> {
        let own_target = own.map_or(failed.target.as_str(), target);
        let is_batch = self.counts.get(own_target).is_some_and(|it| *it >= BATCH_MIN);
        let (found, _) = self.effects.iter().find(|(call, summary)| {
            let is_later =
                failed_at.zip(call.call.as_ref()).is_none_or(|(end, it)| end.precedes(it));
            let is_identical =
                |own: &Definition| own.request(&own.plan.with) == call.request(&call.plan.with);
            // A cleanup follows every call, also one that its task's end has interrupted.
            (is_later || call.plan.id.is_cleanup())
                && !(summary.target == own_target && (is_batch || own.is_some_and(is_identical)))
                && is_related(&failed.values, &summary.values)
        })?;
        Some(RetryHold::FollowedBy(self.task.clone(), found.plan.id.clone()))
    }
}

pub(super) fn is_related(first: &BTreeSet<String>, second: &BTreeSet<String>) -> bool {
    first.is_empty() || second.is_empty() || !first.is_disjoint(second)
}

/// Returns the calls whose child or detached tasks have sent effects, or may have.
fn with_child_effects<'v>(
    view: &View,
    task: &TaskId,
    calls: &[&'v Definition],
) -> Result<BTreeSet<&'v StepId>, DecideError> {
    let parents = calls.iter().filter(|it| it.plan.uses.children().is_some());
    let steps = parents.filter(|it| !it.is_call(CallKind::Continue)).map(|it| &it.plan.id);
    let outcomes = |step: &StepId| view.key_of(task, Key::Children(step.clone(), 0));
    view.require(steps.clone().map(outcomes))?;
    let mut children = Vec::new();
    for step in steps {
        children.push((step, view.child_of_call(task, step)?));
    }
    view.require(children.iter().map(|(_, child)| view.key_of(child, Key::Header)))?;
    let mut found = BTreeSet::new();
    for (step, child) in children {
        let header = view.header_of(&child)?;
        if header.is_none_or(|it| !it.is_child || it.effects + it.children > 0) {
            found.insert(step);
        }
    }
    Ok(found)
}

/// Checks the retry of a call that a cancelled or failed turn has left in its ledger.
pub(super) fn since_turn(
    view: &View,
    turn: &TaskId,
    failed: &StepId,
    retry: &Definition,
) -> Result<Option<RetryHold>, DecideError> {
    let Some(earlier) = view.header_of(turn)?.and_then(|it| it.turn()) else { return Ok(None) };
    if view.header()?.turn().is_none_or(|own| own.number != earlier.cursor() + 1) {
        return Ok(Some(RetryHold::Unchecked));
    }
    let (summary, failed) = (summarize(retry), view.definition_of(turn, failed)?);
    let failed_at = failed.map(|it| end_of(view, turn, it)).transpose()?;
    let there = Activity::of_task(view, turn)?.reversal(&summary, failed_at, Some(retry));
    let here = Activity::before(view, view.task(), None, retry)?;
    Ok(there.or_else(|| here.reversal(&summary, None, Some(retry))))
}

/// Checks the rerun of an uncertain effect against those that followed it in the earlier run.
pub(super) fn in_ledger(
    view: &View,
    failed: &SupersededEffect,
    rerun: &Definition,
) -> Result<Option<RetryHold>, DecideError> {
    let sender = failed.sent_by(view.task()).0;
    let mut later =
        view.outstanding_effects(|it| it.at >= failed.at && it.handler != failed.handler)?;
    later.sort_by_key(|it| (it.sent_by(view.task()).0 != sender, it.at));
    let own = summarize(rerun);
    for entry in later.iter().take(FOLLOWERS_MAX) {
        if is_related(&own.values, &values_of_entry(view, entry)?) {
            let (task, step) = entry.sent_by(view.task());
            return Ok(Some(RetryHold::FollowedBy(task.clone(), step.clone())));
        }
    }
    after_cancellations(view, rerun, &own)
}

/// Checks the calls that follow a timeout, which a rewind of the cancelled call keeps.
fn after_cancellations(
    view: &View,
    rerun: &Definition,
    summary: &CallSummary,
) -> Result<Option<RetryHold>, DecideError> {
    let sources = view.header()?.lineage().key_sources.iter();
    let above = sources.filter_map(|it| Some((&it.task, it.call.as_ref()?)));
    let first = Some(CallEnd { position: None, cancellation: Some(1) });
    for (task, call) in above.chain([(view.task(), &rerun.plan.id)]) {
        let own = view.definition_of(task, call)?;
        if own.and_then(|it| it.call.as_ref()).is_some_and(|it| it.cancellations > 0)
            && let Some(hold) = Activity::of_task(view, task)?.reversal(summary, first, own)
        {
            return Ok(Some(hold));
        }
    }
    Ok(None)
}

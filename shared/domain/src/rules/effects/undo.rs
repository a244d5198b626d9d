//! Undoes confirmed effects one at a time, most recent first.
//!
//! Each undo is added as an ordinary step, with its own claims, retries, effects, logs and holds.
//! Confirmations form a stack whose top is in the header. An effect that is confirmed late is
//! pushed onto the stack and undone next.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::digest::RecordsDigest;
use crate::error::{CommandRejection, DecideError};
use crate::ids::{StepId, TaskId};
use crate::plan::{StepPlan, UndoPlan, Uses};
use crate::queries::rewind_plan::RewoundEffect;
use crate::rules::decision::{Decision, DecisionContext};
use crate::rules::rewind::target::StepsToRun;
use crate::rules::steps::transitions::{ReadyReason, UNDO_ALLOWANCE, ready};
use crate::rules::tasks::submit::definition_records;
use crate::state::event::Change;
use crate::state::hold::{HeldEffect, Hold, HoldReason};
use crate::state::ledger::{Entry, EntryStatus, LedgerId};
use crate::state::record::{
    Confirmation, Definition, Dependent, Effect, EffectStatus, Fork, Key, Phase, Record,
    StepStatus, StopMode, TaskOutcome, UndoOf,
};
use crate::state::view::View;
use crate::time::Time;

/// The maximum number of effects that one rewind undoes. Each one adds a step.
const REWIND_UNDOS_MAX: usize = 100;

/// Adds the step that undoes the next confirmation. Returns `None` if nothing is left to undo.
pub(crate) fn next_undo(
    view: &View,
    ending: TaskOutcome,
    given: &DecisionContext,
) -> Result<Option<Decision>, DecideError> {
    view.require([Key::Header, Key::Gate])?;
    let (header, gate) = (view.header()?, view.gate()?);
    let is_undo_requested = gate.stop.as_ref().is_some_and(|stop| stop.mode == StopMode::Undo);
    if !is_undo_requested || ending != TaskOutcome::Cancelled || header.undo_top == 0 {
        return Ok(None);
    }
    if header.undo_open > 0 {
        // A rewind has already started an undo, so the cancellation continues it.
        let mut changes = vec![start_allowance(given.now)];
        if gate.reopened_for_undo {
            changes.extend(restart_open_undos(view, given)?);
        }
        return Ok(Some(changes.into()));
    }
    let Some(number) = view.next_to_undo()? else { return Ok(None) };
    let confirmation = view.confirmation(number)?;
    let of = view.definition_at(&confirmation.step, confirmation.revised)?;
    let Some(undo) = &of.plan.undo else { return Ok(None) }; // every confirmation has an undo
    let step = confirmation.step.undo_run(number);
    let run = undo_step(of, undo, confirmation, number, false);
    let mut payloads = vec![
        (Key::Definition(step.clone()), Record::Definition(Box::new(run))),
        (Key::Needs(step.clone(), 0), Record::Names(vec![confirmation.step.clone()])),
    ];
    let definitions_sha256 = RecordsDigest::of(&payloads);
    payloads.push((Key::Order(header.order_chunks), Record::Names(vec![step.clone()])));
    let mut changes = Vec::new();
    if !matches!(header.phase, Phase::Undoing { .. }) {
        changes.push(start_allowance(given.now));
    }
    changes.push(Change::UndoAdded {
        step,
        confirmation: number,
        definitions_sha256,
        by_rewind: false,
    });
    Ok(Some(Decision { changes, payloads }))
}

/// Queues the undo steps again that were open when the task ended, which dropped their entries.
fn restart_open_undos(view: &View, given: &DecisionContext) -> Result<Vec<Change>, DecideError> {
    let mut changes = Vec::new();
    for definition in view.definitions()?.into_iter().filter(|it| it.undo_of.is_some()) {
        let (step, state) = (definition.plan.id.clone(), view.step(&definition.plan.id)?);
        match state.status {
            StepStatus::Ready { .. } | StepStatus::Retrying { .. } => {
                changes.push(ready(view, definition, &state, given.now, ReadyReason::Restarted)?);
            }
            StepStatus::Pending if state.remaining == 0 => {
                changes.push(Change::StepReopened { step });
            }
            _ => {}
        }
    }
    Ok(changes)
}

/// Returns a turn if the stop must first undo the child tasks of all steps with a later one.
/// It is the turn of the task's own next effect, so the tree is undone in reverse order.
pub fn awaited_children(view: &View) -> Result<Option<Time>, DecideError> {
    let header = view.header()?;
    let is_next = match header.phase {
        Phase::Closing { .. } => header.children_open == 0,
        Phase::Undoing { .. } => header.undo_open == 0,
        Phase::Main | Phase::Finally { .. } | Phase::Ended { .. } => false,
    };
    if header.children == 0
        || !is_next
        || view.gate()?.stop.is_none_or(|it| it.mode != StopMode::Undo)
    {
        return Ok(None);
    }
    let next = match view.next_to_undo()? {
        Some(number) => view.confirmation(number)?.undo_turn(),
        None => Time(0),
    };
    Ok(header.children_undone_after.is_none_or(|done| done > next).then_some(next))
}

/// The state of a confirmed effect's undo.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UndoProgress {
    /// The undo can start.
    Possible,
    /// The undo has started but not finished.
    Begun,
    /// The step has no `undo`, or an operator has chosen to keep the effect.
    Impossible,
}

/// Returns whether an effect can be undone. An effect that another task sent cannot. An undo names
/// a confirmation number, so an effect without one has never been undone.
pub(crate) fn progress(
    view: &View,
    step: &StepId,
    effect: &Effect,
) -> Result<UndoProgress, DecideError> {
    let EffectStatus::Confirmed { confirmation, .. } = effect.status else {
        return Ok(UndoProgress::Impossible);
    };
    let definition = view.definition(step)?;
    let has_undo = definition.plan.undo.is_some() && definition.revised == 0;
    if effect.origin.is_some() || effect.is_manual || (confirmation.is_none() && !has_undo) {
        return Ok(UndoProgress::Impossible);
    }
    let Some(number) = confirmation else { return Ok(UndoProgress::Possible) };
    Ok(match view.get(&Key::Step(step.undo_run(number)))? {
        None => UndoProgress::Possible,
        Some(Record::Step(run)) if !run.is_settled() => UndoProgress::Begun,
        Some(_) => UndoProgress::Impossible,
    })
}

/// Adds the undo steps of a rewind. They run one at a time, most recent effect first, and the
/// rewound steps wait for the last one.
pub(crate) fn before_rewind(
    view: &View,
    effects: &[&RewoundEffect],
    steps: &mut StepsToRun,
) -> Result<Decision, DecideError> {
    let numbers = match effects.is_empty() {
        true => Vec::new(),
        false => confirmations_of(view, effects)?,
    };
    if numbers.len() > REWIND_UNDOS_MAX {
        let why =
            format!("more than {REWIND_UNDOS_MAX} effects would be undone; rewind to a later step");
        return Err(CommandRejection::RewindRefused(why).into());
    }
    let mut decision = Decision::default();
    let mut previous: Option<StepId> = None;
    for (place, number) in numbers.iter().enumerate() {
        let confirmation = view.confirmation(*number)?;
        let of = view.definition_at(&confirmation.step, confirmation.revised)?;
        let Some(undo) = &of.plan.undo else { continue }; // every confirmation has an undo
        let step = confirmation.step.undo_run(*number);
        let mut needs = vec![confirmation.step.clone()];
        needs.extend(previous.replace(step.clone()));
        let waiting = match numbers.get(place + 1) {
            Some(next) => vec![view.confirmation(*next)?.step.undo_run(*next)],
            None => steps.iter().filter(|it| !it.1.follows).map(|it| it.0.clone()).collect(),
        };
        let dependents =
            waiting.into_iter().map(|step| Dependent { step, needs: 1, tolerant: true });
        let run = undo_step(of, undo, confirmation, *number, true);
        let run = Definition { needs_count: 1 + u32::from(place > 0), ..run };
        let records = definition_records(run, &needs, dependents.collect());
        let definitions_sha256 = RecordsDigest::of(&records);
        decision.payloads.extend(records);
        let chunk = view.header()?.order_chunks + u32::try_from(place).unwrap_or(u32::MAX);
        decision.payloads.push((Key::Order(chunk), Record::Names(vec![step.clone()])));
        let (confirmation, by_rewind) = (*number, true);
        decision.changes.push(Change::UndoAdded {
            step,
            confirmation,
            definitions_sha256,
            by_rewind,
        });
    }
    if !decision.changes.is_empty() {
        steps.values_mut().filter(|step| !step.follows).for_each(|step| step.waits += 1);
    }
    Ok(decision)
}

/// Returns the effects of some steps that have the receipt of another task, which has undone it
/// since. A fork keeps the receipts that it has inherited, unless their steps are rewound.
pub(crate) fn undone_elsewhere<'s>(
    view: &View,
    steps: &[&'s StepId],
    are_rewound: bool,
) -> Result<BTreeMap<(&'s StepId, String), u32>, DecideError> {
    let mut reused = Vec::new();
    for step in steps {
        for (name, effect) in view.effects(step)? {
            let is_inherited =
                effect.origin.is_some() && (are_rewound || view.meta()?.parent.is_some());
            if effect.is_confirmed() && (effect.reused_key.is_some() || is_inherited) {
                let entry = LedgerId::of_key(&effect.key(view.task(), step, &name));
                reused.push((entry, ((*step, name), effect.generation)));
            }
        }
    }
    if reused.is_empty() {
        return Ok(BTreeMap::new());
    }
    let entries = view.entries(&view.job()?, reused.iter().map(|(id, _)| id))?;
    let undone = entries.into_iter().filter(|entry| entry.status == EntryStatus::Undone);
    let undone = BTreeSet::from_iter(undone.map(Entry::id));
    Ok(reused.into_iter().filter(|(id, _)| undone.contains(id)).map(|(_, it)| it).collect())
}

/// Returns the other copies that have the receipt of an effect which a rewind undoes. They keep it.
pub(crate) fn forks_with_receipts(
    view: &View,
    effects: &[RewoundEffect],
) -> Result<Vec<TaskId>, DecideError> {
    let undone: Vec<&RewoundEffect> = effects.iter().filter(|it| it.is_undone).collect();
    if undone.is_empty() {
        return Ok(Vec::new());
    }
    let numbers = confirmations_of(view, &undone)?;
    let confirmations = numbers.into_iter().map(|number| view.confirmation(number));
    let confirmations = confirmations.collect::<Result<Vec<_>, _>>()?;
    let Some(oldest) = confirmations.last() else { return Ok(Vec::new()) };
    let mut copies =
        view.copies_with_receipts(confirmations.iter().map(|it| it.key(view.task())))?;
    let mut forks = Fork::inheriting(view.forks()?, oldest.at);
    copies.retain(|it| !forks.contains(it));
    forks.extend(copies);
    Ok(forks)
}

/// For each step and effect name, the progress of its latest generation that is not undone yet.
type ProgressByEffect<'v> = BTreeMap<(&'v StepId, &'v String), Option<UndoProgress>>;

/// Lists all effects that were confirmed while their step had an `undo`.
pub(crate) fn progress_by_effect(view: &View) -> Result<ProgressByEffect<'_>, DecideError> {
    let mut effects = ProgressByEffect::new();
    for number in 1..=require_confirmations(view)? {
        let Confirmation { step, name, .. } = view.confirmation(number)?;
        let progress = effects.entry((step, name)).or_default();
        *progress = Some(match view.get(&Key::Step(step.undo_run(number)))? {
            None => UndoProgress::Possible,
            Some(Record::Step(run)) if !run.is_settled() => UndoProgress::Begun,
            Some(Record::Step(run)) if run.status.skip_reason().is_none() => continue,
            Some(_) => UndoProgress::Impossible,
        });
    }
    Ok(effects)
}

/// Returns when the latest effect that has an undo step was confirmed.
pub(crate) fn last_undone_at(view: &View) -> Result<Option<Time>, DecideError> {
    for number in (1..=require_confirmations(view)?).rev() {
        let confirmation = view.confirmation(number)?;
        if view.get(&Key::Step(confirmation.step.undo_run(number)))?.is_some() {
            return Ok(Some(confirmation.at));
        }
    }
    Ok(None)
}

/// Requests all confirmations and the states of their undo steps. Returns their number.
fn require_confirmations(view: &View) -> Result<u32, DecideError> {
    let last = view.header()?.confirmations;
    view.require((1..=last).map(Key::Confirmation))?;
    let run = |number| Ok(Key::Step(view.confirmation(number)?.step.undo_run(number)));
    view.require((1..=last).map(run).collect::<Result<Vec<_>, DecideError>>()?)?;
    Ok(last)
}

/// Returns the confirmation numbers of all generations of these effects, latest first. Those that
/// already have an undo step are excluded.
fn confirmations_of(view: &View, effects: &[&RewoundEffect]) -> Result<Vec<u32>, DecideError> {
    let last = require_confirmations(view)?;
    let effects: BTreeSet<_> = effects.iter().map(|effect| (&effect.step, &effect.name)).collect();
    let mut numbers = Vec::new();
    for number in (1..=last).rev() {
        let landed = view.confirmation(number)?;
        let is_meant = effects.contains(&(&landed.step, &landed.name));
        if is_meant && view.get(&Key::Step(landed.step.undo_run(number)))?.is_none() {
            numbers.push(number);
        }
    }
    Ok(numbers)
}

/// Returns the steps that are waiting for an undo that an earlier rewind started.
pub(crate) fn open_dependents(view: &View) -> Result<Vec<StepId>, DecideError> {
    let mut waiting = Vec::new();
    if view.header()?.undos == 0 {
        return Ok(waiting);
    }
    for number in 1..=require_confirmations(view)? {
        let run = view.confirmation(number)?.step.undo_run(number);
        match view.get(&Key::Step(run.clone()))? {
            Some(Record::Step(state)) if state.blocks_dependents() => {
                waiting.extend(view.dependents_of(&run)?.into_iter().map(|it| it.step.clone()));
            }
            _ => {}
        }
    }
    Ok(waiting)
}

/// Holds an undo step that has failed permanently. The effect remains until an operator decides.
pub(crate) fn hold_failed_undo(
    view: &View,
    run: &Definition,
    message: &str,
    given: &DecisionContext,
) -> Change {
    let step = run.plan.id.clone();
    let Some(of) = &run.undo_of else {
        let hold = Hold::new(HoldReason::UndoFailed, message, given.now);
        return Change::StepHeld { step, hold };
    };
    let key = of.key(view.task());
    let message = format!("failed to undo effect `{}` of step `{}`: {message}", of.name, of.step);
    let effect = HeldEffect { name: of.name.clone(), key, request_sha256: None, requests: None };
    let hold = Hold::new(HoldReason::UndoFailed, message, given.now);
    Change::StepHeld { step, hold: Hold { effect: Some(effect), ..hold } }
}

/// Starts or restarts the [`UNDO_ALLOWANCE`].
pub(crate) fn start_allowance(now: Time) -> Change {
    Change::UndoAllowed { until: now.after(UNDO_ALLOWANCE) }
}

/// Defines an undo step. It has no failure policy, and is always held for an operator if it fails.
fn undo_step(
    of: &Definition,
    undo: &UndoPlan,
    confirmation: &Confirmation,
    number: u32,
    by_rewind: bool,
) -> Definition {
    let step: StepId = confirmation.step.undo_run(number);
    let queue = undo.queue.clone().unwrap_or_else(|| of.plan.queue.clone());
    let plan = StepPlan {
        with: undo.with.clone(),
        timeout: undo.timeout,
        retry: undo.retry,
        effect: undo.effect.clone(),
        encoding: of.plan.encoding.clone(),
        ..StepPlan::new(step, Uses::Handler(undo.uses.clone()), queue)
    };
    // It needs no approval: requesting the undo is the decision.
    Definition {
        needs_count: 1,
        effects_allowed: of.effects_allowed.clone(),
        undo_of: Some(UndoOf {
            confirmation: number,
            step: confirmation.step.clone(),
            name: confirmation.name.clone(),
            generation: confirmation.generation,
            output_round: confirmation.output_round,
            by_rewind,
            inherited_key: confirmation.inherited_key.clone(),
        }),
        // The receipt is known only now, so its input is always resolved.
        templated: undo.with != Value::Null,
        ..Definition::new(plan)
    }
}

//! Continues tasks after a problem of the store, without repeating the effects that it has lost.

use std::collections::BTreeSet;

use super::attempts::end_attempt;
use super::decision::{Decision, DecisionContext, digest, step_keys};
use super::effects::{self, Intent};
use super::steps::transitions::{self, ReadyReason};
use crate::error::DecideError;
use crate::ids::{StepId, TaskId, WorkerId};
use crate::recovery::{LOST_WORKER, LoggedEffect, StorePause};
use crate::state::event::Change;
use crate::state::hold::{HeldEffect, Hold, HoldReason};
use crate::state::record::{Key, Record, StepStatus, effect_key};
use crate::state::view::{Attempt, View};

#[derive(Clone, Debug, PartialEq)]
pub enum RecoveryCommand {
    /// Make a step ready that has waited for the store.
    Resume(StepId),
    /// Hold a step whose stored data cannot be read.
    HoldUnreadable { step: StepId, why: String },
    /// Record an intent, unless it may repeat one of these effects of its job.
    RecordIntent { at: Attempt, intent: Box<Intent>, lost: LostEffects },
}

/// The effects of a job that none of its steps has accounted for since a recovery.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LostEffects {
    pub effects: Vec<LoggedEffect>,
    /// Those of their tasks that are open, and may still reach them.
    pub open_tasks: BTreeSet<TaskId>,
}

pub(super) fn decide(
    view: &View,
    command: &RecoveryCommand,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    match command {
        RecoveryCommand::Resume(step) => resume(view, step, given),
        RecoveryCommand::HoldUnreadable { step, why } => hold_unreadable(view, step, why, given),
        RecoveryCommand::RecordIntent { at, intent, lost } => intend(view, at, intent, lost, given),
    }
}

fn resume(view: &View, step: &StepId, given: &DecisionContext) -> Result<Decision, DecideError> {
    view.require(step_keys(step))?;
    let (definition, state) = (view.definition(step)?, view.step(step)?);
    let StepStatus::Held { hold } = &state.status else { return Ok(Decision::unchanged()) };
    // Any other hold was for an effect, which the step need not have declared.
    let was_for_all = hold.message == StorePause::Reapplying.message();
    let is_over = given.pause.is_none_or(|it| was_for_all && it < StorePause::Reapplying);
    if hold.reason != HoldReason::Store
        || !is_over
        || !transitions::may_progress(&view.header()?.phase, definition)
    {
        return Ok(Decision::unchanged());
    }
    Ok(transitions::ready(view, definition, &state, given.now, ReadyReason::NextAttempt)?.into())
}

fn hold_unreadable(
    view: &View,
    step: &StepId,
    why: &str,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    view.require(step_keys(step))?;
    if !matches!(view.step(step)?.status, StepStatus::Ready { .. }) {
        return Ok(Decision::unchanged());
    }
    let message = format!("{why}; restore the blob from a backup and retry, or rewind the task");
    end_attempt::hold(view, step, Hold::new(HoldReason::Failures, message, given.now), given)
}

/// Reuses a receipt only for the same key and request. Code that runs again may take another path,
/// so an operator decides about any other effect that resembles a lost one.
fn intend(
    view: &View,
    at: &Attempt,
    intent: &Intent,
    lost: &LostEffects,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let mut decision = effects::intend(view, at, intent, given)?;
    let intended = decision.changes.iter_mut().find_map(|change| match change {
        Change::EffectIntended { generation, intent, .. } => Some((generation, intent)),
        _ => None,
    });
    let Some((generation, record)) = intended else { return Ok(decision) };
    let (step, name, generation) = (at.step.clone(), intent.name.clone(), *generation);
    let earlier = view.effects(&step)?.remove(&name);
    let key = match earlier {
        Some(it) if it.worker.as_str() == LOST_WORKER && !it.is_undone() => {
            return Ok(decision); // an operator has decided
        }
        Some(it) => it.key(view.task(), &step, &name),
        None => effect_key(view.task(), &step, &name, generation),
    };
    let is_known = !view.definition(&step)?.is_opaque(&name);
    let is_same = |it: &&LoggedEffect| {
        is_known && it.id.key == key && it.request_sha256 == record.request_sha256
    };
    if let Some(receipt) = lost.effects.iter().filter(is_same).find_map(|it| it.receipt.clone()) {
        let stored = Key::Receipt(step.clone(), name.clone(), generation);
        decision.changes.push(Change::EffectConfirmed {
            step,
            name,
            generation,
            receipt_sha256: digest(&receipt),
            output_round: None,
            intent: None,
        });
        decision.payloads.push((stored, Record::Payload(receipt)));
        return Ok(decision);
    }
    let similar = match lost.effects.iter().find(|it| it.id.key == key) {
        None => find_similar(view, at, &name, &record.request_sha256, lost)?,
        own => own,
    };
    let Some(similar) = similar else { return Ok(decision) };
    record.worker = WorkerId::new(LOST_WORKER).expect("a valid name");
    let says = describe(similar, &record.request_sha256);
    let message =
        format!("{says}. Check the target system, and answer whether that was this effect");
    (record.target, record.says) = (Some(similar.id.key.clone()), Some(says));
    let effect = Some(HeldEffect { name, key, request_sha256: None, requests: None });
    let hold = Hold { effect, ..Hold::new(HoldReason::UncertainEffect, message, given.now) };
    decision.changes.extend(end_attempt::hold(view, &step, hold, given)?.changes);
    Ok(decision)
}

/// Finds an effect with the same request, or one of the same tool that its own step can no longer
/// account for.
fn find_similar<'l>(
    view: &View,
    at: &Attempt,
    name: &str,
    request_sha256: &str,
    lost: &'l LostEffects,
) -> Result<Option<&'l LoggedEffect>, DecideError> {
    let handler = view.definition(&at.step)?.plan.uses.as_str();
    if let Some(same) =
        lost.effects.iter().find(|it| it.request_sha256 == request_sha256 && it.handler == handler)
    {
        return Ok(Some(same));
    }
    for it in lost.effects.iter().filter(|it| it.handler == handler && it.id.name == name) {
        let is_expected = match it.id.task == *view.task() {
            true if view.get(&Key::Definition(it.id.step.clone()))?.is_none() => false,
            true => view.step(&it.id.step).map(|own| !own.is_settled() && !own.is_withdrawn())?,
            false => lost.open_tasks.contains(&it.id.task),
        };
        if !is_expected {
            return Ok(Some(it));
        }
    }
    Ok(None)
}

fn describe(lost: &LoggedEffect, request_sha256: &str) -> String {
    format!(
        "before the store went back in time, `{}` {} {} request at {} with key {}",
        lost.handler,
        if lost.receipt.is_some() { "sent" } else { "may have sent" },
        if lost.request_sha256 == request_sha256 { "this" } else { "a different" },
        lost.id.intended_at.rfc3339(),
        lost.id.key,
    )
}

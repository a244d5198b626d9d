//! Continues tasks after a problem of the store, without repeating the effects that it has lost.

use super::attempts::end_attempt;
use super::decision::{Decision, DecisionContext, digest, step_keys};
use super::effects::lost::{Candidate, LostEffects, Match, take_key};
use super::effects::{self, Intent};
use super::steps::transitions::{self, ReadyReason};
use crate::error::DecideError;
use crate::ids::StepId;
use crate::recovery::StorePause;
use crate::state::event::{Change, LineageChange, TreeChange};
use crate::state::hold::{Hold, HoldReason};
use crate::state::record::{Key, Record, StepStatus};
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

/// Decides an intent, unless it may repeat a lost effect.
fn intend(
    view: &View,
    at: &Attempt,
    intent: &Intent,
    lost: &LostEffects,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let mut decision = effects::intend(view, at, intent, given)?;
    // After `KeyReused`, the ledger has the effect that this one resends.
    let takes_key = |it: &Change| {
        matches!(it, Change::TreeChanged(TreeChange::Lineage(LineageChange::KeyReused(_))))
    };
    let is_intent = |it: &Change| matches!(it, Change::EffectIntended { .. });
    let position = decision.changes.iter().position(is_intent);
    let Some(position) = position.filter(|_| !decision.changes.iter().any(takes_key)) else {
        return Ok(decision);
    };
    let Change::EffectIntended { generation, intent: record, .. } = &mut decision.changes[position]
    else {
        unreachable!("it has matched above");
    };
    let (step, name, generation) = (&at.step, intent.name.as_str(), *generation);
    match (Candidate { view, step, name, generation, intent: record }).find(lost, given.now)? {
        Some(Match::Key(key)) => {
            let change = take_key(step, name, record, key);
            decision.changes.insert(position, change);
        }
        Some(Match::Receipt(receipt)) => {
            decision.changes.push(Change::EffectConfirmed {
                step: step.clone(),
                name: name.to_owned(),
                generation,
                receipt_sha256: digest(receipt),
                output_round: None,
                intent: None,
            });
            let stored = Key::Receipt(step.clone(), name.to_owned(), generation);
            decision.payloads.push((stored, Record::Payload(receipt.clone())));
        }
        Some(Match::Hold(held)) => {
            let hold;
            (*record, hold) = *held;
            decision.changes.extend(end_attempt::hold(view, step, hold, given)?.changes);
        }
        None => {}
    }
    Ok(decision)
}

//! Lists the effects of failed calls, so that a new call does not repeat them.
//!
//! An uncertain `idempotent` effect leaves its key to a [retry](super::retries). A confirmed one
//! goes into the ledger, which [holds](super::repeats) an identical request. Other classes need no
//! rule, because their calls do not fail while the outcome is unknown.

use serde_json::Value;

use super::requests::args_digest;
use crate::error::DecideError;
use crate::ids::StepId;
use crate::rules::decision::{Decision, digest};
use crate::state::event::{Change, JournalChange, LineageChange, SettledState};
use crate::state::record::{
    CallEnd, CallKind, Effect, EffectClass, EffectStatus, Payload, SkipReason, StepStatus,
};
use crate::state::view::View;

/// Extends any decision that leaves an unsuccessful call with an effect.
pub(crate) fn list(view: &View, decision: &mut Decision) -> Result<(), DecideError> {
    let mut listed = Vec::new();
    for change in &decision.changes {
        let call = match change {
            Change::StepSkipped { reason: SkipReason::Withdrawn, .. } => None,
            Change::StepFailed { step, .. } | Change::StepSkipped { step, .. } => {
                ends_with_effect(view, step, &decision.changes)?.then_some(step)
            }
            Change::StepInherited(it)
                if it.settled.is_some_and(|state| state != SettledState::Succeeded) =>
            {
                let mut effects = view.inherited(&it.step)?.into_iter().flat_map(|it| &it.effects);
                (effects.any(|(_, it)| may_be_repeated(it)) && is_call(view, &it.step)?)
                    .then_some(&it.step)
            }
            // The code does not receive the result of a call that it has cancelled or abandoned.
            Change::StepSucceeded { step, .. } => {
                let is_discarded = view
                    .step(step)
                    .is_ok_and(|it| CallEnd::of(&it).cancellation.is_some() && !it.is_withdrawn());
                (is_discarded && ends_with_effect(view, step, &decision.changes)?).then_some(step)
            }
            Change::JournalChanged(
                JournalChange::Cancelled { call, .. } | JournalChange::Abandoned { call, .. },
            ) => {
                let state = view.step(call)?;
                (state.effects > 0 && matches!(state.status, StepStatus::Succeeded { .. }))
                    .then_some(call)
            }
            // A late receipt, or an operator's.
            Change::EffectConfirmed { step, intent: None, .. } => {
                let state = view.step(step)?;
                let has_ended =
                    matches!(state.status, StepStatus::Failed { .. } | StepStatus::Skipped { .. });
                (has_ended && !state.is_withdrawn() && is_call(view, step)?).then_some(step)
            }
            // The earlier run made several calls for this effect, and the code may repeat them.
            Change::RepeatDecided(it) if it.takes_key && it.earlier.is_retry => Some(&it.step),
            // The result is null, which a model may take for a failure.
            Change::RepeatDecided(it) if it.takes_key => {
                let is_empty = view.latest_receipt_key(&it.earlier)?.is_none();
                let is_inline =
                    view.definition(&it.step).is_ok_and(|it| it.is_call(CallKind::Inline));
                (is_empty && is_inline).then_some(&it.step)
            }
            // The attempt that receives such a receipt would remove the entry again.
            Change::ReceiptReused { step, name, .. } => {
                has_doubtful_receipt(view, step, name)?.then_some(step)
            }
            _ => None,
        };
        if let Some(call) = call.cloned() {
            let args_sha256 = args_digest(view, view.definition(&call)?, &*view.step(&call)?)?;
            listed.push(LineageChange::FailedCallListed { call, args_sha256 }.into());
        }
    }
    decision.changes.extend(listed);
    Ok(())
}

fn is_call(view: &View, step: &StepId) -> Result<bool, DecideError> {
    match view.definition(step) {
        Ok(definition) => Ok(definition.call.is_some()),
        Err(DecideError::Rejected(_)) => Ok(false), // the same decision adds it
        Err(missing) => Err(missing),
    }
}

/// Returns true if a call has taken the receipt of a retry, or a tool has taken an empty one.
fn has_doubtful_receipt(view: &View, step: &StepId, name: &str) -> Result<bool, DecideError> {
    let taken =
        view.effects(step)?.remove(name).filter(|it| it.attempt == 0 && it.reused_key.is_some());
    let Some(Effect { is_retry, status: EffectStatus::Confirmed { receipt_sha256, .. }, .. }) =
        taken
    else {
        return Ok(false);
    };
    let is_empty = receipt_sha256 == digest(&Payload::Inline(Value::Null));
    Ok(is_retry || (is_empty && view.definition(step)?.is_call(CallKind::Inline)))
}

fn may_be_repeated(effect: &Effect) -> bool {
    effect.is_confirmed() || (effect.is_open() && effect.class == EffectClass::Idempotent)
}

fn ends_with_effect(view: &View, step: &StepId, changes: &[Change]) -> Result<bool, DecideError> {
    if !is_call(view, step)? || !view.header()?.phase.allows(view.definition(step)?.step_group()) {
        return Ok(false);
    }
    let is_recorded_now = changes.iter().any(|change| {
        matches!(change, Change::EffectUncertain { step: of, .. }
            | Change::EffectConfirmed { step: of, .. } if of == step)
    });
    Ok(is_recorded_now
        || (view.step(step)?.effects > 0 && view.effects(step)?.values().any(may_be_repeated)))
}

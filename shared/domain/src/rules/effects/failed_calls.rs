//! Lists the effects of failed calls, so that a new call does not repeat them.
//!
//! An uncertain `idempotent` effect leaves its key to a [retry](super::retries). A confirmed one
//! goes into the ledger, which [holds](super::repeats) an identical request. Other classes need no
//! rule, because their calls do not fail while the outcome is unknown.

use super::requests::args_digest;
use crate::error::DecideError;
use crate::ids::StepId;
use crate::rules::decision::Decision;
use crate::state::event::{Change, LineageChange, SettledState};
use crate::state::record::{Effect, EffectClass, SkipReason, StepStatus};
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
            // A late receipt, or an operator's.
            Change::EffectConfirmed { step, intent: None, .. } => {
                let state = view.step(step)?;
                let has_ended =
                    matches!(state.status, StepStatus::Failed { .. } | StepStatus::Skipped { .. });
                (has_ended && !state.is_withdrawn() && is_call(view, step)?).then_some(step)
            }
            // The earlier run made several calls for this effect, and the code may repeat them.
            Change::RepeatDecided(it) if it.takes_key && it.earlier.is_retry => Some(&it.step),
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

//! Records the effects that an operator may have performed instead of a step.
//!
//! Only they know whether they did, so a rerun neither sends nor skips such an effect without a
//! decision.

use serde_json::Value;

use super::assessment::input_digest;
use crate::error::DecideError;
use crate::ids::{StepId, WorkerId};
use crate::rules::decision::{Decision, digest};
use crate::state::event::{Change, IntentRecord};
use crate::state::outcome::FailureClass;
use crate::state::record::{
    Effect, EffectClass, Key, MAIN_EFFECT, Payload, Record, StepState, StepStatus,
};
use crate::state::view::View;

/// The number of a function's latest calls that its manual completion covers. They must fit into
/// one commit.
const CALLS_MAX: u32 = 50;

/// Records the unsent effect of a step that an operator completes with `output`. A function has no
/// effects of its own, so those of its failed calls are recorded, without a result.
pub(crate) fn record(
    view: &View,
    step: &StepId,
    output: &Payload,
) -> Result<Decision, DecideError> {
    let state = view.step(step)?;
    if !view.definition(step)?.plan.function {
        let confirmed = unsent(view, step)?.map(|it| it.confirmed(output, Some(state.round)));
        return Ok(Vec::from_iter(confirmed).into());
    }
    let mut decision = Decision::unchanged();
    let Some(function) = &state.function else { return Ok(decision) };
    let calls = view.journal(step, function.length.saturating_sub(CALLS_MAX)..u32::MAX)?;
    view.require_steps(calls.iter().copied())?;
    let receipt = Payload::Inline(Value::Null);
    for call in calls {
        if has_failed(&*view.step(call)?)
            && let Some(effect) = unsent(view, call)?
        {
            let key = Key::Receipt(call.clone(), effect.name.clone(), effect.generation);
            decision.payloads.push((key, Record::Payload(receipt.clone())));
            decision.changes.push(effect.confirmed(&receipt, None));
        }
    }
    Ok(decision)
}

/// Returns true for a step that has run and failed. Nobody wants the effect of a rejected or
/// cancelled one.
fn has_failed(state: &StepState) -> bool {
    matches!(state.status, StepStatus::Failed { class, .. }
        if !matches!(class, Some(FailureClass::Rejected | FailureClass::Cancelled)))
}

/// An effect that a step was meant to send.
struct UnsentEffect {
    step: StepId,
    name: String,
    generation: u32,
    class: EffectClass,
    request_sha256: String,
}

/// Returns a step's declared effect unless it has a receipt, or else one that its handler has
/// failed to send.
fn unsent(view: &View, step: &StepId) -> Result<Option<UnsentEffect>, DecideError> {
    let (definition, state) = (view.definition(step)?, view.step(step)?);
    let class = definition.plan.effect_class();
    if class == EffectClass::None && state.effects == 0 {
        return Ok(None);
    }
    let effects = view.effects(step)?;
    if class != EffectClass::None && !effects.values().any(|it| it.is_confirmed() || it.is_open()) {
        return Ok(Some(UnsentEffect {
            step: step.clone(),
            name: MAIN_EFFECT.to_owned(),
            generation: effects.get(MAIN_EFFECT).map_or(1, |effect| effect.generation),
            class,
            request_sha256: input_digest(view, definition, &state)?,
        }));
    }
    let failed = effects.into_iter().filter(|(_, it)| !it.is_confirmed() && !it.is_open());
    Ok(failed.max_by_key(|(_, it)| it.intended_at).map(|(name, effect)| {
        let Effect { generation, class, request_sha256, .. } = effect;
        UnsentEffect { step: step.clone(), name, generation, class, request_sha256 }
    }))
}

impl UnsentEffect {
    fn confirmed(self, receipt: &Payload, output_round: Option<u32>) -> Change {
        let Self { step, name, generation, class, request_sha256 } = self;
        let intent = Some(IntentRecord {
            class,
            request_sha256,
            stored: false,
            attempt: 0,
            worker: WorkerId::new("operator").expect("a valid name"),
            principal: None,
            target: None,
            says: Some("completed by an operator".to_owned()),
            is_manual: true,
        });
        let receipt_sha256 = digest(receipt);
        Change::EffectConfirmed { step, name, generation, receipt_sha256, output_round, intent }
    }
}

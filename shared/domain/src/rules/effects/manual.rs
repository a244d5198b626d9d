//! Records the effects that an operator may have performed instead of a step.
//!
//! Only they know whether they did, so a rerun neither sends nor skips such an effect without a
//! decision.

use serde_json::Value;

use super::assessment::input_digest;
use crate::error::{CommandRejection, DecideError};
use crate::ids::{StepId, WorkerId};
use crate::rules::decision::{Decision, digest};
use crate::state::event::{Change, IntentRecord};
use crate::state::outcome::FailureClass;
use crate::state::record::{
    Effect, EffectClass, Key, MAIN_EFFECT, Payload, Record, StepGroup, StepState, StepStatus,
    TaskState,
};
use crate::state::view::View;

/// The most unsent effects that one manual completion covers. They must fit into one commit.
const EFFECTS_MAX: usize = 50;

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
    record_failed(view, failed_calls(view, step)?)
}

/// Records the unsent effects of a failed task, because an operator is completing a step above it.
pub(crate) fn record_task(view: &View) -> Result<Decision, DecideError> {
    if view.header()?.state != TaskState::Failed {
        return Ok(Decision::unchanged());
    }
    let steps = view.definitions()?.into_iter().filter(|it| it.step_group() == StepGroup::Main);
    record_failed(view, failed(view, steps.map(|it| &it.plan.id).collect())?)
}

/// Returns the steps whose child tasks an operator stands in for if they complete `step` now.
pub(crate) fn covered_parent_steps(view: &View, step: &StepId) -> Result<Vec<StepId>, DecideError> {
    view.require_steps([step])?;
    let is_open = matches!(&view.step(step)?.status,
        StepStatus::Held { hold } if hold.reason.accepts_manual_output());
    let mut steps = if is_open { failed_calls(view, step)? } else { return Ok(Vec::new()) };
    steps.push(step);
    steps.retain(|it| view.step(it).is_ok_and(|state| state.children.is_some()));
    Ok(steps.into_iter().cloned().collect())
}

fn failed_calls<'v>(view: &'v View, step: &StepId) -> Result<Vec<&'v StepId>, DecideError> {
    let length = view.step(step)?.function.as_ref().map_or(0, |function| function.length);
    match length {
        0 => Ok(Vec::new()),
        _ => failed(view, view.journal(step, 0..length)?),
    }
}

fn failed<'v>(view: &View, mut steps: Vec<&'v StepId>) -> Result<Vec<&'v StepId>, DecideError> {
    view.require_steps(steps.iter().copied())?;
    steps.retain(|step| view.step(step).is_ok_and(|state| has_failed(&state)));
    Ok(steps)
}

fn record_failed(view: &View, steps: Vec<&StepId>) -> Result<Decision, DecideError> {
    let (mut decision, receipt) = (Decision::unchanged(), Payload::Inline(Value::Null));
    view.require(steps.iter().map(|step| Key::Effects((*step).clone())))?;
    for step in steps {
        if let Some(effect) = unsent(view, step)? {
            if decision.changes.len() == EFFECTS_MAX {
                let why = format!(
                    "is one of more than {EFFECTS_MAX} failed side effects that completing the \
                     task by hand would cover; retry the task, or cancel it"
                );
                return Err(CommandRejection::StepNotSteerable { step: step.clone(), why }.into());
            }
            let key = Key::Receipt(step.clone(), effect.name.clone(), effect.generation);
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
    if state.is_settled() && effects.values().any(|it| it.is_manual && it.is_confirmed()) {
        return Ok(None);
    }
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
        let operator = WorkerId::new("operator").expect("a valid name");
        let intent = Some(IntentRecord {
            says: Some("completed by an operator".to_owned()),
            is_manual: true,
            ..IntentRecord::without_attempt(class, &request_sha256, operator)
        });
        let receipt_sha256 = digest(receipt);
        Change::EffectConfirmed { step, name, generation, receipt_sha256, output_round, intent }
    }
}

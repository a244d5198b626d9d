//! Determines the state of a step's side effects when an attempt ends.

use super::holds::uncertain;
use crate::error::DecideError;
use crate::ids::StepId;
use crate::rules::attempts::running;
use crate::rules::decision::{DecisionContext, digest};
use crate::state::event::{Change, IntentRecord};
use crate::state::hold::Hold;
use crate::state::outcome::{EffectResult, Failure};
use crate::state::record::{
    Claim, Definition, Effect, EffectClass, EffectStatus, Effects, Key, MAIN_EFFECT, Record,
    StepState,
};
use crate::state::view::{Attempt, View};
use crate::time::Time;

/// The consequences of an unsuccessful attempt for the step's effects.
#[derive(Default)]
pub(crate) struct EffectAssessment {
    /// Changes to the step's effects.
    pub changes: Vec<Change>,
    /// The records that accompany `changes`.
    pub payloads: Vec<(Key, Record)>,
    /// A hold that an operator must resolve before the step can run again.
    pub hold: Option<Hold>,
    /// The earliest start of the next attempt.
    pub not_before: Option<Time>,
    /// The hold to apply if no attempt is left to check the effect.
    pub uncertain_hold: Option<Hold>,
}

/// Assesses a step's effects after an unsuccessful attempt.
pub(crate) fn assess_effects(
    view: &View,
    step: &StepId,
    claim: &Claim,
    failure: &Failure,
    given: &DecisionContext,
) -> Result<EffectAssessment, DecideError> {
    let (definition, state) = (view.definition(step)?, view.step(step)?);
    let mut after = EffectAssessment::default();
    if state.effects == 0 && definition.plan.effect_class() != EffectClass::Idempotent {
        return Ok(after); // no intent was recorded, and the claim does not imply one
    }
    let effects = match state.effects {
        0 => Effects::new(),
        _ => view.effects(step)?,
    };
    let ended = EndedAttempt { view, definition, state: &state, effects: &effects, claim };
    let is_reported = ended.apply_reported_effect(&failure.effect, &mut after)?;
    let open = effects.iter().filter(|(_, effect)| effect.is_open());
    for (name, effect) in open.filter(|(name, _)| !is_reported || *name != MAIN_EFFECT) {
        let hold = || Some(uncertain(view, step, name, effect, given.now));
        match effect.class {
            EffectClass::Irreversible => after.hold = after.hold.take().or_else(hold),
            EffectClass::Checkable => {
                after.uncertain_hold = after.uncertain_hold.take().or_else(hold)
            }
            EffectClass::None | EffectClass::Idempotent => {}
        }
        after.not_before = after.not_before.max(Some(effect.settled_by));
    }
    Ok(after)
}

/// Returns the time until which an attempt may send without a new intent. For an idempotent effect,
/// the claim is the intent, so that is its expiry. Otherwise it is the end of the latest send
/// window.
pub(crate) fn send_deadline(
    view: &View,
    definition: &Definition,
    state: &StepState,
    claim: &Claim,
) -> Result<Option<Time>, DecideError> {
    let effects = match state.effects {
        0 => Effects::new(),
        _ => view.effects(&definition.plan.id)?,
    };
    let kept = effects.get(MAIN_EFFECT).is_some_and(Effect::is_confirmed);
    if definition.plan.effect_class() == EffectClass::Idempotent && !kept {
        return Ok(Some(claim.expires_at));
    }
    let own = |effect: &&Effect| {
        effect.attempt == claim.attempt && effect.status == EffectStatus::InFlight
    };
    let windows = effects.values().filter(own).map(|effect| effect.send_before);
    Ok(windows.max().map(|window| window.min(claim.expires_at)))
}

/// An attempt that has ended, with its step's records.
struct EndedAttempt<'a> {
    view: &'a View,
    definition: &'a Definition,
    state: &'a StepState,
    effects: &'a Effects,
    claim: &'a Claim,
}

impl EndedAttempt<'_> {
    /// Applies the attempt's report on the step's declared effect. Returns false if the report is
    /// inconclusive, for example because an earlier attempt may also have sent the request.
    fn apply_reported_effect(
        &self,
        end: &EffectResult,
        after: &mut EffectAssessment,
    ) -> Result<bool, DecideError> {
        let (definition, claim) = (self.definition, self.claim);
        let step = definition.plan.id.clone();
        let main = self.effects.get(MAIN_EFFECT);
        let by_claim = definition.plan.effect_class() == EffectClass::Idempotent;
        let own = main.is_some_and(|main| main.is_open() && main.attempt == claim.attempt);
        let fresh = main.is_none_or(|main| !main.is_open() && !main.is_confirmed());
        let generation = main.map_or(1, |main| main.generation);
        let name = MAIN_EFFECT.to_owned();
        match end {
            EffectResult::NotApplied(how)
                if (own && !main.is_some_and(|main| main.repeated)) || (by_claim && fresh) =>
            {
                let how = *how;
                after.changes.push(Change::EffectNotApplied { step, name, generation, how });
                Ok(true)
            }
            EffectResult::Confirmed(receipt)
                if own || (by_claim && main.is_none_or(|main| !main.is_confirmed())) =>
            {
                let intent = match own {
                    true => None,
                    false => Some(claimed(self.view, definition, self.state, claim)?),
                };
                let key = Key::Receipt(step.clone(), name.clone(), generation);
                let receipt_sha256 = digest(receipt);
                let output_round = None;
                after.payloads.push((key, Record::Payload(receipt.clone())));
                after.changes.push(Change::EffectConfirmed {
                    step,
                    name,
                    generation,
                    receipt_sha256,
                    output_round,
                    intent,
                });
                Ok(true)
            }
            EffectResult::Unknown if by_claim && fresh => {
                let intent = claimed(self.view, definition, self.state, claim)?;
                after.changes.push(Change::EffectUncertain { step, generation, intent });
                Ok(false)
            }
            EffectResult::NotApplied(_) | EffectResult::Confirmed(_) | EffectResult::Unknown => {
                Ok(false)
            }
        }
    }
}

/// Builds the intent that a claim implies for a step whose declared effect is idempotent.
pub(super) fn claimed(
    view: &View,
    definition: &Definition,
    state: &StepState,
    claim: &Claim,
) -> Result<IntentRecord, DecideError> {
    let labels = view.effect_labels(&definition.plan, state.round)?;
    Ok(IntentRecord {
        class: definition.plan.effect_class(),
        request_sha256: input_digest(view, definition, state)?,
        stored: false,
        attempt: claim.attempt,
        worker: claim.worker.clone(),
        principal: Some(claim.principal.clone()),
        target: labels.target,
        says: labels.says,
        is_manual: false,
        key: None,
    })
}

/// Returns the digest of the request that a step makes with its resolved input.
pub(super) fn input_digest(
    view: &View,
    definition: &Definition,
    state: &StepState,
) -> Result<String, DecideError> {
    Ok(digest(&*definition.request(view.step_input(definition, state)?)))
}

/// Confirms the declared effect of a successful attempt. Returns an error message instead if
/// another of the step's effects is unresolved.
pub(crate) fn confirmed_with(
    view: &View,
    at: &Attempt,
    output_sha256: &str,
) -> Result<Result<Option<Change>, String>, DecideError> {
    let (definition, state) = (view.definition(&at.step)?, view.step(&at.step)?);
    let class = definition.plan.effect_class();
    if state.effects == 0 && class != EffectClass::Idempotent {
        return Ok(Ok(None));
    }
    let effects = match state.effects {
        0 => Effects::new(),
        _ => view.effects(&at.step)?,
    };
    let open = effects.iter().find(|(name, effect)| *name != MAIN_EFFECT && effect.is_unresolved());
    if let Some((name, _)) = open {
        return Ok(Err(format!(
            "the attempt ended while the outcome of effect `{name}` was unknown"
        )));
    }
    let main = effects.get(MAIN_EFFECT);
    let intent = match (class, main) {
        (EffectClass::None, _) => return Ok(Ok(None)),
        (_, Some(effect)) if effect.is_confirmed() => return Ok(Ok(None)), // its receipt was kept
        (EffectClass::Idempotent, _) => {
            let claim = view.claim(&at.step)?.ok_or_else(|| running::fenced(at))?;
            Some(claimed(view, definition, &state, claim)?)
        }
        (EffectClass::Checkable | EffectClass::Irreversible, Some(effect)) if effect.is_open() => {
            None
        }
        (EffectClass::Checkable | EffectClass::Irreversible, _) => return Ok(Ok(None)),
    };
    Ok(Ok(Some(Change::EffectConfirmed {
        step: at.step.clone(),
        name: MAIN_EFFECT.to_owned(),
        generation: main.map_or(1, |effect| effect.generation),
        receipt_sha256: output_sha256.to_owned(),
        output_round: Some(state.round),
        intent,
    })))
}

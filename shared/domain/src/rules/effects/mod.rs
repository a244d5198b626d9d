//! The lifecycle of a side effect: intent, receipt, and recovery from an unknown outcome.
//!
//! ```text
//!            intend                 confirm
//!   (none) ─────────▶ in flight ─────────────▶ confirmed ──(send_also)──▶ not applied,
//!                      │      │ retract                                     generation + 1
//!       attempt ends,  │      └──────────────▶ not applied ──(intend)──▶ in flight
//!       nothing known  ▼                           ▲
//!                  uncertain ──(check, answer)─────┴──▶ confirmed
//! ```
//!
//! Receipts are accepted in every phase, because fencing an attempt cannot reverse its effects.

pub(crate) mod assessment;
pub(crate) mod holds;
pub(crate) mod ledger;
pub(crate) mod lost;
pub(crate) mod manual;
pub(crate) mod repeats;
pub(crate) mod requests;
pub(crate) mod superseded;
pub(crate) mod undo;

use self::holds::uncertain;
use self::ledger::{Judgement, NewEffect, Verdict};
use super::steps::transitions::ReadyReason;
use crate::error::{CommandRejection, DecideError};
use crate::ids::{StepId, WorkerId};
use crate::rules::admission;
use crate::rules::admission::{Sending, Stage};
use crate::rules::attempts::end_attempt;
use crate::rules::attempts::running;
use crate::rules::decision::{Decision, DecisionContext, digest};
use crate::rules::steps::transitions;
use crate::state::event::{Change, IntentRecord};
use crate::state::hold::HoldReason;
use crate::state::record::{
    Definition, EFFECTS_MAX, Effect, EffectClass, EffectStatus, Effects, Key, MAIN_EFFECT,
    NotAppliedReason, Payload, Phase, Record, StepState,
};
use crate::state::view::{Attempt, View};
use crate::time::Span;
use assessment::input_digest;

/// A side effect that an attempt is about to send.
#[derive(Clone, Debug, PartialEq)]
pub struct Intent {
    /// The effect's name within its step.
    pub name: String,
    pub class: EffectClass,
    /// The exact request. `None` means the step's resolved input.
    pub request: Option<Payload>,
    /// The digest of `request`. Ignored if that is `None`.
    pub request_sha256: String,
    /// How long from now the request may be sent.
    pub window: Span,
    /// How long the request may take once it is sent.
    pub request_timeout: Span,
    /// The person or resource that the effect acts on.
    pub target: Option<String>,
    /// A description of the effect.
    pub says: Option<String>,
}

/// The attempt that reports on an effect. It has either recorded the intent or checked the effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EffectReporter {
    pub step: StepId,
    pub name: String,
    pub attempt: u32,
    /// The epoch in which the attempt started.
    pub epoch: u32,
    pub worker: WorkerId,
}

/// Decides an intent. The caller then reads the step's effects to learn whether it may send.
pub(super) fn intend(
    view: &View,
    at: &Attempt,
    intent: &Intent,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    view.require([Key::Effects(at.step.clone())])?;
    let (_, state) = view.attempt(at)?;
    let definition = view.definition(&at.step)?;
    let sha256 = match &intent.request {
        Some(_) => intent.request_sha256.clone(),
        None => input_digest(view, definition, &state)?,
    };
    let new = NewEffect {
        step: definition,
        state: &state,
        name: &intent.name,
        class: intent.class,
        input: view.step_input(definition, &state)?,
        request: intent.request.as_ref(),
        request_sha256: &sha256,
    };
    let Judgement { verdict, notes } = ledger::judge(view, new)?;
    let recorded = record_intent(view, at, intent, new, verdict, given);
    let is_new = match &recorded {
        Ok(decision) => {
            decision.changes.iter().any(|it| matches!(it, Change::EffectIntended { .. }))
        }
        Err(DecideError::MissingRecords(_)) => return recorded,
        Err(DecideError::Rejected(_)) => false,
    };
    let is_repeat = matches!(verdict, Verdict::Take(_) | Verdict::Wait(_) | Verdict::Hold(_));
    let stage = Stage::Intent(Sending { at, name: new.name, class: new.class, is_new, is_repeat });
    if let Err(instead) = admission::admit(view, definition, &state, stage, given)? {
        return Ok(instead);
    }
    let mut decision = recorded?;
    if !decision.changes.is_empty() {
        decision.payloads.extend(notes);
    }
    Ok(decision)
}

/// Decides a permitted intent by the ledger's verdict.
fn record_intent(
    view: &View,
    at: &Attempt,
    intent: &Intent,
    new: NewEffect<'_>,
    verdict: Verdict<'_>,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let refuse = |why: &str| Err(rejected(at, intent, why.to_owned()));
    let effects = view.effects(&at.step)?;
    let own = effects.get(new.name);
    let sha256 = new.request_sha256.to_owned();
    let is_changed =
        own.is_some_and(|own| own.attempt == at.attempt && own.request_sha256 != sha256);
    let held = |why: &str, hold| {
        running::end_at_intent(
            view,
            at,
            why,
            vec![Change::StepHeld { step: at.step.clone(), hold }],
        )
    };
    let send = |mut changes: Vec<Change>| {
        view.require([Key::Request(at.step.clone(), intent.name.clone(), at.attempt)])?;
        let mut decision =
            intended(view, at, intent, repeats::set_aside(view, new)?.generation, sha256.clone())?;
        changes.append(&mut decision.changes);
        Ok(Decision { changes, ..decision })
    };
    match (verdict, own) {
        (_, None) if effects.len() >= EFFECTS_MAX => {
            refuse(&format!("a step can have at most {EFFECTS_MAX} effects"))
        }
        (Verdict::Own { is_stale }, Some(own)) if own.is_confirmed() => {
            match holds::of_own(view, new, own, is_stale, given.now)? {
                Some(hold) => held("its effect already happened with a different request", hold),
                None => Ok(Vec::from_iter(is_stale.then(|| repeats::reuse_own(new))).into()),
            }
        }
        (Verdict::Own { .. }, Some(own)) if own.attempt != at.attempt => {
            resolve_repeat(view, at, intent, own, sha256, given)
        }
        (Verdict::Own { .. }, Some(_)) if is_changed => {
            refuse("this attempt already sent a different request with this name")
        }
        // This is a retry after a lost response.
        (Verdict::Own { .. }, Some(_)) => Ok(Decision::unchanged()),
        // A request is stored under its attempt number, and that record is immutable.
        _ if is_changed => {
            refuse("this attempt already recorded a different request with this name")
        }
        (Verdict::Own { .. } | Verdict::Send, _) => send(repeats::set_aside(view, new)?.changes),
        (Verdict::Retry(entry), _) => send(repeats::take_key(view, new, entry)?),
        (Verdict::Take(entry), _) => repeats::take_receipt(view, new, entry),
        (Verdict::Wait(entry), _) => end_attempt::hold(
            view,
            &at.step,
            holds::waiting(view, entry, given.now, given.now),
            given,
        ),
        (Verdict::Hold(entry), _) => {
            held(repeats::MAY_REPEAT, holds::of_repeat(view, new, entry, given.now)?)
        }
    }
}

fn rejected(at: &Attempt, intent: &Intent, why: String) -> DecideError {
    CommandRejection::EffectRejected { step: at.step.clone(), name: intent.name.clone(), why }
        .into()
}

/// Decides an intent that an earlier attempt may already have sent, according to its class. If the
/// earlier request was different, only an operator can determine whether it happened.
fn resolve_repeat(
    view: &View,
    at: &Attempt,
    intent: &Intent,
    effect: &Effect,
    sha256: String,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    if effect.class == EffectClass::Irreversible || effect.request_sha256 != sha256 {
        let hold = uncertain(view, &at.step, &intent.name, effect, given.now);
        let held = Change::StepHeld { step: at.step.clone(), hold };
        return running::end_at_intent(view, at, "its effect is uncertain", vec![held]);
    }
    if given.now < effect.settled_by {
        let later = Change::RetryScheduled { step: at.step.clone(), due: effect.settled_by };
        let why = "an earlier request may still be in flight";
        return running::end_at_intent(view, at, why, vec![later]);
    }
    match effect.class {
        EffectClass::Checkable => Ok(Decision::unchanged()), // the attempt checks first
        EffectClass::None | EffectClass::Idempotent | EffectClass::Irreversible => {
            intended(view, at, intent, effect.generation, sha256)
        }
    }
}

fn intended(
    view: &View,
    at: &Attempt,
    intent: &Intent,
    generation: u32,
    sha256: String,
) -> Result<Decision, DecideError> {
    let claim = view.claim(&at.step)?.ok_or_else(|| running::fenced(at))?;
    let fact = IntentRecord {
        class: intent.class,
        request_sha256: sha256,
        stored: intent.request.is_some(),
        attempt: at.attempt,
        worker: at.worker.clone(),
        principal: Some(claim.principal.clone()),
        target: intent.target.clone(),
        says: intent.says.clone(),
        is_manual: false,
        key: None,
    };
    let change = Change::EffectIntended {
        step: at.step.clone(),
        name: intent.name.clone(),
        generation,
        intent: fact,
        window: intent.window,
        request_timeout: intent.request_timeout,
    };
    let key = Key::Request(at.step.clone(), intent.name.clone(), at.attempt);
    let payloads = intent.request.iter().map(|request| {
        let record = Record::Payload(request.clone());
        (key.clone(), record)
    });
    Ok(Decision { changes: vec![change], payloads: payloads.collect() })
}

/// Records a receipt. Idempotent, and accepted in every phase.
pub(super) fn confirm(
    view: &View,
    by: &EffectReporter,
    receipt: &Payload,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let effect = reported_effect(view, by)?;
    match effect.status {
        EffectStatus::Confirmed { .. } => return Ok(Decision::unchanged()),
        EffectStatus::InFlight
        | EffectStatus::Uncertain { .. }
        | EffectStatus::NotApplied { .. } => {}
    }
    if view.is_resent_elsewhere(&by.step, &by.name, &effect)? {
        return Ok(Decision::unchanged());
    }
    let (step, name) = (by.step.clone(), by.name.clone());
    let confirmed = Change::EffectConfirmed {
        step: step.clone(),
        name: name.clone(),
        generation: effect.generation,
        receipt_sha256: digest(receipt),
        output_round: None,
        intent: None,
    };
    let mut changes = vec![confirmed];
    changes.extend(released(view, &step, &name, true, given)?);
    let key = Key::Receipt(step, name, effect.generation);
    Ok(Decision { changes, payloads: vec![(key, Record::Payload(receipt.clone()))] })
}

/// Retracts an intent whose effect is known not to have happened.
pub(super) fn retract(
    view: &View,
    by: &EffectReporter,
    how: NotAppliedReason,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let effect = reported_effect(view, by)?;
    if !effect.is_open() {
        return Ok(Decision::unchanged());
    }
    // Without a check, an attempt only knows what it sent itself. An earlier attempt may have sent
    // the effect under the same key.
    let knows = match how {
        NotAppliedReason::Checked => true,
        NotAppliedReason::NotSent
        | NotAppliedReason::Refused
        | NotAppliedReason::Answered
        | NotAppliedReason::Undone
        | NotAppliedReason::Moved => {
            effect.worker == by.worker && effect.attempt == by.attempt && !effect.repeated
        }
    };
    if !knows {
        let (step, name) = (by.step.clone(), by.name.clone());
        let why = "an earlier attempt may have sent it; run its check first".to_owned();
        return Err(CommandRejection::EffectRejected { step, name, why }.into());
    }
    let (step, name) = (by.step.clone(), by.name.clone());
    let generation = effect.generation;
    let mut changes = vec![Change::EffectNotApplied { step, name, generation, how }];
    changes.extend(made_own(&by.step, &by.name, &effect));
    changes.extend(released(view, &by.step, &by.name, false, given)?);
    if effect.origin.is_some() && by.name == MAIN_EFFECT {
        changes.extend(restart_under_new_key(view, by, given)?);
    }
    Ok(changes.into())
}

/// Gives this task's key to an inherited effect that did not happen. Otherwise its next request
/// would count as the other task's, and neither task could undo it.
pub(crate) fn made_own(step: &StepId, name: &str, effect: &Effect) -> Option<Change> {
    let (step, name, generation) = (step.clone(), name.to_owned(), effect.generation);
    let reopened =
        Change::EffectReopened { step, name, generation, is_ruled_out: true, is_set_aside: false };
    effect.origin.is_some().then_some(reopened)
}

/// Replaces a running attempt, because its claim has the earlier key of the declared effect.
fn restart_under_new_key(
    view: &View,
    by: &EffectReporter,
    given: &DecisionContext,
) -> Result<Vec<Change>, DecideError> {
    let EffectReporter { step, attempt, epoch, worker, .. } = by.clone();
    let at = Attempt { step, attempt, epoch, worker };
    if running::held_claim(view, &at).is_err() || running::is_closing(&view.header()?.phase) {
        return Ok(Vec::new());
    }
    let (definition, state) = (view.definition(&at.step)?, view.step(&at.step)?);
    let next = StepState { attempt: state.attempt + 1, ..state.into_owned() };
    let ready = transitions::ready(view, definition, &next, given.now, ReadyReason::NextAttempt)?;
    let why = "the inherited effect did not happen, so it is sent under this task's key";
    Ok(running::end_at_intent(view, &at, why, vec![ready])?.changes)
}

/// Returns the effect, if the reporter recorded its intent or currently holds the step's claim.
fn reported_effect(view: &View, by: &EffectReporter) -> Result<Effect, DecideError> {
    let step = || by.step.clone();
    view.require([Key::Header, Key::Gate, Key::Definition(step()), Key::Step(step())])?;
    view.require([Key::Claim(step()), Key::Effects(step())])?;
    view.header()?;
    view.definition(&by.step)?;
    let unknown = || CommandRejection::EffectRejected {
        step: by.step.clone(),
        name: by.name.clone(),
        why: "this attempt has not recorded the effect".to_owned(),
    };
    let effect = view.effects(&by.step)?.remove(&by.name).ok_or_else(unknown)?;
    let holds = view.claim(&by.step)?.is_some_and(|claim| {
        claim.worker == by.worker && claim.attempt == by.attempt && claim.epoch == by.epoch
    });
    let own = effect.worker == by.worker && effect.attempt == by.attempt;
    if own || holds { Ok(effect) } else { Err(unknown().into()) }
}

/// Releases a step that was held only because this effect was uncertain, and a task whose
/// completion was held for the same reason.
pub(super) fn released(
    view: &View,
    step: &StepId,
    name: &str,
    confirmed: bool,
    given: &DecisionContext,
) -> Result<Vec<Change>, DecideError> {
    let mut changes = Vec::new();
    let (definition, state) = (view.definition(step)?, view.step(step)?);
    let wanted = transitions::may_progress(&view.header()?.phase, definition);
    let rest = other_unresolved(view, step, name)?;
    if let crate::state::record::StepStatus::Held { hold } = &state.status
        && hold.reason == HoldReason::UncertainEffect
        && wanted
    {
        let next = rest.iter().find(|(_, effect)| effect.class == EffectClass::Irreversible);
        changes.push(match next {
            Some((name, effect)) => {
                let hold = uncertain(view, step, name, effect, given.now);
                Change::StepHeld { step: step.clone(), hold }
            }
            None => match confirmed
                .then(|| release_after_confirmation(view, definition, &state, name, given))
            {
                Some(hold) => hold?,
                None => {
                    transitions::ready(view, definition, &state, given.now, ReadyReason::Restarted)?
                }
            },
        });
    }
    changes.extend(release_verification(view, step, name)?);
    Ok(changes)
}

/// Makes a held step ready once its effect is confirmed, unless it would now send a different
/// request.
fn release_after_confirmation(
    view: &View,
    definition: &Definition,
    state: &StepState,
    name: &str,
    given: &DecisionContext,
) -> Result<Change, DecideError> {
    let step = &definition.plan.id;
    let effects = view.effects(step)?;
    if let Some(effect) = effects.get(name).filter(|_| name == MAIN_EFFECT) {
        let input = view.step_input(definition, state)?;
        let request_sha256 = &digest(&*definition.request(input));
        if *request_sha256 != effect.request_sha256 {
            let new = NewEffect {
                step: definition,
                state,
                name,
                class: effect.class,
                input,
                request: None,
                request_sha256,
            };
            let hold = holds::changed(view, new, effect, given.now)?;
            return Ok(Change::StepHeld { step: step.clone(), hold });
        }
    }
    transitions::ready(view, definition, state, given.now, ReadyReason::Restarted)
}

/// Returns the step's other unresolved effects.
fn other_unresolved(view: &View, step: &StepId, name: &str) -> Result<Effects, DecideError> {
    let mut effects = view.effects(step)?;
    effects.retain(|other, effect| other != name && effect.is_unresolved());
    Ok(effects)
}

/// Releases a `verification` hold once the last effect is resolved, so that the check runs again.
fn release_verification(
    view: &View,
    step: &StepId,
    name: &str,
) -> Result<Option<Change>, DecideError> {
    let unresolved = view.effects(step)?.get(name).is_some_and(Effect::is_unresolved);
    let header = view.header()?;
    if !unresolved || header.effects_unresolved > 1 || header.phase != Phase::Main {
        return Ok(None);
    }
    let reason = HoldReason::Verification;
    let held = view.gate()?.holds.iter().any(|hold| hold.reason == reason);
    Ok(held.then_some(Change::TaskReleased { reason, by: None }))
}

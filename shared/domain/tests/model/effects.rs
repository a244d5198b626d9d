//! Side effects: workers record an intent, send the request, and may receive a response. The model
//! also tracks the external system's state, which the domain's rules cannot see.
//!
//! ```text
//! Begun ──intend──▶ Intended ──send──▶ Answered ──▶ a success, or a late receipt
//!   ▲  └──intend──▶ Asking               Unanswered ──▶ a failure, outcome unknown
//!   └───not there───┘  └──there──▶ Answered
//! ```
//!
//! A step whose effect is idempotent sends without an intent: its claim is the intent.

use std::sync::Arc;

use standfast_domain::ids::StepId;
use standfast_domain::rules::{Command, EffectReporter, Intent};
use standfast_domain::state::hold::{Answer, HoldReason};
use standfast_domain::state::outcome::FailureClass;
use standfast_domain::state::record::{
    Effect, EffectClass, EffectStatus, Key, MAIN_EFFECT, NotAppliedReason, Payload, Record,
    StepStatus,
};
use standfast_domain::time::Span;
use standfast_domain::time::Time;

use super::actions::{ModelAction, name};
use super::rules::{ModelRule, RuleViolation};
use super::scenario::{ModelScenario, ObservedEvent};
use super::state::{HandlerResult, ModelState, WorkerAttempt};

/// How long after its intent an effect may be sent. It is longer than a claim, so that a worker can
/// still send after its claim has expired.
const WINDOW: Span = Span::from_secs(40);
/// How long a request may take.
const REQUEST: Span = Span::from_secs(5);

/// An attempt's progress with its effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum SendStage {
    /// Nothing was sent, and nothing may be sent before the intent is recorded.
    Begun,
    /// The intent is recorded, and the effect may be sent until its window closes.
    Intended,
    /// The effect was sent, but no response arrived.
    Unanswered,
    /// The effect happened: the worker has the receipt, or knows that one is stored.
    Answered,
    /// An earlier attempt may have sent the effect, so it must be checked first.
    Asking,
}

/// The external system's record of a step's effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct ExternalState {
    /// How many times it was sent.
    pub sent: u8,
    /// How many resends an operator has allowed.
    pub resends_allowed: u8,
    /// Whether the effect has happened.
    pub happened: bool,
}

impl ModelScenario {
    /// Returns the class of a step's effect.
    pub fn class(&self, step: &StepId) -> EffectClass {
        let plan = &self.submission.plan;
        if let Some((of, _)) = step.undo_target() {
            let mut undos = plan.steps.iter().filter(|own| own.id == of);
            let effect = undos.find_map(|own| own.undo.as_ref()?.effect.as_ref());
            return effect.map_or(EffectClass::None, |effect| effect.class);
        }
        let own = plan.steps.iter().chain(&plan.finally).find(|own| own.id == *step);
        own.map_or(EffectClass::None, |own| own.effect_class())
    }

    /// Lists what a worker may do about its effect before its attempt ends.
    pub fn of_effect(
        &self,
        state: &ModelState,
        worker: usize,
        run: &WorkerAttempt,
        deeds: &mut Vec<ModelAction>,
    ) {
        let class = self.class(&run.step);
        let faults = state.left.faults > 0;
        let send = |heard| ModelAction::Send { worker, heard };
        let may_send = match run.stage {
            SendStage::Begun => class == EffectClass::Idempotent,
            SendStage::Intended => state.now < run.send_before,
            SendStage::Unanswered | SendStage::Answered | SendStage::Asking => false,
        };
        if may_send {
            deeds.push(send(true));
            deeds.extend(faults.then(|| send(false)));
        }
        match run.stage {
            SendStage::Begun if class.needs_known_outcome() => {
                deeds.push(ModelAction::Intend { worker })
            }
            SendStage::Answered if class.needs_known_outcome() && !is_held(state, worker, run) => {
                deeds.push(ModelAction::Confirm { worker });
            }
            SendStage::Asking => deeds.push(ModelAction::CheckEffect { worker }),
            SendStage::Begun
            | SendStage::Intended
            | SendStage::Unanswered
            | SendStage::Answered => {}
        }
    }

    /// Lists how an attempt may end now.
    pub fn ends(&self, state: &ModelState, run: &WorkerAttempt) -> Vec<HandlerResult> {
        let class = self.class(&run.step);
        let failures = self.fails.iter().filter(|_| state.left.failures > 0);
        let failures = failures.map(|class| HandlerResult::Failure(*class));
        match run.stage {
            SendStage::Begun if class == EffectClass::None => {
                failures.chain([HandlerResult::Success]).collect()
            }
            SendStage::Begun => failures.collect(),
            SendStage::Intended if state.now >= run.send_before => {
                vec![HandlerResult::Failure(FailureClass::Retryable)]
            }
            SendStage::Intended => failures.collect(),
            SendStage::Unanswered => vec![HandlerResult::Failure(FailureClass::Timeout)],
            SendStage::Answered => vec![HandlerResult::Success],
            SendStage::Asking => Vec::new(),
        }
    }

    /// Returns a worker's next effect action under fair scheduling, if any.
    pub fn fair_effect_action(
        &self,
        state: &ModelState,
        worker: usize,
        run: &WorkerAttempt,
    ) -> Option<ModelAction> {
        let mut deeds = Vec::new();
        self.of_effect(state, worker, run, &mut deeds);
        deeds.into_iter().next()
    }

    /// Records a worker's intent, and derives its next stage from the stored effect.
    pub fn intend(&self, next: &mut ModelState, worker: usize) {
        let run = next.workers[worker].clone().expect("the worker has an attempt");
        let intent = Intent {
            name: MAIN_EFFECT.to_owned(),
            class: self.class(&run.step),
            request: None,
            request_sha256: String::new(),
            window: WINDOW,
            request_timeout: REQUEST,
            target: None,
            says: None,
        };
        let at = self.attempt(next, worker);
        let command = Command::RecordIntent { at: at.clone(), intent: Box::new(intent) };
        let said = self.report_attempt(next, worker, &at, &command);
        if said.is_err() || !is_held(next, worker, &run) {
            return; // rejected, or the attempt was ended immediately
        }
        let Some(effect) = effect(next, &run.step) else { return };
        let (stage, send_before) = match &effect.status {
            EffectStatus::Confirmed { .. } => (SendStage::Answered, run.send_before),
            EffectStatus::InFlight if effect.attempt == run.attempt => {
                (SendStage::Intended, effect.send_before)
            }
            EffectStatus::InFlight | EffectStatus::Uncertain { .. } => {
                (SendStage::Asking, run.send_before)
            }
            EffectStatus::NotApplied { .. } => return,
        };
        next.workers[worker] = Some(WorkerAttempt { stage, send_before, ..run });
    }

    /// Sends a worker's effect, which always reaches the external system.
    pub fn send(&self, next: &mut ModelState, worker: usize, heard: bool) {
        let run = next.workers[worker].as_mut().expect("the worker has an attempt");
        run.stage = if heard { SendStage::Answered } else { SendStage::Unanswered };
        let step = run.step.clone();
        next.left.faults -= u8::from(!heard);
        let outside = next.external_effects.entry(step.clone()).or_default();
        outside.happened = true;
        if self.class(&step) == EffectClass::Idempotent {
            return; // it may be resent with the same key
        }
        outside.sent += 1;
        let ExternalState { sent, resends_allowed: allowed, .. } = *outside;
        if sent > 1 {
            self.observe(ObservedEvent::SentAgain);
        }
        if sent > 1 + allowed {
            let why = format!("the effect of `{step}` is sent {sent} times");
            next.broken = Some(RuleViolation { rule: ModelRule::Sends, why });
        }
    }

    /// Reports a receipt after the worker has lost its claim.
    pub fn confirm(&self, next: &mut ModelState, worker: usize) {
        let run = next.workers[worker].take().expect("the worker has an attempt");
        let held = |state: &ModelState| {
            let mut steps = state.statuses().filter(|(step, _)| **step == run.step);
            steps.any(|(_, status)| match status {
                StepStatus::Held { hold } => hold.reason == HoldReason::UncertainEffect,
                _ => false,
            })
        };
        let was = held(next);
        let receipt = Payload::Inline(serde_json::Value::Null);
        let command = Command::ConfirmEffect { by: speaker(worker, &run), receipt };
        if self.execute(next, worker, &command) == Ok(true) && was && !held(next) {
            self.observe(ObservedEvent::ReceiptEndsHold);
        }
    }

    /// Checks whether an effect happened, and reports the result.
    pub fn check_effect(&self, next: &mut ModelState, worker: usize) {
        let run = next.workers[worker].clone().expect("the worker has an attempt");
        let happened = next.external_effects.get(&run.step).is_some_and(|outside| outside.happened);
        let by = speaker(worker, &run);
        let receipt = Payload::Inline(serde_json::Value::Null);
        let (command, stage) = match happened {
            true => (Command::ConfirmEffect { by, receipt }, SendStage::Answered),
            false => {
                (Command::RetractEffect { by, how: NotAppliedReason::Checked }, SendStage::Begun)
            }
        };
        let said = self.execute(next, worker, &command);
        next.workers[worker] = said.is_ok().then_some(WorkerAttempt { stage, ..run });
    }
}

/// Returns the time after which none of a step's effects can still be in flight.
pub fn settled_by(state: &ModelState, step: &StepId) -> Time {
    match state.records.get(&Key::Effects(step.clone())).map(|kept| &kept.record) {
        Some(Record::Effects(effects)) => {
            effects.values().map(|effect| effect.settled_by).max().unwrap_or(state.now)
        }
        _ => state.now,
    }
}

/// Lists an operator's answers for uncertain effects, which are accepted in every phase.
pub fn answers(state: &ModelState, deeds: &mut Vec<ModelAction>) {
    for (key, kept) in state.records.iter() {
        let (Key::Effects(step), Record::Effects(effects)) = (key, &kept.record) else { continue };
        let claimed = state.claims().any(|(own, _)| own == step);
        if !claimed && effects.values().any(Effect::is_open) {
            let answer = |answer| ModelAction::Answer { step: Some(step.clone()), answer };
            deeds.extend([Answer::Happened, Answer::NotHappened].map(answer));
        }
    }
}

/// Checks that a confirmed effect stays confirmed within its generation.
pub fn confirmed_is_final(state: &ModelState) -> Result<(), RuleViolation> {
    for (step, generation) in state.receipts.iter() {
        let Some(effect) = effect(state, step) else { continue };
        if effect.generation == *generation && !effect.is_confirmed() {
            let why = format!("the confirmed effect of `{step}` became {:?}", effect.status);
            return Err(RuleViolation { rule: ModelRule::Receipts, why });
        }
    }
    Ok(())
}

/// Records that an effect is confirmed, and checks that this happens only once.
pub fn mark_confirmed(
    state: &mut ModelState,
    step: &StepId,
    generation: u32,
) -> Result<(), RuleViolation> {
    match Arc::make_mut(&mut state.receipts).insert((step.clone(), generation)) {
        true => Ok(()),
        false => {
            let why = format!("the effect of `{step}` is confirmed twice");
            Err(RuleViolation { rule: ModelRule::Receipts, why })
        }
    }
}

/// Records that an operator has allowed one resend of an effect.
pub fn mark_resend_allowed(state: &mut ModelState, step: &StepId) {
    state.external_effects.entry(step.clone()).or_default().resends_allowed += 1;
}

fn effect<'a>(state: &'a ModelState, step: &StepId) -> Option<&'a Effect> {
    match state.get(&Key::Effects(step.clone())) {
        Some(Record::Effects(effects)) => effects.get(MAIN_EFFECT),
        _ => None,
    }
}

fn is_held(state: &ModelState, worker: usize, run: &WorkerAttempt) -> bool {
    state.claims().any(|(step, claim)| {
        *step == run.step && claim.attempt == run.attempt && claim.worker == name(worker)
    })
}

fn speaker(worker: usize, run: &WorkerAttempt) -> EffectReporter {
    let (step, effect) = (run.step.clone(), MAIN_EFFECT.to_owned());
    let (attempt, epoch) = (run.attempt, run.epoch);
    EffectReporter { step, name: effect, attempt, epoch, worker: name(worker) }
}

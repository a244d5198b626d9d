//! Reads a step that asks for a `once` key.

use crate::error::DecideError;
use crate::flow::once::{OnceHolder, OnceTicket};
use crate::ids::{StepId, TaskId};
use crate::rules::decision::{digest, step_keys};
use crate::rules::effects::requests;
use crate::rules::steps::transitions;
use crate::state::record::{
    Effect, EffectClass, Effects, Key, MAIN_EFFECT, OnceAnswer, StepStatus, effect_key,
};
use crate::state::view::View;
use crate::time::Span;

/// A step with `once`, and the request that it would send now.
#[derive(Clone, Debug)]
pub struct Contender {
    pub ticket: OnceTicket,
    /// Whether it is ready and unclaimed.
    pub is_claimable: bool,
    /// Its turn at its limits, which every permit names.
    pub turn: u32,
    pub(super) handler: String,
    pub(super) request_sha256: String,
    /// The request as an operator sees it.
    pub(super) request: String,
    /// A closure has no stored request, so equal digests prove nothing.
    pub(super) is_closure: bool,
    pub(super) is_idempotent: bool,
    pub(super) period: Option<Span>,
    pub(super) effects: Effects,
    /// An operator's answer for this round and request.
    pub(super) answer: Option<OnceAnswer>,
}

impl Contender {
    /// Returns `None` for a step without `once`.
    pub fn read(view: &View, step: &StepId) -> Result<Option<Self>, DecideError> {
        let keys = [Key::Header, Key::Gate, Key::Effects(step.clone())];
        view.require(keys.into_iter().chain(step_keys(step)))?;
        let (header, definition, state) =
            (view.header()?, view.definition(step)?, view.step(step)?);
        let Some(once) = definition.plan.once() else { return Ok(None) };
        let request_sha256 = request_digest(view, step)?;
        let answer = state.once_answer.as_deref();
        let answer = answer.filter(|it| it.round == state.round);
        Ok(Some(Self {
            ticket: ticket(view, step)?,
            is_claimable: matches!(state.status, StepStatus::Ready { .. })
                && view.claim(step)?.is_none()
                && transitions::may_progress(&header.phase, definition),
            turn: state.turn(),
            handler: definition.plan.uses.as_str().to_owned(),
            request: requests::find(view, None, step, MAIN_EFFECT, &request_sha256)?
                .unwrap_or_default(),
            is_closure: definition.is_closure(),
            is_idempotent: definition.plan.effect_class() == EffectClass::Idempotent,
            period: once.period,
            effects: view.effects(step)?,
            answer: answer.filter(|it| it.request_sha256 == request_sha256).cloned(),
            request_sha256,
        }))
    }

    /// Returns the idempotency key under which its next claim would send.
    pub(super) fn claim_key(&self) -> String {
        let OnceTicket { task, step, .. } = &self.ticket;
        match self.effects.get(MAIN_EFFECT) {
            Some(main) => main.key(task, step, MAIN_EFFECT),
            None => effect_key(task, step, MAIN_EFFECT, 1),
        }
    }

    /// Describes it as the holder of a key under which it has sent nothing yet.
    pub(super) fn holder(&self, job: &TaskId) -> OnceHolder {
        // An effect with another request was sent under another key, or before it had one.
        let first = |effect: &Effect| {
            let is_other = effect.is_confirmed() && effect.sent_sha256() != self.request_sha256;
            effect.generation + u32::from(is_other)
        };
        let generations = self.effects.iter().map(|(name, effect)| (name.clone(), first(effect)));
        OnceHolder {
            ticket: self.ticket.clone(),
            job: job.clone(),
            handler: self.handler.clone(),
            request_sha256: self.request_sha256.clone(),
            period: self.period,
            generations: generations.filter(|(_, first)| *first > 1).collect(),
            claim_key: self.is_idempotent.then(|| self.claim_key()),
        }
    }
}

pub(super) fn ticket(view: &View, step: &StepId) -> Result<OnceTicket, DecideError> {
    let (state, once) = (view.step(step)?, view.definition(step)?.plan.once());
    Ok(OnceTicket {
        task: view.task().clone(),
        created_at: view.header()?.created_at,
        step: step.clone(),
        epoch: view.gate()?.epoch,
        round: state.round,
        attempt: state.attempt,
        terms_sha256: digest(&(once, request_digest(view, step)?)),
    })
}

fn request_digest(view: &View, step: &StepId) -> Result<String, DecideError> {
    let definition = view.definition(step)?;
    let input = transitions::current_input(view, definition, &*view.step(step)?)?;
    Ok(digest(&*definition.request(&input)))
}

//! Finds the effects that a step has already sent, for its approver or an operator.

use serde_json::Value;

use crate::canonical::digest_of;
use crate::error::DecideError;
use crate::ids::StepId;
use crate::plan::EffectClass;
use crate::rules::effects::ledger::{NewEffect, Verdict, judge, taker};
use crate::rules::once;
use crate::state::event::{Change, Event};
use crate::state::ledger::{EarlierEffect, EntryStatus, Job};
use crate::state::record::{Definition, Key, MAIN_EFFECT, is_declared};
use crate::state::view::View;

/// What is known by now about the effect that a held step may repeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EarlierOutcome {
    Confirmed,
    Uncertain,
    /// It did not happen, or was undone.
    NotApplied,
}

/// Returns the outcome of an effect, which may have been reported after its hold was created.
pub fn earlier_outcome(
    view: &View,
    earlier: &EarlierEffect,
) -> Result<EarlierOutcome, DecideError> {
    Ok(match view.entry_of_key(&earlier.key)?.map(|entry| entry.status) {
        Some(EntryStatus::Confirmed) => EarlierOutcome::Confirmed,
        Some(EntryStatus::NotSent | EntryStatus::Undone) => EarlierOutcome::NotApplied,
        Some(EntryStatus::Open) | None => EarlierOutcome::Uncertain,
    })
}

/// Returns true if another step of its run has taken the effect that a held step may repeat.
pub fn is_taken(view: &View, step: &StepId, earlier: &EarlierEffect) -> Result<bool, DecideError> {
    view.require([Key::Definition(step.clone()), Key::Step(step.clone())])?;
    let Some(entry) = view.entry_of_key(&earlier.key)? else { return Ok(false) };
    Ok(taker(view, view.definition(step)?, &*view.step(step)?, entry)?.is_some())
}

/// The earlier effects of a step that is waiting to run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EarlierEffects {
    /// The keys of its own confirmed effects, or of another step's with the same request.
    pub keys: Vec<String>,
    /// Whether one of them may have the request that it is about to make.
    pub is_repeated: bool,
    /// The key of the effect for which the ledger would delay or hold it, or that it would retry.
    pub related: Vec<String>,
}

impl EarlierEffects {
    /// Adds the effect that any task has sent under the step's `once` key.
    pub fn add_once(&mut self, verdict: Option<once::Verdict>) {
        let (keys, key) = match verdict {
            Some(once::Verdict::Receipt { key, .. }) => {
                self.is_repeated = true;
                (&mut self.keys, key)
            }
            Some(once::Verdict::Resend(key) | once::Verdict::Hold(once::Conflict { key, .. })) => {
                (&mut self.related, key)
            }
            Some(once::Verdict::Acquire(_) | once::Verdict::Wait(_)) | None => return,
        };
        if !keys.contains(&key) {
            keys.push(key);
        }
    }
}

/// Returns the earlier effects of a step that would run with `input`.
pub fn earlier_effects(
    view: &View,
    step: &Definition,
    input: &Value,
) -> Result<EarlierEffects, DecideError> {
    let (id, class) = (&step.plan.id, step.plan.effect_class());
    view.require([Key::Step(id.clone()), Key::Effects(id.clone())])?;
    let own = view.effects(id)?;
    let confirmed = || own.iter().filter(|(_, effect)| effect.is_confirmed());
    let keys = Vec::from_iter(confirmed().map(|(name, it)| it.key(view.task(), id, name)));
    // Only a declared effect has a request that is known before the step runs.
    let is_repeated = confirmed().any(|(name, _)| !is_declared(name));
    let mut earlier = EarlierEffects { keys, is_repeated, related: Vec::new() };
    if class == EffectClass::None {
        earlier.is_repeated = !earlier.keys.is_empty();
        return Ok(earlier);
    }
    let name = own.keys().find(|name| is_declared(name)).map_or(MAIN_EFFECT, String::as_str);
    let request_sha256 = &digest_of(&*step.request(input));
    let state = &*view.step(id)?;
    let new = NewEffect { step, state, name, class, input, request: None, request_sha256 };
    match judge(view, new)?.verdict {
        Verdict::Own { .. } => {
            earlier.is_repeated |= confirmed()
                .any(|(_, it)| step.call.is_none() || it.sent_sha256() == request_sha256);
        }
        Verdict::Send => {}
        Verdict::Take(entry) | Verdict::Hold(entry)
            if entry.status == EntryStatus::Confirmed
                && entry.request_sha256 == *request_sha256 =>
        {
            earlier.keys.push(entry.key.clone());
            earlier.is_repeated = true;
        }
        Verdict::Take(entry)
        | Verdict::Retry(entry)
        | Verdict::Wait(entry)
        | Verdict::Hold(entry) => {
            earlier.related.push(entry.key.clone());
        }
    }
    Ok(earlier)
}

/// Returns the sentences that tell an approver which effects of a step have already happened.
/// `events` are those of the commit that asks for the approval.
pub(crate) fn sent_effects_note(
    view: &View,
    step: &StepId,
    events: &[Event],
) -> Result<String, DecideError> {
    // The ledger of a new job is empty, and has another ID each time that the commit is decided.
    let is_new = events.iter().any(|it| matches!(it.change, Change::TaskSubmitted { .. }));
    if is_new && view.job()? == Job::of_root(view.task(), view.header()?.created_at) {
        return Ok(String::new());
    }
    view.require([Key::Definition(step.clone()), Key::Step(step.clone())])?;
    let (definition, state) = (view.definition(step)?, view.step(step)?);
    if state.effects == 0 && definition.plan.effect.is_none() {
        return Ok(String::new());
    }
    let keys = earlier_effects(view, definition, view.step_input(definition, &state)?)?.keys;
    Ok(match keys.is_empty() {
        true => String::new(),
        false => format!(". Already sent: {}. Approving does not repeat it", keys.join(", ")),
    })
}

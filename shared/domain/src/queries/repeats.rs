//! Finds the effects that a step has already sent, for its approver or an operator.

use serde_json::Value;

use crate::canonical::digest_of;
use crate::error::DecideError;
use crate::plan::EffectClass;
use crate::rules::effects::{related, retries};
use crate::state::record::Definition;
use crate::state::superseded::SupersededEffect;
use crate::state::view::{ReportedOutcome, View};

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
    earlier: &SupersededEffect,
) -> Result<EarlierOutcome, DecideError> {
    Ok(match view.reported_outcome(earlier)? {
        Some(ReportedOutcome::NotApplied) => EarlierOutcome::NotApplied,
        None if earlier.receipt.is_none() => EarlierOutcome::Uncertain,
        Some(ReportedOutcome::Confirmed { .. }) | None => EarlierOutcome::Confirmed,
    })
}

/// The earlier effects of a step that is waiting to run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EarlierEffects {
    /// The keys of its own confirmed effects, or of another step's with the same request.
    pub keys: Vec<String>,
    /// Whether one of them may have the request that it is about to make.
    pub is_repeated: bool,
    /// Otherwise, the keys of other effects with a similar request, whose results the code has not
    /// received.
    pub related: Vec<String>,
}

/// Returns the earlier effects of a step that would run with `input`.
pub fn earlier_effects(
    view: &View,
    definition: &Definition,
    input: &Value,
) -> Result<EarlierEffects, DecideError> {
    let (step, request_sha256) = (&definition.plan.id, digest_of(&*definition.request(input)));
    let mut own = view.effects(step)?;
    own.retain(|_, effect| effect.is_confirmed());
    let mut keys = Vec::from_iter(own.iter().map(|(name, it)| it.key(view.task(), step, name)));
    // Only the declared effect of a call has a request that is known before the step runs.
    let is_known = definition.call.is_some() && definition.plan.effect_class() != EffectClass::None;
    let is_repeated = own.values().any(|it| !is_known || it.sent_sha256() == request_sha256);
    if is_repeated || definition.call.is_none() {
        return Ok(EarlierEffects { keys, is_repeated, related: Vec::new() });
    }
    let handler = definition.plan.uses.as_str();
    let same = view
        .outstanding_effects(|it| it.handler == handler && it.request_sha256 == request_sha256)?;
    for entry in same {
        if view.latest_receipt_key(&entry)?.is_some() {
            keys.push(entry.key);
            return Ok(EarlierEffects { keys, is_repeated: true, related: Vec::new() });
        }
    }
    if let Some(unrecorded) = retries::succeeded_key(view, definition, &request_sha256)? {
        keys.push(unrecorded);
        return Ok(EarlierEffects { keys, is_repeated: true, related: Vec::new() });
    }
    let related = related::keys(view, definition, input)?.into_iter();
    let related = related.filter(|it| !keys.contains(it)).collect();
    Ok(EarlierEffects { keys, is_repeated: false, related })
}

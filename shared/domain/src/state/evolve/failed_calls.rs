//! Lists the effects of failed calls, and passes their keys on to retries.

use super::{effects, retry_keys, superseded};
use crate::error::DecideError;
use crate::ids::StepId;
use crate::state::event::KeyReused;
use crate::state::record::{EffectClass, FailedCall, KeyHolder, MAIN_EFFECT, RequestId, RetryKey};
use crate::state::superseded::{Match, Superseded, shard_of};
use crate::state::view::View;
use crate::time::Time;

/// Lists a call's confirmed effects in the ledger, and its uncertain idempotent ones as retry keys.
pub(super) fn listed(
    view: &mut View,
    step: &StepId,
    args_sha256: Option<&str>,
    at: Time,
) -> Result<(), DecideError> {
    let Some(function) = view.definition(step)?.called_by().cloned() else { return Ok(()) };
    let is_cleanup = function.is_cleanup();
    let call = view.step(step)?.position.map(|position| FailedCall { function, position });
    let mut effects = view.work_of(std::slice::from_ref(step))?.effects;
    // The entry of a rewind also holds a changed request, so it stays as it is.
    let ledger = view.superseded_shard(shard_of(step))?.map_or(&[][..], |list| &list.effects);
    effects.retain(|new| {
        !new.is_manual && !ledger.iter().any(|old| old.sender.is_none() && old.key == new.key)
    });
    for effect in &mut effects {
        effect.args_sha256 = args_sha256.filter(|_| effect.name == MAIN_EFFECT).map(str::to_owned);
        effect.exact_only = effect.args_sha256.is_none();
    }
    let uncertain = effects.extract_if(.., |it| it.receipt.is_none());
    let uncertain = uncertain.filter(|it| it.class == EffectClass::Idempotent && call.is_some());
    let keys = Vec::from_iter(
        uncertain
            .map(|it| RetryKey { call: call.clone(), ..RetryKey::of_entry(&it, view.task(), at) }),
    );
    keys.iter().try_for_each(|it| view.unmark_key(&it.holder()))?;
    retry_keys::add(view, &keys)?;
    if effects.is_empty() || is_cleanup {
        return Ok(());
    }
    superseded::add(view, Superseded { effects, ..Superseded::default() })
}

pub(super) fn key_reused(view: &mut View, event: &KeyReused, at: Time) -> Result<(), DecideError> {
    let handler = view.definition(&event.step)?.plan.uses.as_str();
    let request = RequestId::new(handler, &event.name, &event.intent.request_sha256);
    retry_keys::remove(view, [(request, event.key.as_str())])?;
    if let Some(entry) = &event.entry {
        view.record_match(entry, Match::Taken)?;
    }
    view.unmark_key(&KeyHolder::new(view.task(), &event.step, &event.key))?;
    effects::take_key(view, event, at)
}

/// A child task returns the key that it had taken into a hold, if no operator has decided.
pub(super) fn keys_listed(view: &mut View, keys: &[RetryKey]) -> Result<(), DecideError> {
    let held = keys.iter().filter(|it| it.hold.is_some() && !it.has_succeeded);
    let held = Vec::from_iter(held.map(RetryKey::holder));
    view.require(held.iter().map(KeyHolder::record))?;
    held.iter().try_for_each(|it| view.unmark_key(it))?;
    retry_keys::add(view, keys)
}

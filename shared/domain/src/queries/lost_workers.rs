//! Decides which attempts of a disconnected worker end before their claims expire.

use crate::error::DecideError;
use crate::ids::{StepId, WorkerId};
use crate::plan::EffectClass;
use crate::state::record::Key;
use crate::state::view::View;
use crate::time::Time;

/// Returns true if the worker has not renewed the attempt since it disconnected, and running it
/// again does no harm even if the worker is still alive.
pub fn may_retry_early(
    view: &View,
    step: &StepId,
    worker: &WorkerId,
    disconnected_at: Time,
) -> Result<bool, DecideError> {
    let Some(claim) = view.claim(step)?.filter(|it| it.worker == *worker) else { return Ok(false) };
    let (plan, state) = (&view.definition(step)?.plan, view.step(step)?);
    let has_effect =
        state.effects > 0 || plan.effect.as_ref().is_some_and(|it| it.class != EffectClass::None);
    if has_effect
        || claim.permit.is_some()
        || claim.expires_at > disconnected_at.after(claim.length)
        || state.charged + 1 >= plan.retry.max_attempts
    {
        return Ok(false);
    }
    // A live worker would abandon the calls of a function that it has lost.
    let open = state.function.as_ref().map_or(&[][..], |it| &it.open);
    view.require(open.iter().cloned().map(Key::Claim))?;
    view.require_steps(open)?;
    for call in open {
        if view.claim(call)?.is_some_and(|it| it.worker == *worker)
            && !may_retry_early(view, call, worker, disconnected_at)?
        {
            return Ok(false);
        }
    }
    Ok(true)
}

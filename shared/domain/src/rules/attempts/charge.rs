//! Determines what an attempt that reports its outcome is charged.

use super::running::assumed_cost;
use crate::amounts::Amounts;
use crate::error::DecideError;
use crate::ids::StepId;
use crate::state::outcome::{EffectResult, FailureClass, Outcome};
use crate::state::record::{Claim, HANDLER_EFFECT, MAIN_EFFECT};
use crate::state::view::View;

/// The errors with which the SDKs report that a call was never made.
const NO_CALL_ERRORS: [&str; 2] = ["LimitReached", "NotSent"];

/// Returns the reported cost, and the assumed cost of each meter that the report omits. Otherwise a
/// handler that never reports could spend without limit.
pub(super) fn charge(
    view: &View,
    step: &StepId,
    claim: &Claim,
    outcome: &Outcome,
    reported: &Amounts,
) -> Result<Amounts, DecideError> {
    let assumed = assumed_cost(view.definition(step)?, claim);
    let is_free = assumed.is_empty() || was_refused(outcome) || reuses_receipt(view, step, claim)?;
    Ok(reported.or(&if is_free { Amounts::default() } else { assumed }))
}

/// Returns true for a failure that came before the paid work.
fn was_refused(outcome: &Outcome) -> bool {
    let Outcome::Failed(failure) = outcome else { return false };
    let error = failure.error.as_ref().and_then(|error| error.type_name.as_deref());
    failure.class == FailureClass::RateLimited
        || matches!(failure.effect, EffectResult::NotApplied(_))
        || error.is_some_and(|error| NO_CALL_ERRORS.contains(&error))
}

/// Returns true if the attempt only reused the receipt of its step's declared effect.
fn reuses_receipt(view: &View, step: &StepId, claim: &Claim) -> Result<bool, DecideError> {
    if view.step(step)?.effects == 0 {
        return Ok(false);
    }
    let effects = view.effects(step)?;
    let mut declared = [MAIN_EFFECT, HANDLER_EFFECT].into_iter().filter_map(|it| effects.get(it));
    Ok(declared.any(|effect| {
        effect.is_confirmed() && (effect.attempt != claim.attempt || effect.origin.is_some())
    }))
}

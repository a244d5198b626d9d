//! Decides which open calls a replay has to make again.

use crate::error::DecideError;
use crate::ids::StepId;
use crate::plan::{StepPlan, Uses};
use crate::state::record::CallKind;
use crate::state::view::View;

/// Returns true if a build must make an open call again in order to adopt its function.
pub(super) fn must_be_repeated(view: &View, call: &StepId) -> Result<bool, DecideError> {
    let definition = view.definition(call)?;
    Ok(!is_native_timer(&definition.plan)
        && !definition.is_call(CallKind::Value)
        && !view.step(call)?.is_kept)
}

/// Returns true for the call by which an SDK makes a timer of its language durable. A replay does
/// not repeat it.
fn is_native_timer(call: &StepPlan) -> bool {
    let is_duration =
        |part: &str| part.strip_suffix("ms").is_some_and(|it| it.parse::<u64>().is_ok());
    let parts = Vec::from_iter(call.id.as_str().split('.'));
    call.uses == Uses::Timer
        && parts.windows(2).any(|pair| match pair[0] {
            "asyncio" => pair[1].starts_with("timer-"),
            first => first == "timer" && is_duration(pair[1]),
        })
}

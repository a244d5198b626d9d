//! Decides whether the approval steps upstream cover a step that is about to start.
//!
//! The decision is made from stored facts when the step is released, so it does not depend on which
//! command changed them. A step that is not covered is held for approval of its own exact input.

pub(crate) mod ask;
pub(crate) mod audience;
pub(crate) mod corrections;
mod coverage;
pub(crate) mod escalate;
pub(crate) mod forecast;
pub(crate) mod guards;
mod reads;
pub(crate) mod standing;

use std::collections::BTreeMap;

pub use self::coverage::has_replaced_approved_output;
pub(super) use self::coverage::{renewal, renewal_at_intent, renewal_to_resend};
pub(super) use self::guards::approvers;
pub use self::guards::{child_guards, is_guard};
pub use self::reads::StepReads;
use self::reads::with_added_guards;
use crate::error::DecideError;
use crate::plan::Uses;
use crate::rules::decision::digest;
use crate::state::record::{Definition, Key, SkipReason, StepGroup, StepStatus};
use crate::state::view::View;

/// The maximum number of artifacts that an approval request lists. More share one digest.
const ARTIFACTS_LISTED_MAX: usize = 20;

/// Returns true if a step must be skipped because it needs an approval that was not granted or a
/// wait that expired, and its `if` does not branch on that.
pub(super) fn is_denied(
    view: &View,
    definition: &Definition,
    reads: &StepReads,
) -> Result<bool, DecideError> {
    let header = view.header()?;
    if header.skipped + header.failed == 0 || definition.step_group() != StepGroup::Main {
        return Ok(false);
    }
    let mut needs = view.needs_of(definition)?;
    needs.retain(|need| !reads.in_condition.contains(*need));
    for need in with_added_guards(view, needs)? {
        let of_need = view.definition(need)?;
        let is_denied = match view.step(need)?.last_settled().0 {
            StepStatus::Succeeded { .. } => false,
            StepStatus::Skipped { reason: SkipReason::Expired, .. } => true,
            StepStatus::Skipped { reason: SkipReason::Need, .. } if !of_need.guards.is_empty() => {
                true
            }
            _ => matches!(of_need.plan.uses, Uses::Approval(_)),
        };
        if is_denied {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the digests of the artifacts that a step receives from its needs, and of its
/// workspace evidence.
pub(super) fn artifacts(
    view: &View,
    definition: &Definition,
) -> Result<BTreeMap<String, String>, DecideError> {
    let needs = view.needs_of(definition)?;
    view.require(needs.iter().map(|need| Key::Artifacts((*need).clone())))?;
    let mut digests = BTreeMap::new();
    for need in needs {
        let artifacts = view.artifacts(need)?.iter();
        digests.extend(artifacts.map(|it| (format!("{need}/{}", it.name), it.sha256.clone())));
    }
    if digests.len() > ARTIFACTS_LISTED_MAX {
        digests = BTreeMap::from([(format!("{} artifacts", digests.len()), digest(&digests))]);
    }
    digests.extend(super::workspace::evidence(view, definition)?);
    Ok(digests)
}

//! Decides whether a step may use the child tasks that a rewind has adopted.

use crate::error::DecideError;
use crate::state::event::{Change, LineageChange};
use crate::state::record::{ChildrenState, Definition, RewoundChildren};
use crate::state::view::{View, call_digest};

/// Withdraws the adoption if another call had started those tasks. Call IDs shift when the code
/// changes, so the new call would otherwise return the result for another input.
pub(super) fn withdraw_if_changed(
    view: &View,
    definition: &Definition,
    children: Option<&ChildrenState>,
) -> Result<Option<Change>, DecideError> {
    let adopted = children.filter(|it| it.rewound == Some(RewoundChildren::Adopted));
    // A rewind does not adopt the open tasks of a call.
    let Some(adopted) = adopted.filter(|it| definition.call.is_some() && it.open() == 0) else {
        return Ok(None);
    };
    let step = &definition.plan.id;
    let earlier = view.definition_at(step, adopted.round_before)?;
    let is_changed = call_digest(&earlier.plan) != call_digest(&definition.plan);
    Ok(is_changed.then(|| LineageChange::AdoptionWithdrawn { call: step.clone() }.into()))
}

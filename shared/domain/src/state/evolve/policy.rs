//! Applies a change of a step's policy.

use super::owner;
use crate::error::DecideError;
use crate::state::event::PolicyChange;
use crate::state::record::{Key, Record};
use crate::state::view::View;

pub(super) fn changed(view: &mut View, change: &PolicyChange) -> Result<(), DecideError> {
    let PolicyChange { step, policy, voids_approval } = change;
    let mut definition = view.definition(step)?.clone();
    let before = definition.policy();
    definition.original_policy.get_or_insert_with(|| Box::new(before));
    definition.set_policy(*policy.clone());
    view.put(Key::Definition(step.clone()), Some(Record::Definition(Box::new(definition))))?;
    view.edit_header(|header| header.policy_changes += 1)?;
    if !voids_approval {
        return Ok(());
    }
    for approver in policy.approval.iter().flat_map(|request| request.approvers()) {
        owner::add_approver(view, approver)?;
    }
    // The next release evaluates the new description.
    let description = Key::Description(step.clone(), view.step(step)?.round);
    if view.get(&description)?.is_some() {
        view.put(description, None)?;
    }
    view.edit_step(step, |state| {
        state.inputs_given = state.last_modified_input();
        state.ask = None;
        state.is_exempt = false;
    })
}

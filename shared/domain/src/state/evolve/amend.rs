//! Applies amendments to a running task.

use crate::error::DecideError;
use crate::state::event::{Amendment, Event};
use crate::state::record::{GivenInput, Key, Ownership, Record};
use crate::state::view::View;

pub(super) fn amended(
    view: &mut View,
    event: &Event,
    amendment: &Amendment,
) -> Result<(), DecideError> {
    if let Some(goal) = &amendment.goal {
        let owner = Ownership { goal: Some(goal.clone()), ..view.owner()? };
        view.put(Key::Owner, Some(Record::Owner(owner)))?;
        view.edit_header(|header| header.has_new_goal = true)?;
    }
    if let Some(at) = amendment.deadline_at {
        view.edit_header(|header| header.deadline_at = Some(at))?;
    }
    for given in &amendment.inputs {
        let (number, by) = (given.number, event.actor.clone());
        view.edit_step(&given.step, |state| {
            state.amended = Some(Box::new(GivenInput { number, by }));
        })?;
    }
    Ok(())
}

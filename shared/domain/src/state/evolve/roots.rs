//! Opens the steps that have no dependencies.

use crate::error::DecideError;
use crate::ids::StepId;
use crate::state::record::{Key, StepGroup};
use crate::state::view::View;

/// Returns one chunk of the steps without needs, in plan order. A small plan stores no such list,
/// so it is derived from the definitions.
pub(super) fn chunk(view: &View, chunk: u32) -> Result<Vec<StepId>, DecideError> {
    let listed = view.names(&Key::Roots(chunk))?;
    match listed.is_empty() && chunk == 0 {
        true => of_few(view),
        false => Ok(listed.to_vec()),
    }
}

fn of_few(view: &View) -> Result<Vec<StepId>, DecideError> {
    let names = view.names(&Key::Order(0))?;
    view.require(names.iter().cloned().map(Key::Definition))?;
    let mut roots = Vec::with_capacity(names.len());
    for step in names {
        let definition = view.definition(step)?;
        if definition.needs_count == 0 && definition.step_group() == StepGroup::Main {
            roots.push(step.clone());
        }
    }
    Ok(roots)
}

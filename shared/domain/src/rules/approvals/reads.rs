//! What a step depends on: the values that it reads, and the approvals that it waits for.

use std::collections::BTreeSet;

use crate::error::DecideError;
use crate::ids::StepId;
use crate::state::record::{Definition, Key, Record};
use crate::state::view::View;

/// The values that a step's expressions read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StepReads {
    /// The steps whose status, output or artifacts its templates read.
    pub in_values: BTreeSet<StepId>,
    /// The steps that its `if` names.
    pub in_condition: BTreeSet<StepId>,
    /// The fields of the task's input that are read by name.
    pub input_fields: BTreeSet<String>,
    /// Whether the input is read as a whole, or by a computed name.
    pub whole_input: bool,
}

impl StepReads {
    /// Returns true if releasing a step may depend on what it reads.
    pub fn matter_for(view: &View, definition: &Definition) -> Result<bool, DecideError> {
        let header = view.header()?;
        let is_eventful =
            header.round > 1 || header.has_added_guards || header.skipped + header.failed > 0;
        Ok(definition.templated && (is_eventful || !definition.guards.is_empty()))
    }

    pub(super) fn steps(&self) -> impl Iterator<Item = &StepId> {
        self.in_values.union(&self.in_condition)
    }

    pub(super) fn input(&self) -> bool {
        self.whole_input || !self.input_fields.is_empty()
    }

    /// Returns true if a field of the task's input is read.
    pub fn input_field(&self, name: &str) -> bool {
        self.whole_input || self.input_fields.contains(name)
    }
}

/// Extends a step's needs by the added approvals that it waits for through them, and requests
/// their records.
pub(super) fn with_added_guards<'v>(
    view: &'v View,
    mut needs: Vec<&'v StepId>,
) -> Result<Vec<&'v StepId>, DecideError> {
    view.require_steps(needs.iter().copied())?;
    let mut guards = Vec::new();
    for need in &needs {
        // While a step waits for the steps that it added, only those are released.
        if let Some(Record::Step(state)) = view.get(&Key::Step((*need).clone()))?
            && state.added_open == 0
        {
            guards.extend(&state.added_guards);
        }
    }
    view.require_steps(guards.iter().copied())?;
    guards.retain(|guard| view.step(guard).is_ok_and(|state| !state.is_withdrawn()));
    needs.extend(guards);
    Ok(needs)
}

//! Decides whether the approval steps upstream cover a step that is about to start.
//!
//! The decision is made from stored facts when the step is released, so it does not depend on which
//! command changed them. A step that is not covered is held for approval of its own exact input.

pub(crate) mod ask;
mod coverage;
pub(crate) mod escalate;
pub(crate) mod forecast;
mod guards;
pub(crate) mod standing;

use std::collections::{BTreeMap, BTreeSet};

pub use self::coverage::has_replaced_approved_output;
pub(super) use self::coverage::{renewal, renewal_at_intent, renewal_to_resend};
pub(super) use self::guards::{approvers, guards_of};
pub use self::guards::{child_guards, is_guard};
use super::digest;
use crate::error::DecideError;
use crate::ids::StepId;
use crate::plan::Uses;
use crate::state::record::{Definition, Key, Record, SkipReason, StepGroup, StepStatus};
use crate::state::view::View;

/// The maximum number of artifacts that an approval request lists. More share one digest.
const ARTIFACTS_LISTED_MAX: usize = 20;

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

    fn steps(&self) -> impl Iterator<Item = &StepId> {
        self.in_values.union(&self.in_condition)
    }

    fn input(&self) -> bool {
        self.whole_input || !self.input_fields.is_empty()
    }

    /// Returns true if a field of the task's input is read.
    pub fn input_field(&self, name: &str) -> bool {
        self.whole_input || self.input_fields.contains(name)
    }
}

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

/// Extends a step's needs by the added approvals that it waits for through them, and requests
/// their records.
fn with_added_guards<'v>(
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

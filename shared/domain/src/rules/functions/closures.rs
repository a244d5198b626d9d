//! Replaces a stored closure that is waiting for approval, which it can never get.
//!
//! Its code has to become a named step with the same name, whose call then takes the closure's
//! place and asks again.

use crate::error::DecideError;
use crate::ids::StepId;
use crate::plan::StepPlan;
use crate::rules::attempts::end_attempt;
use crate::rules::decision::{Decision, DecisionContext};
use crate::state::event::{Change, JournalChange};
use crate::state::record::CallKind;
use crate::state::view::{Attempt, View};

/// Returns true if a named step is called in place of an open closure that requires approval.
pub(super) fn is_replaced_by(
    view: &View,
    new: &StepPlan,
    kind: CallKind,
) -> Result<bool, DecideError> {
    let id = &new.id;
    let (stored, state) = (view.definition(id)?, view.step(id)?);
    Ok(stored.needs_rewrite()
        && matches!(kind, CallKind::Step | CallKind::Local)
        && stored.plan.uses == new.uses
        && !state.is_settled()
        && state.effects_unresolved == 0
        && view.claim(id)?.is_none())
}

/// Removes the closure's call, and ends the attempt so that the function replays without it.
pub(super) fn withdraw(
    view: &View,
    at: &Attempt,
    call: &StepId,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let why = format!("`{call}` is now a named step, and needs a new approval");
    let mut decision = end_attempt::hand_back(view, at, &why, given)?;
    let withdrawn = JournalChange::Withdrawn { step: at.step.clone(), call: call.clone() };
    decision.changes.insert(0, Change::JournalChanged(withdrawn));
    Ok(decision)
}

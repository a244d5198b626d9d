//! Handles added steps whose IDs already exist.
//!
//! The ID of a withdrawn step is free for any definition. Any other ID may only be added again by
//! the same step with the same definition, which happens after a `redo`.
//!
//! Repeated steps get a round of their own, so that their earlier inputs and outputs are kept. They
//! see the failure that opened the round of the adding step.

use super::step_tree::{AddedStep, fault};
use crate::error::DecideError;
use crate::ids::StepId;
use crate::plan::Fault;
use crate::rules::decision::{Decision, digest};
use crate::rules::rewind::redo;
use crate::state::event::{Change, StepsRevised};
use crate::state::record::{Definition, Key, Record, Revision, RoundFailure, StepVersion};
use crate::state::view::View;

/// Returns an error for each step whose ID is taken.
pub(crate) fn conflicts(view: &View, steps: &[AddedStep]) -> Result<Vec<Fault>, DecideError> {
    let stored: Vec<_> = steps.iter().filter_map(|step| view.definition(step.id()).ok()).collect();
    view.require_edges(&stored)?;
    let is_taken = |step: &StepId| view.step(step).is_ok_and(|state| !state.is_withdrawn());
    let repeated = Vec::from_iter(steps.iter().map(AddedStep::id).filter(|id| is_taken(id)));
    let mut errors = Vec::new();
    for step in steps {
        let (id, new) = (step.id(), &step.version);
        let mut reject = |field, problem: String| {
            let message = format!("{problem}; use a different ID for the new step");
            errors.push(fault(format!("/then/{}/{field}", step.index), message));
        };
        let starts_tasks = new.definition.plan.uses.children().is_some();
        if !repeated.contains(&id) {
            if !starts_tasks && view.step(id).is_ok_and(|state| state.children.is_some()) {
                reject("id", format!("step `{id}` has already run its child tasks"));
            }
            // The dependents of a step that is repeated unchanged cannot grow.
            if let Some(need) = repeated.iter().find(|other| new.needs.contains(other)) {
                let problem = "was added in an earlier round, so new steps cannot depend on it";
                reject("needs", format!("`{need}` {problem}"));
            }
        } else if !is_same_call(&view.definition(id)?.as_added(), &new.definition) {
            reject("id", format!("step `{id}` already exists with a different definition"));
        } else if new.definition.plan.function {
            reject("id", format!("function `{id}` has already run"));
        } else if starts_tasks {
            reject("id", format!("step `{id}` has already run its child tasks"));
        } else if !view.needs_of(view.definition(id)?)?.into_iter().eq(&new.needs) {
            reject("needs", format!("step `{id}` already exists with different dependencies"));
        }
    }
    Ok(errors)
}

/// Returns true if both define the same step. It may have fewer dependents now, since they are
/// only notified in their own round.
fn is_same_call(stored: &Definition, new: &Definition) -> bool {
    (&stored.plan, &stored.added_by, &stored.redo, stored.needs_count)
        == (&new.plan, &new.added_by, &new.redo, new.needs_count)
        && new.dependents.iter().all(|dependent| {
            stored.dependents.contains(dependent)
                || !stored.dependents.iter().any(|other| other.step == dependent.step)
        })
}

/// Extends a decision so that existing steps run again.
pub(crate) fn repeat(
    view: &View,
    by: &StepId,
    known: Vec<AddedStep>,
    decision: &mut Decision,
) -> Result<(), DecideError> {
    let header = view.header()?;
    let round = header.round + 1;
    let steps: Vec<_> = known.iter().map(|step| (step.id().clone(), step.waits)).collect();
    let revision = revise(view, known, round)?;
    if !revision.after.is_empty() {
        let revision_sha256 = digest(&revision);
        decision.changes.push(Change::StepsRevised(StepsRevised { round, revision_sha256 }));
        decision.payloads.push((Key::Revision(round), Record::Revision(revision)));
    }
    if let Some(Record::Failure(cause)) = view.get(&Key::Failure(view.step(by)?.round))? {
        let cause = RoundFailure {
            output: cause.output.clone(),
            rewind_sha256: cause.rewind_sha256.clone(),
            confirmations: header.confirmations,
            ..RoundFailure::new(cause.step.clone(), cause.class, cause.message.clone(), cause.round)
        };
        decision.payloads.push((Key::Failure(round), Record::Failure(cause)));
    }
    let message = format!("step `{by}` added this step again");
    let ids = steps.iter().map(|(step, _)| step);
    decision.changes.extend(redo::interrupt_attempts(view, &message, ids)?);
    decision.changes.push(Change::StepsRepeated { by: by.clone(), round, steps });
    Ok(())
}

/// Collects the withdrawn steps whose definitions change.
fn revise(view: &View, known: Vec<AddedStep>, round: u32) -> Result<Revision, DecideError> {
    let mut revision = Revision::default();
    for step in known {
        if !view.step(step.id())?.is_withdrawn() {
            continue;
        }
        let definition = view.definition(step.id())?.clone();
        let needs = view.needs_of(&definition)?.into_iter().cloned().collect();
        let mut after = step.version;
        after.definition.revised = definition.revised;
        after.definition.follows_rerun = definition.follows_rerun;
        let before = StepVersion { definition, needs };
        if before != after {
            after.definition.revised = round;
            revision.before.push(before);
            revision.after.push(after);
        }
    }
    Ok(revision)
}

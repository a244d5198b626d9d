//! Adds the steps that an outcome names.
//!
//! Each one needs the adding step, and may need new or settled steps. The dependents of the adding
//! step wait for all of them.

use std::collections::{BTreeMap, BTreeSet};

use super::repeated_steps;
use super::step_tree::{AddedStep, fault};
use crate::digest::RecordsDigest;
use crate::error::DecideError;
use crate::ids::StepId;
use crate::plan::{Fault, OnFailure, StepPlan, Uses, graph};
use crate::rules::approvals::guards;
use crate::rules::decision::Decision;
use crate::rules::effects::superseded;
use crate::rules::tasks::submit;
use crate::state::event::Change;
use crate::state::record::{Definition, Dependent, Key, Record, StepVersion};
use crate::state::view::View;

/// The maximum number of step IDs in a task, including added and withdrawn steps.
const STEPS_MAX: usize = 10_000;
/// The maximum number of steps that one outcome adds. They are created in the outcome's commit.
const ADDED_MAX: usize = 100;

/// The engine's analysis of an added step's expressions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AddedStepInfo {
    /// True if its `with` or `if` contains templates or an expression.
    pub templated: bool,
    /// Steps that its `if` names.
    pub named_in_if: BTreeSet<StepId>,
}

pub(crate) fn add_steps(
    view: &View,
    by: &Definition,
    then: &[StepPlan],
    info: &[AddedStepInfo],
) -> Result<Result<Decision, Vec<Fault>>, DecideError> {
    let errors = validate(view, by, then)?;
    if !errors.is_empty() {
        return Ok(Err(errors));
    }
    store(view, by, define(view, by, then, info)?)
}

/// Creates steps, or repeats those whose IDs exist.
pub(crate) fn store(
    view: &View,
    by: &Definition,
    mut steps: Vec<AddedStep>,
) -> Result<Result<Decision, Vec<Fault>>, DecideError> {
    superseded::link_predecessors(view, &mut steps)?;
    let errors = repeated_steps::conflicts(view, &steps)?;
    if !errors.is_empty() {
        return Ok(Err(errors));
    }
    let (known, new): (Vec<_>, Vec<_>) =
        steps.into_iter().partition(|step| view.definition(step.id()).is_ok());
    let mut decision = Decision::default();
    if !new.is_empty() {
        decision.payloads = new.iter().flat_map(|step| step.version.records()).collect();
        decision.changes.push(Change::StepsAdded {
            by: by.plan.id.clone(),
            steps: new.iter().map(|step| (step.id().clone(), step.waits)).collect(),
            definitions_sha256: RecordsDigest::of(&decision.payloads),
        });
        let names = Record::Names(new.iter().map(|step| step.id().clone()).collect());
        decision.payloads.push((Key::Order(view.header()?.order_chunks), names));
    }
    if !known.is_empty() {
        repeated_steps::repeat(view, &by.plan.id, known, &mut decision)?;
    }
    Ok(Ok(decision))
}

fn validate(view: &View, by: &Definition, then: &[StepPlan]) -> Result<Vec<Fault>, DecideError> {
    if by.finally {
        let message = "a `finally` step cannot add steps";
        return Ok(vec![fault("/then", message)]);
    }
    if by.plan.function {
        return Ok(vec![fault("/then", "a function cannot add steps; call them instead")]);
    }
    let too_many = || {
        let (most, found) = (format!("{ADDED_MAX} at a time and {STEPS_MAX} in total"), then.len());
        Ok(vec![fault("/then", format!("expected at most {most}, found {found} more"))])
    };
    if then.len() > ADDED_MAX {
        return too_many();
    }
    view.require_steps(then.iter().flat_map(|step| step.needs.iter().chain([&step.id])))?;
    let ids: BTreeSet<&StepId> = then.iter().map(|step| &step.id).collect();
    let new = ids.iter().filter(|step| view.definition(step).is_err()).count();
    if view.header()?.steps as usize + new > STEPS_MAX {
        return too_many();
    }
    let mut errors = Vec::new();
    for (n, step) in then.iter().enumerate() {
        if let Some(OnFailure::Redo { step: from, .. }) = &step.on_failure
            && !graph::upstream(then, &step.id).contains(from)
        {
            let message = format!("expected a new step upstream of this one, found `{from}`");
            errors.push(fault(format!("/then/{n}/on_failure/redo"), message));
        }
        for (index, need) in step.needs.iter().enumerate() {
            let is_settled = view.step(need).is_ok_and(|it| it.is_settled() && !it.is_withdrawn());
            if !is_settled && !ids.contains(need) && *need != by.plan.id {
                let message = format!("expected a new or finished step, found `{need}`");
                errors.push(fault(format!("/then/{n}/needs/{index}"), message));
            }
        }
    }
    Ok(errors)
}

fn define(
    view: &View,
    by: &Definition,
    then: &[StepPlan],
    info: &[AddedStepInfo],
) -> Result<Vec<AddedStep>, DecideError> {
    let indexes: BTreeMap<&StepId, usize> = then.iter().map(|step| &step.id).zip(0..).collect();
    let waits = |step: &StepPlan| {
        step.needs.iter().filter(|need| indexes.contains_key(need)).count() as u32
    };
    let mut guards = guards::guards_of(then, &by.guards, |need| view.definition(need).ok());
    let (dependents, state) = (graph::dependents(then), view.step(&by.plan.id)?);
    let is_tail = by.dependents.is_empty() && !state.dependents_notified;
    let steps = then.iter().enumerate().map(|(index, step)| {
        let dependents = dependents[&step.id].iter().map(|id| Dependent {
            step: id.clone(),
            needs: waits(&then[indexes[id]]),
            tolerant: info.get(indexes[id]).is_some_and(|it| it.named_in_if.contains(&step.id)),
        });
        let mut needs = step.needs.clone();
        if !needs.contains(&by.plan.id) {
            needs.insert(0, by.plan.id.clone());
        }
        let definition = Definition {
            needs_count: needs.len() as u32,
            guards_waiter: dependents.len() == 0 && matches!(step.uses, Uses::Approval(_)),
            dependents: dependents.collect(),
            added_by: Some(by.plan.id.clone()),
            redo: submit::redo_set(then, step),
            templated: info.get(index).is_some_and(|info| info.templated),
            effects_allowed: by.effects_allowed.clone(),
            approve: by.approve.clone(),
            guards: guards.remove(&step.id).unwrap_or_default(),
            counted_by: by.waiter().filter(|_| is_tail).cloned(),
            follows_rerun: by.follows_rerun || by.inherits || state.round > 1,
            ..Definition::new(step.clone())
        };
        AddedStep { index, version: StepVersion { definition, needs }, waits: waits(step) }
    });
    Ok(steps.collect())
}

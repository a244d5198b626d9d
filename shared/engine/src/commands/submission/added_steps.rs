//! Validates the steps that a running task adds.

use std::collections::BTreeSet;

use serde_json::Value;
use standfast_domain::ids::{Principal, StepId};
use standfast_domain::plan::faults::sort;
use standfast_domain::plan::{Fault, StepPlan, function, read};
use standfast_domain::rules::AddedStepInfo;
use standfast_domain::state::ceiling::Ceiling;
use standfast_domain::state::record::{EffectClass, Meta};

use super::{Announced, HandlerCatalog, PlanChecker, add_approvals, fault_at};

/// The properties of the task that steps are added to.
#[derive(Clone, Debug)]
pub struct AddedStepsContext {
    /// The step whose outcome adds others.
    pub by: StepId,
    /// Whether the steps are calls of a function. Their prompts are literal and may name anyone.
    pub is_call: bool,
    /// True if the task was submitted with a plan directory.
    pub plan_dir: bool,
    /// True if the task is a child task for an item of a list.
    pub has_each: bool,
    /// Whether its plan accepts handlers that no worker has announced.
    pub wait_for_handlers: bool,
    /// The ceiling of the task's submitter.
    pub ceiling: Ceiling,
    /// The side effect classes that require approval.
    pub approve: BTreeSet<EffectClass>,
    /// The principals that can see the task. Only they can be approvers.
    pub principals: BTreeSet<Principal>,
}

impl AddedStepsContext {
    /// Creates the context of the steps that `by` adds.
    pub fn new(by: &StepId, meta: &Meta) -> Self {
        let named = [&meta.viewers, &meta.operators, &meta.approvers].into_iter().flatten();
        Self {
            by: by.clone(),
            is_call: false,
            plan_dir: meta.plan_dir.is_some(),
            has_each: meta.parent.as_ref().is_some_and(|parent| parent.item.is_some()),
            wait_for_handlers: meta.wait_for_handlers,
            ceiling: meta.ceiling.clone(),
            approve: meta.approve.clone(),
            principals: named.chain([&meta.owner, &meta.submitted_by]).cloned().collect(),
        }
    }
}

/// Checks the steps that an outcome adds; `then` is the raw array.
pub fn prepare_added_steps(
    then: &Value,
    of: &AddedStepsContext,
    handlers: &dyn HandlerCatalog,
    announced: &dyn Announced,
) -> Result<(Vec<StepPlan>, Vec<AddedStepInfo>), Vec<Fault>> {
    let then = function::expand_steps(then, announced.functions());
    let (mut steps, mut faults) = read::read_added_steps(&then, "/then");
    for effect in steps.iter_mut().filter_map(|step| step.effect.as_mut()) {
        effect.templated &= !of.is_call;
    }
    let (plan_dir, added_by) = (of.plan_dir, Some(of.by.clone()));
    let check = PlanChecker {
        handlers,
        announced,
        plan_dir,
        has_each: of.has_each,
        added_by,
        is_call: of.is_call,
        wait_for_handlers: of.wait_for_handlers,
    };
    let additions = check.steps(&steps, "/then", &mut faults);
    check.effects(&mut steps, "/then", &mut faults);
    add_approvals(&mut steps, &of.approve);
    for (n, step) in steps.iter().enumerate().filter(|_| !of.is_call) {
        let unseeing = step.approval_request().into_iter().flat_map(|request| request.approvers());
        faults.extend(unseeing.filter(|one| !of.principals.contains(one)).map(|one| {
            let message = format!("`{one}` cannot see the task; add it to the plan's `viewers`");
            fault_at(format!("/then/{n}"), message)
        }));
    }
    check.children(&mut steps, "/then", &mut faults);
    faults.extend(of.ceiling.step_violations(&steps, "/then"));
    faults.extend(of.ceiling.owner_violations(&steps, "/then", &of.principals));
    if faults.is_empty() {
        return Ok((steps, additions));
    }
    sort(&mut faults);
    Err(faults)
}

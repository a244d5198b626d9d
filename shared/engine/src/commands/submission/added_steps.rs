//! Validates the steps that a running task adds.

use std::collections::BTreeSet;

use serde_json::Value;
use standfast_domain::ids::{Principal, StepId};
use standfast_domain::plan::faults::sort;
use standfast_domain::plan::{Fault, StepPlan, read};
use standfast_domain::rules::AddedStepInfo;
use standfast_domain::state::ceiling::Ceiling;
use standfast_domain::state::record::{EffectClass, Meta};

use super::{Announced, HandlerCatalog, PlanChecker, fault_at};

/// The properties of the task that steps are added to.
#[derive(Clone, Debug)]
pub struct AddedStepsContext {
    /// The step whose outcome adds others.
    pub by: StepId,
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
            plan_dir: meta.plan_dir.is_some(),
            has_each: meta.parent.as_ref().is_some_and(|parent| parent.item.is_some()),
            wait_for_handlers: meta.wait_for_handlers,
            ceiling: meta.ceiling.clone(),
            approve: meta.approve.clone(),
            principals: named
                .chain([&meta.owner, &meta.submitted_by])
                .map(Principal::person)
                .chain([Principal::end_user()])
                .collect(),
        }
    }

    fn checker<'a>(
        &self,
        handlers: &'a dyn HandlerCatalog,
        announced: &'a dyn Announced,
    ) -> PlanChecker<'a> {
        PlanChecker {
            handlers,
            announced,
            plan_dir: self.plan_dir,
            has_each: self.has_each,
            added_by: Some(self.by.clone()),
            is_call: false,
            wait_for_handlers: self.wait_for_handlers,
        }
    }

    fn ceiling_violations(&self, steps: &[StepPlan], base: &str) -> Vec<Fault> {
        let mut faults = self.ceiling.step_violations(steps, base);
        faults.extend(self.ceiling.owner_violations(steps, base, &self.principals));
        faults
    }
}

/// Checks the steps that an outcome adds; `then` is the raw array.
pub fn prepare_added_steps(
    then: &Value,
    of: &AddedStepsContext,
    handlers: &dyn HandlerCatalog,
    announced: &dyn Announced,
) -> Result<(Vec<StepPlan>, Vec<AddedStepInfo>), Vec<Fault>> {
    let (mut steps, mut faults) =
        read::read_added_steps_with(then, "/then", announced.definitions());
    let check = of.checker(handlers, announced);
    let additions = check.steps(&steps, "/then", &mut faults);
    for (n, step) in steps.iter_mut().enumerate() {
        check.complete(step, &of.approve, &format!("/then/{n}"), &mut faults);
        let unseeing = step.approval_request().into_iter().flat_map(|request| request.approvers());
        faults.extend(unseeing.filter(|one| !of.principals.contains(one)).map(|one| {
            let message = format!("`{one}` cannot see the task; add it to the plan's `viewers`");
            fault_at(format!("/then/{n}"), message)
        }));
    }
    faults.extend(of.ceiling_violations(&steps, "/then"));
    if faults.is_empty() {
        return Ok((steps, additions));
    }
    sort(&mut faults);
    Err(faults)
}

/// Checks the step of a function's call, and returns whether its input has templates. The pointers
/// of errors are relative to the step. Unlike added steps, calls may name anyone as an approver.
pub fn prepare_call(
    step: &mut StepPlan,
    is_inline: bool,
    of: &AddedStepsContext,
    handlers: &dyn HandlerCatalog,
    announced: &dyn Announced,
) -> Result<bool, Vec<Fault>> {
    if let Some(effect) = &mut step.effect {
        effect.templated = false; // code builds its labels, so they may contain user data
    }
    let wait_for_handlers = of.wait_for_handlers || is_inline;
    let check = PlanChecker { is_call: true, wait_for_handlers, ..of.checker(handlers, announced) };
    let reachable = |name: &str| {
        (name == of.by.as_str()).then_some(()).ok_or("is not available; pass its result in `args`")
    };
    let mut faults = Vec::new();
    let info = check.step(step, "", &reachable, &mut faults);
    check.complete(step, &of.approve, "", &mut faults);
    let violations = of.ceiling_violations(std::slice::from_ref(step), "");
    faults.extend(violations.into_iter().map(|fault| fault_at("", fault.message)));
    if faults.is_empty() { Ok(info.templated) } else { Err(faults) }
}

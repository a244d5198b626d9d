//! Finds the approvals upstream of each step when the step is defined.

use std::collections::{BTreeMap, VecDeque};

use crate::ids::{Principal, StepId};
use crate::plan::{ApprovalRequestPlan, StepPlan, Uses, graph};
use crate::state::record::{ApprovalGuard, Definition, GUARDS_MAX};

/// Returns a guard with the approvers of a request. `default` applies if it names none.
pub(crate) fn approvers(request: &ApprovalRequestPlan, default: &[Principal]) -> ApprovalGuard {
    let by = if request.by.is_empty() { default } else { &request.by }.to_vec();
    ApprovalGuard { step: None, by, quorum: request.quorum, without_owner: request.without_owner }
}

/// Returns the guards that a step imposes: it is an approval, or its child tasks contain some.
pub(super) fn imposed_by(step: &StepPlan) -> Vec<ApprovalGuard> {
    fn collect(step: &StepPlan, default: &[Principal]) -> Vec<ApprovalGuard> {
        match &step.uses {
            Uses::Approval(request) => vec![approvers(request, default)],
            Uses::Task(children) => {
                let plan = &children.plan;
                let default = if plan.approvers.is_empty() { default } else { &plan.approvers };
                plan.steps.iter().flat_map(|step| collect(step, default)).collect()
            }
            Uses::Handler(_) | Uses::Timer | Uses::Input(_) | Uses::Signal(_) => Vec::new(),
        }
    }
    let guards = collect(step, &[]).into_iter();
    distinct(guards.map(|guard| ApprovalGuard { step: Some(step.id.clone()), ..guard }))
}

/// Returns true if a step guards the steps after it.
pub fn is_guard(step: &StepPlan) -> bool {
    !imposed_by(step).is_empty()
}

/// Keeps the first guard for each set of approvers.
pub(super) fn distinct(guards: impl Iterator<Item = ApprovalGuard>) -> Vec<ApprovalGuard> {
    let mut kept: Vec<ApprovalGuard> = Vec::new();
    for guard in guards {
        if kept.len() < GUARDS_MAX && !kept.iter().any(|it| it.has_same_approvers(&guard)) {
            kept.push(guard);
        }
    }
    kept
}

/// Returns the guards of a step's child tasks. `approvers` are those of the step's task.
pub fn child_guards(parent: &Definition, approvers: &[Principal]) -> Vec<ApprovalGuard> {
    distinct(parent.guards.iter().map(|guard| {
        let by = if guard.by.is_empty() { approvers } else { &guard.by }.to_vec();
        ApprovalGuard { step: None, by, ..guard.clone() }
    }))
}

/// Computes the guards of new steps. `outer` guards apply to all of them, and `existing` looks up
/// their other needs.
pub(crate) fn guards_of<'s, 'v>(
    steps: &'s [StepPlan],
    outer: &[ApprovalGuard],
    existing: impl Fn(&StepId) -> Option<&'v Definition>,
) -> BTreeMap<&'s StepId, Vec<ApprovalGuard>> {
    let needs_existing = || steps.iter().flat_map(|it| &it.needs).any(|it| existing(it).is_some());
    if outer.is_empty() && !steps.iter().any(is_guard) && !needs_existing() {
        return BTreeMap::new();
    }
    // For each step: its position in dependency order, the guards it imposes, and its own.
    let mut found: BTreeMap<&StepId, (usize, Vec<_>, Vec<_>)> = BTreeMap::new();
    for (step, position) in in_dependency_order(steps).into_iter().zip(1..) {
        let needs = step.needs.iter().filter_map(|need| {
            let stored = || existing(need).map(|it| (0, imposed_by(&it.plan), it.guards.clone()));
            found.get(need).cloned().or_else(stored)
        });
        let mut needs: Vec<_> = needs.collect();
        needs.sort_by_key(|(position, ..)| std::cmp::Reverse(*position));
        let direct = needs.iter().flat_map(|(_, imposed, _)| imposed);
        let indirect = needs.iter().flat_map(|(_, _, guards)| guards);
        let guards = distinct(direct.chain(indirect).chain(outer).cloned());
        found.insert(&step.id, (position, imposed_by(step), guards));
    }
    found.into_iter().map(|(step, (_, _, guards))| (step, guards)).collect()
}

fn in_dependency_order(steps: &[StepPlan]) -> Vec<&StepPlan> {
    let dependents = graph::dependents(steps);
    let mut open: BTreeMap<&StepId, (&StepPlan, usize)> =
        steps.iter().map(|step| (&step.id, (step, 0))).collect();
    for dependent in steps.iter().flat_map(|step| &dependents[&step.id]) {
        open.entry(dependent).and_modify(|(_, needs)| *needs += 1);
    }
    let mut ready: VecDeque<_> = steps.iter().filter(|step| open[&step.id].1 == 0).collect();
    let mut order = Vec::with_capacity(steps.len());
    while let Some(step) = ready.pop_front() {
        order.push(step);
        for dependent in &dependents[&step.id] {
            let Some((dependent, needs)) = open.get_mut(dependent) else { continue };
            *needs -= 1;
            ready.extend((*needs == 0).then_some(*dependent));
        }
    }
    order
}

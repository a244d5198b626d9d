//! What the child tasks of a step inherit from their parent.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::approvals::child_guards;
use super::fork::Inheritance;
use super::leases::shares::child_lease;
use super::lineage::successor::child_lineage;
use super::tasks::submit::Submission;
use crate::amounts::Amounts;
use crate::canonical::digest_hex;
use crate::error::DecideError;
use crate::ids::{Principal, TaskId};
use crate::plan::flow::TaskFlow;
use crate::plan::{ChildrenInput, ChildrenPlan, Join, OnStop, Plan};
use crate::state::lease::Lease;
use crate::state::ledger::Job;
use crate::state::record::{
    ApprovalGuard, ChildPosition, Definition, Key, Lineage, Meta, ParentLink,
};
use crate::state::view::View;

/// The data shared by all child tasks of one run of a step.
pub struct Family {
    /// The parent's metadata.
    pub meta: Meta,
    pub owner: Principal,
    pub plan: ChildrenPlan,
    /// The root of the tree first, and the parent last.
    pub ancestors: Vec<TaskId>,
    former_owners: Vec<Principal>,
    guards: Vec<ApprovalGuard>,
    /// The index of the first of `ancestors` whose stop propagates to the parent.
    stops_from: u32,
    /// The budget and permissions of each child task.
    lease: Lease,
    /// The index of the first of `ancestors` whose lease applies to the child tasks.
    leases_from: Option<u32>,
    lineage: Option<Lineage>,
    job: Job,
    sha256: String,
}

impl Family {
    /// Reads the family of a step that runs `plan`. `share` is each task's part of the budget.
    pub fn of(
        parent: &View,
        step: &Definition,
        plan: &ChildrenPlan,
        share: &Amounts,
    ) -> Result<Self, DecideError> {
        parent.require([Key::Header, Key::Meta, Key::Owner])?;
        let (meta, ownership) = (parent.meta()?, parent.owner()?);
        let (lease, leases_from) = child_lease(parent, plan, share)?;
        // A detached task has no ancestors.
        let is_child = parent.header()?.is_child;
        let (mut ancestors, stops_from) = match meta.parent.as_ref().filter(|_| is_child) {
            Some(link) if link.outlives_parent => {
                (link.ancestors.clone(), u32::try_from(link.ancestors.len()).unwrap_or(0))
            }
            Some(link) => (link.ancestors.clone(), link.stops_from),
            None => (Vec::new(), 0),
        };
        ancestors.push(parent.task().clone());
        let former_owners = ownership.all_owners(meta).filter(|it| **it != ownership.owner);
        Ok(Self {
            lineage: child_lineage(parent, &step.plan.id)?,
            job: parent.job()?,
            meta: meta.clone(),
            former_owners: former_owners.cloned().collect(),
            owner: ownership.owner.clone(),
            plan: plan.clone(),
            ancestors,
            guards: child_guards(step, &meta.approvers),
            stops_from,
            lease,
            leases_from,
            sha256: digest_hex(&json!(plan.plan)),
        })
    }

    fn link(&self, position: ChildPosition, given: &ChildrenInput) -> ParentLink {
        let items = given.items.as_ref();
        let last_step = self.plan.plan.steps.last().expect("a plan has a step");
        ParentLink {
            ancestors: self.ancestors.clone(),
            item: items.and_then(|items| items.get(position.index as usize).cloned()),
            output_step: last_step.id.clone(),
            stops_from: self.stops_from,
            leases_from: self.leases_from,
            outlives_parent: self.plan.on_stop != OnStop::Stop,
            detached: self.plan.join == Join::None,
            guards: self.guards.clone(),
            former_owners: self.former_owners.clone(),
            parent_created_at: Some(self.meta.created_at),
            job: Some(self.job.clone()),
            position,
        }
    }

    /// Builds the submission of one child task. The owner, viewers, operators and approvers are
    /// inherited from the parent unless the child's plan sets them.
    pub fn submission(&self, position: ChildPosition, given: &ChildrenInput) -> Submission {
        let (meta, plan) = (&self.meta, &self.plan.plan);
        let mut input = plan.input.clone();
        if let Value::Object(own) = &mut input {
            own.extend(given.input.clone());
        }
        let inherit = |own: &Vec<Principal>, parents: &Vec<Principal>| match own.is_empty() {
            true => parents.clone(),
            false => own.clone(),
        };
        let inherited = self.lineage.clone().map(|it| Inheritance::of_lineage(it, Vec::new()));
        Submission {
            plan: Plan {
                input,
                owner: plan.owner.clone().or_else(|| Some(self.owner.clone())),
                viewers: inherit(&plan.viewers, &meta.viewers),
                operators: inherit(&plan.operators, &meta.operators),
                approvers: inherit(&plan.approvers, &meta.approvers),
                lease: self.lease.clone(),
                flow: TaskFlow {
                    priority: plan.flow.priority.or(meta.flow.priority),
                    fairness: meta.flow.inherited().fairness,
                    key_scope: meta.flow.key_scope.clone(),
                    ..plan.flow.clone()
                },
                ..plan.clone()
            },
            sha256: self.sha256.clone(),
            plan_dir: meta.plan_dir.clone(),
            submitted_by: meta.submitted_by.clone(),
            parent: Some(self.link(position, given)),
            idempotency_key: None,
            ceiling: meta.ceiling.clone(),
            retention: meta.retention,
            templated: self.plan.templated.clone(),
            named_in_if: self.plan.named_in_if.clone(),
            traceparent: meta.traceparent.clone(),
            inherited: inherited.map(Box::new),
            outgoing: BTreeMap::new(),
            result_to: None,
            prewritten: false,
        }
    }
}

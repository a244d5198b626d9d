//! The leases and budget shares of the tasks that a step starts.

use std::collections::BTreeMap;

use super::{leases_of_step, step_at_limit};
use crate::amounts::{ATTEMPTS, Amounts, ONE};
use crate::error::DecideError;
use crate::plan::{ChildrenPlan, Join};
use crate::rules::decision::{Decision, DecisionContext};
use crate::state::event::{Change, LineageChange};
use crate::state::lease::{Excess, Lease, LeaseState, is_shared};
use crate::state::record::Definition;
use crate::state::view::View;

/// Records that detached tasks are about to draw on the task's limits.
pub(crate) fn share_with_detached(
    view: &View,
    plan: &ChildrenPlan,
) -> Result<Option<Change>, DecideError> {
    let is_new = plan.join == Join::None
        && !view.header()?.lineage().shares_budget
        && view.lease()?.is_some_and(LeaseState::has_budget);
    Ok(is_new.then(|| LineageChange::BudgetShared.into()))
}

/// Sets aside a fixed share of the limits for each child task that detaches when its parent ends.
/// Other tasks draw on the parent's budget directly, and get no share.
pub(crate) fn share(
    view: &View,
    definition: &Definition,
    plan: &ChildrenPlan,
    count: u32,
    given: &DecisionContext,
) -> Result<Result<Amounts, Decision>, DecideError> {
    if !plan.may_outlive_parent() || plan.join == Join::None {
        return Ok(Ok(Amounts::default()));
    }
    let (mut share, tasks) = (BTreeMap::new(), u64::from(count.max(1)));
    for (budget, lease) in leases_of_step(view, definition)? {
        for (meter, limit) in lease.terms.limits.iter().filter(|it| is_shared(it.0.as_str())) {
            let Some((left, excess)) = lease.left(meter, limit) else { continue };
            let unit = if meter.as_str() == ATTEMPTS { ONE } else { 1 };
            let most = left / tasks / unit * unit;
            let wanted = plan.plan.lease.limits.get(meter).and_then(|limit| limit.limit);
            if budget == view.task() && wanted.map_or(most == 0, |wanted| wanted > most) {
                let needed = excess.needed + wanted.unwrap_or(0).max(ONE).saturating_mul(tasks);
                let excess = Excess { needed, ..excess };
                return Ok(Err(step_at_limit(view, &excess, &definition.plan.id, given)?.into()));
            }
            let each = share.entry(meter.clone()).or_insert(wanted.unwrap_or(most));
            *each = most.min(*each);
        }
    }
    Ok(Ok(share.into_iter().collect()))
}

/// Returns the lease of a step's child tasks, and their `ParentLink::leases_from`.
pub(crate) fn child_lease(
    parent: &View,
    plan: &ChildrenPlan,
    share: &Amounts,
) -> Result<(Lease, Option<u32>), DecideError> {
    let share = (!share.is_empty()).then_some(share);
    let above = parent.leases()?;
    let planned = parent.meta()?.ceiling.cap(plan.plan.lease.clone());
    let mut lease = above.iter().fold(planned, |own, it| own.within(&it.1.terms, share));
    if plan.join == Join::None {
        let ends = above.iter().filter_map(|(_, lease)| lease.terms.ends_at);
        lease.ends_at = ends.chain(lease.ends_at).min();
        return Ok((lease, None));
    }
    let first = match &parent.meta()?.parent {
        Some(link) if parent.header()?.is_child => {
            link.leases_from.or(u32::try_from(link.ancestors.len()).ok())
        }
        _ => Some(0),
    };
    Ok((lease, first.filter(|_| share.is_none())))
}

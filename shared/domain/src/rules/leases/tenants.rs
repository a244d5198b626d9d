//! Holds and releases the tasks of a tenant that has used up its budget.

use crate::amounts::show_amount;
use crate::error::DecideError;
use crate::ids::{StepId, Tenant};
use crate::state::event::Change;
use crate::state::lease::Excess;
use crate::state::view::View;

pub(super) fn message(tenant: &Tenant, step: &StepId, excess: &Excess) -> String {
    let Excess { meter, limit, spent, .. } = excess;
    format!(
        "step `{step}` does not fit into the budget of tenant `{tenant}`, which has spent {} of {} \
         {meter}; wait for the next period, or run \
         `standfast tenant budget {tenant} {meter}=AMOUNT`",
        show_amount(*spent),
        show_amount(limit.limit.unwrap_or(0)),
    )
}

/// Ends the hold after the budget has changed. The next claim checks it again.
pub(crate) fn release(view: &View) -> Result<Option<Change>, DecideError> {
    let mut holds = view.gate()?.holds.into_iter();
    let own = holds.find(|hold| hold.limit.as_ref().is_some_and(|limit| limit.of_tenant));
    Ok(own.map(|hold| Change::TaskReleased { reason: hold.reason, by: hold.by }))
}

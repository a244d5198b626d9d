//! Determines who may answer a request.

use crate::error::DecideError;
use crate::ids::Principal;
use crate::plan::ApprovalRequestPlan;
use crate::rules::decision::DecisionContext;
use crate::rules::permissions::Groups;
use crate::state::hold::{Hold, HoldReason};
use crate::state::record::Key;
use crate::state::view::View;

/// Returns the step's approvers, which default to the task's. Signals have no such default, because
/// they come from programs.
pub(crate) fn step_approvers(
    view: &View,
    plan: &ApprovalRequestPlan,
) -> Result<Vec<Principal>, DecideError> {
    view.require([Key::Meta])?;
    Ok(match plan.by.is_empty() && !plan.is_signal {
        true => view.meta()?.approvers.clone(),
        false => plan.by.clone(),
    })
}

pub(crate) fn hold(
    view: &View,
    plan: &ApprovalRequestPlan,
    reason: HoldReason,
    by: Vec<Principal>,
    given: &DecisionContext,
) -> Result<Hold, DecideError> {
    let message = waits_for(reason, &by);
    let gate = view.gate()?;
    Ok(Hold {
        due: plan.expires.map(|span| given.now.after(span)),
        remind_at: plan.remind.map(|span| given.now.after(span)),
        then: plan.expires.map(|_| plan.on_expiry.clone()),
        paused_ms: plan.expires.map(|_| gate.total_paused_ms(given.now)),
        asked: by,
        ..Hold::new(reason, message, given.now)
    })
}

/// Formats a hold's message: what it waits for, and from whom.
pub(crate) fn waits_for(reason: HoldReason, by: &[Principal]) -> String {
    let what = match reason {
        HoldReason::Input => "waits for input",
        _ => "waits for approval",
    };
    let names: Vec<String> = by.iter().map(ToString::to_string).collect();
    match names.is_empty() {
        true => what.to_owned(),
        false => format!("{what} by {}", names.join(" or ")),
    }
}

/// Returns true if the actor may resolve the hold.
pub(crate) fn is_approver(
    hold: &Hold,
    groups: &Groups,
    may_answer: bool,
    given: &DecisionContext,
) -> bool {
    match hold.asked.is_empty() {
        true => may_answer,
        false => hold.asked.iter().any(|named| matches_actor(named, groups, given)),
    }
}

/// Returns true if `named` is the actor or one of the actor's groups.
pub(crate) fn matches_actor(named: &Principal, groups: &Groups, given: &DecisionContext) -> bool {
    named.is_same_person(&given.actor) || groups.contains(&named.person())
}

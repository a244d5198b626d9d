//! Determines who may answer a request.
//!
//! An end user decides an approval only if the step names them, or with a link for that request.
//! Approvers that a step gets by default, from its task, are staff.

use crate::error::{CommandRejection, DecideError};
use crate::ids::Principal;
use crate::plan::{ApprovalRequestPlan, OnExpiry};
use crate::rules::decision::DecisionContext;
use crate::rules::permissions::Groups;
use crate::state::hold::{Hold, HoldReason};
use crate::state::record::{ApprovalRequestState, Definition, Key, Meta};
use crate::state::view::View;

/// Returns the step's approvers, which default to the task's. Signals have no such default, because
/// they come from programs.
pub(crate) fn step_approvers(
    view: &View,
    plan: &ApprovalRequestPlan,
) -> Result<Vec<Principal>, DecideError> {
    view.require([Key::Meta])?;
    let meta = view.meta()?;
    Ok(match plan.by.is_empty() && !plan.is_signal {
        true => meta.approvers.clone(),
        false => plan.by.iter().map(|named| resolve(named, meta)).collect(),
    })
}

/// Replaces `end_user` with the user for whom the task was started. Without one it stays, and
/// matches nobody.
pub(crate) fn resolve(named: &Principal, meta: &Meta) -> Principal {
    meta.submitted_by.user().filter(|_| named.is_end_user()).unwrap_or_else(|| named.clone())
}

/// Returns true if the step, or the approval step that guards it, names the approvers of a request.
/// Otherwise they are the task's defaults.
pub fn names_approvers(
    definition: &Definition,
    request: &ApprovalRequestState,
    hold: &Hold,
    meta: &Meta,
) -> bool {
    let own = definition.plan.approval_request();
    match (own, &request.renewal) {
        (_, Some(renewal)) if own.is_none() || renewal.current > 0 => {
            // A guard in another task has that task's defaults filled in.
            let guard = renewal.guards.get(renewal.current as usize);
            guard.is_some_and(|it| !it.by.is_empty() && it.by != meta.approvers)
        }
        (Some(own), _) => {
            !own.by.is_empty()
                || matches!(&own.on_expiry, OnExpiry::Escalate(to)
                    if hold.asked == [resolve(to, meta)] && hold.asked != meta.approvers)
        }
        (None, _) => false,
    }
}

/// Returns true if the request is an approval that `actor`, as an end user, cannot decide.
pub fn is_for_staff(actor: &Principal, reason: HoldReason, names_approvers: bool) -> bool {
    actor.user().is_some() && reason == HoldReason::Approval && !names_approvers
}

/// Rejects an end user's decision on an approval that does not name its approvers.
pub(crate) fn require_named_user(
    view: &View,
    definition: &Definition,
    request: &ApprovalRequestState,
    hold: &Hold,
    given: &DecisionContext,
) -> Result<(), DecideError> {
    view.require([Key::Meta])?;
    let is_named = names_approvers(definition, request, hold, view.meta()?);
    if !is_for_staff(&given.actor, hold.reason, is_named) {
        return Ok(());
    }
    let why = "an end user can decide only an approval that names them; add `by: end_user` to \
        the step's `approval`, or send them an approval link";
    Err(CommandRejection::NotApprover(why.to_owned()).into())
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
    match by {
        [] => what.to_owned(),
        [only] if only.is_end_user() => format!(
            "{what} by end_user, but the task was not started for a user, so nobody can answer; \
             start it with `acting_for(user=…)`, or let an admin add an approver with \
             `standfast escalate`"
        ),
        _ => format!("{what} by {}", names.join(" or ")),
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

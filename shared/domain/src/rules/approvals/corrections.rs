//! Decides who may replace an output that somebody else was asked to give or accept.
//!
//! The output of an approval step is not restricted: correcting it approves nothing, and the steps
//! that it guards ask again.

use super::audience::{is_for_staff, matches_actor, step_approvers};
use crate::error::{CommandRejection, DecideError};
use crate::ids::StepId;
use crate::plan::{ApprovalRequestPlan, Uses};
use crate::rules::decision::DecisionContext;
use crate::rules::permissions::Groups;
use crate::state::hold::HoldReason;
use crate::state::record::{Definition, Key};
use crate::state::view::View;

/// The handler name under which the SDKs put a function's result before its reviewers.
const REVIEW_HANDLER: &str = "accept";

/// Rejects the correction of a step's output, unless the actor alone could have given that output.
pub fn require_corrector(
    view: &View,
    step: &StepId,
    groups: &Groups,
    given: &DecisionContext,
) -> Result<(), DecideError> {
    view.require([Key::Header, Key::Meta, Key::Owner, Key::Definition(step.clone())])?;
    let definition = view.definition(step)?;
    let Some(request) = deciding_request(view, definition)? else { return Ok(()) };
    let reason = match definition.plan.uses {
        Uses::Handler(_) => HoldReason::Approval,
        _ => HoldReason::Input,
    };
    let named = step_approvers(view, request)?;
    let is_actor = |principal| matches_actor(principal, groups, given);
    let owner = view.owner()?;
    let who = if request.quorum > 1 {
        format!("{} approvers together", request.quorum)
    } else if !named.is_empty() && !named.iter().any(is_actor) {
        Vec::from_iter(named.iter().map(ToString::to_string)).join(" or ")
    } else if is_for_staff(&given.actor, reason, !request.by.is_empty()) {
        "staff".to_owned()
    } else if request.without_owner && owner.all_owners(view.meta()?).any(is_actor) {
        "someone other than the task's owner".to_owned()
    } else {
        return Ok(());
    };
    let why = format!(
        "only {who} can decide the output of `{step}`; to ask again, use `standfast rewind`"
    );
    Err(CommandRejection::NotApprover(why).into())
}

/// Returns the request whose answer is a step's output, or that accepted it.
fn deciding_request<'v>(
    view: &'v View,
    definition: &'v Definition,
) -> Result<Option<&'v ApprovalRequestPlan>, DecideError> {
    if let Uses::Input(request) | Uses::Signal(request) = &definition.plan.uses {
        return Ok(Some(request));
    }
    if !definition.plan.function {
        return Ok(review(definition));
    }
    let calls = view.definitions()?.into_iter().rev();
    Ok(calls.filter(|it| it.called_by() == Some(&definition.plan.id)).find_map(review))
}

fn review(call: &Definition) -> Option<&ApprovalRequestPlan> {
    let is_review = call.call.is_some() && call.plan.uses.as_str() == REVIEW_HANDLER;
    call.plan.approval_request().filter(|_| is_review)
}

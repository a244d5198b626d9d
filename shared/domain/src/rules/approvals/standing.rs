//! Standing approvals: an approver's vote for all later calls of one tool in a task.
//!
//! They are stored in the gate, so no claim can slip past a revocation.

use crate::error::{CommandRejection, DecideError};
use crate::ids::HandlerName;
use crate::plan::Uses;
use crate::rules::approvals::audience;
use crate::rules::decision::{Decision, DecisionContext};
use crate::rules::permissions::Groups;
use crate::state::event::{Change, StandingChange};
use crate::state::hold::{Answer, HoldReason};
use crate::state::record::{
    ApprovalGuard, ApprovalRequestState, Definition, Key, StandingApproval, StepState, Vote,
};
use crate::state::view::View;

/// The maximum number of standing approvals of a task. Every claim loads them.
const STANDING_MAX: usize = 100;

/// Returns a step's tool and approvers, or why it cannot have a standing approval.
fn subject(
    view: &View,
    definition: &Definition,
    state: &StepState,
    request: &ApprovalRequestState,
) -> Result<Result<(HandlerName, ApprovalGuard), String>, DecideError> {
    let (Uses::Handler(tool), Some(plan), None, None) =
        (&definition.plan.uses, &definition.plan.approval, &request.renewal, &state.amended)
    else {
        return Ok(Err("only the unchanged call of a tool can get a standing approval".to_owned()));
    };
    let leases = view.leases()?;
    let mut terms = leases.iter().map(|(_, lease)| lease.terms.standing.as_ref());
    if leases.is_empty() || !terms.all(|it| it.is_some_and(|it| it.covers(tool.as_str()))) {
        return Ok(Err(format!(
            "the task does not permit a standing approval for `{tool}`; add it to `lease.standing`"
        )));
    }
    let by = audience::step_approvers(view, plan)?;
    Ok(Ok((tool.clone(), ApprovalGuard { by, ..super::approvers(plan, &[]) })))
}

/// Extends the actor's vote for a step to all later calls of its tool.
pub(super) fn grant(
    view: &View,
    definition: &Definition,
    state: &StepState,
    request: &ApprovalRequestState,
    groups: &Groups,
    may_answer: bool,
    given: &DecisionContext,
) -> Result<Option<Change>, DecideError> {
    let refuse =
        |why| CommandRejection::AnswerNotApplicable { answer: Answer::Approve, why }.into();
    let (tool, approvers) = subject(view, definition, state, request)?.map_err(refuse)?;
    let (named, standing) = (&approvers.by, view.gate()?.standing);
    let is_named = named.iter().any(|it| audience::matches_actor(it, groups, given));
    if !(is_named || (named.is_empty() && may_answer)) {
        return Err(refuse("an escalation covers only this request".to_owned()));
    }
    if votes_for(&standing, &tool, &approvers).any(|vote| vote.by.is_same_person(&given.actor)) {
        return Ok(None);
    }
    if standing.len() >= STANDING_MAX {
        return Err(refuse(format!("a task can have {STANDING_MAX} standing approvals")));
    }
    Ok(Some(Change::StandingApproval(StandingChange::Granted { tool, approvers })))
}

fn votes_for<'a>(
    standing: &'a [StandingApproval],
    tool: &'a HandlerName,
    approvers: &'a ApprovalGuard,
) -> impl Iterator<Item = &'a Vote> {
    let is_same = |it: &&StandingApproval| it.tool == *tool && it.approvers == *approvers;
    standing.iter().filter(is_same).map(|it| &it.vote)
}

/// Returns a request with its votes, if standing approvals reach its quorum.
pub(super) fn approve(
    view: &View,
    definition: &Definition,
    state: &StepState,
    request: &ApprovalRequestState,
) -> Result<Option<ApprovalRequestState>, DecideError> {
    let standing = view.gate()?.standing;
    if standing.is_empty() {
        return Ok(None);
    }
    let Ok((tool, approvers)) = subject(view, definition, state, request)? else { return Ok(None) };
    let mut votes: Vec<Vote> = votes_for(&standing, &tool, &approvers).cloned().collect();
    let ApprovalGuard { quorum, without_owner, .. } = approvers;
    let is_named = definition.plan.approval.as_ref().is_some_and(|it| !it.by.is_empty());
    votes.retain(|vote| !audience::is_for_staff(&vote.by, HoldReason::Approval, is_named));
    if without_owner {
        let (ownership, meta) = (view.owner()?, view.meta()?);
        votes
            .retain(|vote| ownership.all_owners(meta).all(|owner| !owner.is_same_person(&vote.by)));
    }
    let approved =
        ApprovalRequestState { votes, quorum, without_owner, is_standing: true, ..request.clone() };
    Ok(approved.is_approved().then_some(approved))
}

/// Removes a tool's standing approvals: all of them, or only the actor's own. Idempotent.
pub(crate) fn revoke(
    view: &View,
    tool: &HandlerName,
    may_revoke_all: bool,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    view.require([Key::Header, Key::Gate])?;
    view.header()?;
    let mut standing = view.gate()?.standing;
    standing.retain(|it| it.tool == *tool);
    if standing.is_empty() {
        return Ok(Decision::unchanged());
    }
    let of = (!may_revoke_all).then(|| given.actor.clone());
    if of.as_ref().is_some_and(|own| standing.iter().all(|it| !it.vote.by.is_same_person(own))) {
        let who = "the approver who granted it, the task's owner or an operator";
        return Err(CommandRejection::Forbidden(who).into());
    }
    Ok(Change::StandingApproval(StandingChange::Revoked { tool: tool.clone(), of }).into())
}

//! Adds an approver to a pending request.
//!
//! The quorum and existing votes are unchanged. Only an admin or a current approver can add
//! another. If the step names its approvers, that approver must be able to decide alone.

use crate::error::{CommandRejection, DecideError};
use crate::ids::{Principal, StepId};
use crate::rules::approvals::{ask, audience};
use crate::rules::decision::{Decision, DecisionContext};
use crate::rules::permissions::Groups;
use crate::rules::steps::transitions;
use crate::rules::stop;
use crate::state::event::{AddedApprover, Change};
use crate::state::hold::{Hold, HoldReason};
use crate::state::outcome::truncate;
use crate::state::record::{ApprovalRequestState, Definition, Key, StepStatus};
use crate::state::view::View;

/// A request to add an approver to a step.
#[derive(Clone, Debug, PartialEq)]
pub struct Escalation {
    pub step: StepId,
    /// The approver to add.
    pub to: Principal,
    pub reason: Option<String>,
    /// The caller's groups.
    pub groups: Groups,
    /// True if the caller has the `answer` permission on the task.
    pub may_answer: bool,
    /// True if the caller may add an approver without being one.
    pub is_admin: bool,
}

pub(crate) fn decide(
    view: &View,
    wanted: &Escalation,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let step = &wanted.step;
    view.require([Key::Header, Key::Gate, Key::Definition(step.clone()), Key::Step(step.clone())])?;
    view.require([Key::Owner, Key::Meta])?;
    let (definition, state) = (view.definition(step)?, view.step(step)?);
    let refuse = |why: &str| {
        let (step, why) = (step.clone(), why.to_owned());
        Err(CommandRejection::StepNotSteerable { step, why }.into())
    };
    transitions::require_open(view, definition)?;
    let (StepStatus::Held { hold }, Some(pending)) = (&state.status, &state.ask) else {
        return refuse("it has no pending request");
    };
    if !matches!(hold.reason, HoldReason::Approval | HoldReason::Input) {
        return refuse("it has no pending request; use `hand-over` to change the task's owner");
    }
    let current = current_approvers(view, hold)?;
    if current.contains(&wanted.to) {
        return Ok(Decision::unchanged());
    }
    if !wanted.is_admin {
        require_decider(view, definition, pending, hold, wanted, given)?;
    }
    let approvers: Vec<Principal> = current.into_iter().chain([wanted.to.clone()]).collect();
    let message = audience::waits_for(hold.reason, &approvers);
    let escalated = Change::Escalated(AddedApprover {
        step: step.clone(),
        to: wanted.to.clone(),
        quorum: pending.quorum,
        reason: wanted.reason.as_deref().map(|why| truncate(why, stop::NOTE_BYTES_MAX)),
    });
    let every = definition.plan.approval_request().and_then(|request| request.remind);
    let remind_at = every.map(|span| given.now.after(span));
    let hold = Hold { asked: approvers, message, remind_at, reminders: 0, ..(**hold).clone() };
    Ok(vec![escalated, Change::StepHeld { step: step.clone(), hold }].into())
}

/// Rejects a caller whose added approver could decide more than the caller can.
fn require_decider(
    view: &View,
    definition: &Definition,
    request: &ApprovalRequestState,
    hold: &Hold,
    wanted: &Escalation,
    given: &DecisionContext,
) -> Result<(), DecideError> {
    let refuse = |why: String| Err(CommandRejection::NotApprover(why).into());
    if !audience::is_approver(hold, &wanted.groups, wanted.may_answer, given) {
        return refuse("only an approver of this step can add another".to_owned());
    }
    audience::require_named_user(view, definition, request, hold, given)?;
    let meta = view.meta()?;
    if meta.approvers.is_empty() && !audience::names_approvers(definition, request, hold, meta) {
        return Ok(()); // the owner chooses who decides
    }
    match request.quorum {
        ..=1 => ask::require_other_than_owner(view, request, &wanted.groups, given),
        quorum => {
            refuse(format!("the step needs {quorum} approvers, so only an admin can add one"))
        }
    }
}

/// Returns the current approvers. If the plan names none, they are the task's owner and operators.
fn current_approvers(view: &View, hold: &Hold) -> Result<Vec<Principal>, DecideError> {
    if !hold.asked.is_empty() {
        return Ok(hold.asked.clone());
    }
    let operators = &view.meta()?.operators;
    Ok([view.owner()?.owner].into_iter().chain(operators.iter().cloned()).collect())
}

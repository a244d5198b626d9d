//! Applies approval requests, input requests and their resolution.

use super::{functions, lease, once, owner, settle};
use crate::error::DecideError;
use crate::state::event::{Change, Event, InputChange, StandingChange};
use crate::state::hold::{Answer, HoldReason};
use crate::state::outcome::FailureClass;
use crate::state::record::{CallKind, LastFailure, Rejection, StandingApproval, StepStatus, Vote};
use crate::state::view::View;

pub(super) fn requested(view: &mut View, event: &Event) -> Result<(), DecideError> {
    let Change::PeopleAsked { step, with_sha256, ask: request, .. } = &event.change else {
        return Ok(());
    };
    view.edit_step(step, |state| {
        state.resolved |= with_sha256.is_some();
        state.ask = Some(request.clone());
    })
}

/// Records an approval, or the rejection of a call. Other answers take effect through their own
/// events.
pub(super) fn hold_answered(view: &mut View, event: &Event) -> Result<(), DecideError> {
    if let Change::HoldAnswered {
        step: Some(step), reason: HoldReason::OnceConflict, answer, ..
    } = &event.change
    {
        return once::answered(view, step, *answer);
    }
    if let Change::HoldAnswered { step: Some(step), answer: Answer::Reject, note, .. } =
        &event.change
        && view.definition(step)?.call.is_some()
    {
        let failure = LastFailure {
            class: FailureClass::Rejected,
            message: String::new(),
            error: None,
            rejection: Some(Rejection { by: event.actor.clone(), note: note.clone() }),
            attempt: view.step(step)?.attempt,
            at: event.at,
        };
        return view.edit_step(step, |state| state.failure = Some(Box::new(failure)));
    }
    let Change::HoldAnswered {
        step: Some(step),
        reason: HoldReason::Approval,
        answer: Answer::Approve,
        ..
    } = &event.change
    else {
        return Ok(());
    };
    let vote = Vote { by: event.actor.clone(), at: event.at };
    view.edit_step(step, |state| {
        if let Some(request) = &mut state.ask {
            request.votes.push(vote);
        }
    })
}

/// Replaces the step's input. This counts as the actor's approval and discards earlier approvals.
pub(super) fn input_modified(view: &mut View, event: &Event) -> Result<(), DecideError> {
    let Change::InputModified(InputChange { step, number, digest, .. }) = &event.change else {
        return Ok(());
    };
    let vote = Vote { by: event.actor.clone(), at: event.at };
    view.edit_step(step, |state| {
        if let Some(request) = &mut state.ask {
            request.digest.clone_from(digest);
            request.modified_inputs = *number;
            request.modified_by = Some(vote.by.clone());
            request.votes = vec![vote];
        }
    })
}

/// Adds an approver, whom the step's next hold lists. Changing the quorum discards earlier
/// approvals.
pub(super) fn escalated(view: &mut View, event: &Event) -> Result<(), DecideError> {
    let Change::Escalated(added) = &event.change else { return Ok(()) };
    let (step, to, quorum) = (&added.step, &added.to, &added.quorum);
    owner::add_approver(view, to)?;
    view.edit_step(step, |state| {
        if let Some(request) = state.ask.as_mut().filter(|request| request.quorum != *quorum) {
            request.quorum = *quorum;
            request.votes.clear();
        }
    })
}

pub(super) fn step_answered(view: &mut View, event: &Event) -> Result<(), DecideError> {
    let Change::StepAnswered { step, checkpoint, .. } = &event.change else { return Ok(()) };
    if let Some(name) = checkpoint {
        functions::checkpoint_passed(view, step, name)?;
        if view.definition(step)?.is_call(CallKind::Value) {
            lease::count_idle(view, true)?;
        }
    }
    functions::call_answered(view, step)?;
    settle(view, step, StepStatus::Succeeded { at: event.at })
}

pub(super) fn standing(
    view: &mut View,
    event: &Event,
    change: &StandingChange,
) -> Result<(), DecideError> {
    match change.clone() {
        StandingChange::Granted { tool, approvers } => {
            let vote = Vote { by: event.actor.clone(), at: event.at };
            view.edit_gate(|gate| gate.standing.push(StandingApproval { tool, vote, approvers }))
        }
        StandingChange::Used { step, ask: request } => {
            view.edit_step(&step, |state| state.ask = Some(request))
        }
        StandingChange::Revoked { tool, of } => view.edit_gate(|gate| {
            let is_of = |vote: &Vote| of.as_ref().is_none_or(|of| of.is_same_person(&vote.by));
            gate.standing.retain(|it| it.tool != tool || !is_of(&it.vote));
        }),
    }
}

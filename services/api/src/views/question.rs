//! Renders a pending request for approval or input.

use standfast_domain::plan::OnExpiry;
use standfast_domain::time::Time;
use standfast_engine::queries::approval_requests::PendingApprovalRequest;
use standfast_protocol::questions::{Asked, Question};

pub(crate) fn view(now: Time, request: PendingApprovalRequest) -> serde_json::Result<Question> {
    let PendingApprovalRequest {
        records: ref base,
        definition,
        ref hold,
        state,
        content,
        confirmed_effects,
        is_repeated: _,
        related_effects,
        is_for_caller,
    } = request;
    let expires_at = base.gate.hold_ends_at(hold, now);
    let expires_at = expires_at.filter(|_| !base.gate.is_hold_clock_paused(hold));
    let plan = &definition.plan;
    Ok(Question {
        task: base.task.to_string(),
        step: plan.id.to_string(),
        reason: hold.reason.as_str().to_owned(),
        digest: state.digest.clone(),
        asked: serde_json::from_value::<Asked>(content)?,
        by: super::hold::asked(base, hold),
        quorum: state.quorum,
        approved_by: state.votes.iter().map(|vote| vote.by.to_string()).collect(),
        for_caller: is_for_caller,
        owner: !state.without_owner,
        undo: plan.undo.as_ref().map(|undo| undo.uses.to_string()),
        confirmed_effects,
        related_effects,
        diffs: Vec::new(),
        has_earlier_changes: false,
        unattended: state.renewal.is_none()
            && plan.approval_request().is_some_and(|it| it.unattended),
        build: (definition.call.as_ref().map(|call| &call.build))
            .filter(|build| !build.is_default())
            .map(ToString::to_string),
        since: hold.since.rfc3339(),
        expires_at: expires_at.map(Time::rfc3339),
        on_expiry: hold.then.as_ref().map(|then: &OnExpiry| then.as_str().to_owned()),
    })
}

//! Renders a pending request for approval or input.

use standfast_domain::plan::OnExpiry;
use standfast_domain::time::Time;
use standfast_engine::queries::questions::PendingQuestion;
use standfast_protocol::questions::{Asked, Question};

pub(crate) fn view(now: Time, question: PendingQuestion) -> serde_json::Result<Question> {
    let PendingQuestion { records: ref base, definition, ref hold, ask, asked, confirmed_effects } =
        question;
    let expires_at = base.gate.hold_ends_at(hold, now);
    let expires_at = expires_at.filter(|_| !base.gate.is_hold_clock_paused(hold));
    let plan = &definition.plan;
    Ok(Question {
        task: base.task.to_string(),
        step: plan.id.to_string(),
        reason: hold.reason.as_str().to_owned(),
        digest: ask.digest.clone(),
        asked: serde_json::from_value::<Asked>(asked)?,
        by: super::hold::asked(base, hold),
        quorum: ask.quorum,
        approved_by: ask.votes.iter().map(|vote| vote.by.to_string()).collect(),
        owner: !ask.without_owner,
        undo: plan.undo.as_ref().map(|undo| undo.uses.to_string()),
        confirmed_effects,
        diffs: Vec::new(),
        has_earlier_changes: false,
        unattended: ask.renewal.is_none() && plan.ask().is_some_and(|ask| ask.unattended),
        since: hold.since.rfc3339(),
        expires_at: expires_at.map(Time::rfc3339),
        on_expiry: hold.then.as_ref().map(|then: &OnExpiry| then.as_str().to_owned()),
    })
}

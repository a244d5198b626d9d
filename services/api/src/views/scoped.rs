//! Renders what the holder of a scoped token may see. It includes no error message, and no input
//! of a step other than one that the holder has to answer.

use serde_json::{Value, json};
use standfast_domain::rules::permissions::scoped::Capability;
use standfast_domain::time::Time;
use standfast_engine::mailboxes::stream::ConversationItem;
use standfast_engine::scoped::{ScopeTarget, ScopedCaller, Snapshot, TranscriptEvent};
use standfast_engine::streams::StreamItem;
use standfast_protocol::scoped::{ScopeEvent, ScopeMessage, ScopeSnapshot};

use super::{question, task};

pub(crate) fn snapshot(
    caller: &ScopedCaller,
    target: &ScopeTarget,
    found: Snapshot,
    now: Time,
) -> serde_json::Result<ScopeSnapshot> {
    let mut view = ScopeSnapshot::default();
    view.user = caller.identity.principal.person().to_string();
    for request in found.requests {
        let answers = caller.grant.answers(request.hold.reason);
        let id = request.id();
        let is_repeated = request.is_repeated;
        let definition = request.definition.clone();
        let mut full = question::view(now, request)?;
        if let Some(Value::Array(evidence)) = full.asked.card.get_mut("evidence") {
            definition.hide_context(evidence);
        }
        view.requests.push(serde_json::from_value(json!({
            "id": id,
            "reason": full.reason,
            "asked": full.asked,
            "answers": answers,
            "quorum": full.quorum,
            "approvals": full.approved_by.len(),
            "is_repeated": is_repeated,
            "has_related_effect": !full.related_effects.is_empty(),
            "expires_at": full.expires_at,
        }))?);
    }
    if [Capability::Read, Capability::Stream].iter().any(|it| caller.grant.can.contains(it)) {
        let (status, latest) = (&mut view.status, target.task.as_ref());
        status.task = latest.map(|it| it.task.to_string());
        status.state = latest.map(|it| task::state(it.header.state));
        status.turn = latest.and_then(|it| it.header.turn()).map(|turn| turn.number);
        status.queued = target.conversation.as_ref().map_or(0, |it| it.waiting());
        status.waiting_for = found.waiting_for.into_iter().map(str::to_owned).collect();
        view.values = found.values;
    }
    Ok(view)
}

/// Returns an event without fields.
pub(crate) fn marker(kind: &str) -> ScopeEvent {
    let mut event = ScopeEvent::default();
    event.kind = kind.to_owned();
    event
}

/// Returns the events that bring a client from the snapshot that it has to a new one.
pub(crate) fn changes(old: Option<&ScopeSnapshot>, new: &ScopeSnapshot) -> Vec<ScopeEvent> {
    let event = |kind: &str| {
        let (mut event, has) = (marker(kind), |part| kind == part || old.is_none());
        event.values = has("values").then(|| new.values.clone());
        event.requests = has("requests").then(|| new.requests.clone());
        event.status = has("status").then(|| new.status.clone());
        event
    };
    let Some(old) = old else { return vec![event("snapshot")] };
    let parts = [
        ("values", old.values != new.values),
        ("requests", old.requests != new.requests),
        ("status", old.status != new.status),
    ];
    parts.into_iter().filter(|(_, differs)| *differs).map(|(kind, _)| event(kind)).collect()
}

pub(crate) fn transcript_event(event: TranscriptEvent) -> ScopeEvent {
    let mut view = marker(event.item.name());
    (view.id, view.turn, view.result) = (Some(event.id), Some(event.turn), event.result);
    match event.item {
        ConversationItem::Message(it) => {
            let message: &mut ScopeMessage = view.message.get_or_insert_default();
            message.user = it.sent_by.user().map(Into::into);
            (message.status, message.sent_at) = (it.status.as_str().into(), it.sent_at.rfc3339());
            (message.id, message.payload) = (it.id, it.payload);
        }
        ConversationItem::Turn(StreamItem::Chunk(step, attempt, data)) => {
            (view.step, view.attempt, view.data) = (Some(step.into()), Some(attempt), Some(data));
        }
        ConversationItem::Turn(StreamItem::Retry(step, attempt)) => {
            (view.step, view.attempt) = (Some(step.into()), Some(attempt));
        }
        ConversationItem::Turn(StreamItem::End(state)) => view.state = Some(task::state(state)),
        ConversationItem::Turn(StreamItem::Gap)
        | ConversationItem::Rewind
        | ConversationItem::Closed => {}
    }
    view
}

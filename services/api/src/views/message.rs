//! Renders messages and conversations.

use serde_json::json;
use standfast_domain::mailbox::{Address, Message};
use standfast_domain::state::record::TaskState;
use standfast_domain::time::Time;
use standfast_engine::mailboxes::SentMessage;
use standfast_engine::mailboxes::queries::ConversationDetails;
use standfast_engine::queries::records::TaskRecords;
use standfast_protocol::conversations::{ConversationView, TurnView};
use standfast_protocol::messages::{MessageResponse, MessageView};

use super::text::{count, plain};
use super::{lease, task};

pub(crate) fn response(
    SentMessage { number, message, is_duplicate, .. }: SentMessage,
) -> MessageResponse {
    let mut view = MessageResponse::default();
    view.tasks.extend(message.task.map(|it| it.to_string()));
    (view.number, view.status) = (Some(number), Some(message.status.as_str().to_owned()));
    (view.started, view.note, view.duplicate) = (message.has_started, message.note, is_duplicate);
    view
}

pub(crate) fn view(address: &Address, number: u64, message: Message) -> MessageView {
    let mut view = MessageView::default();
    view.sensitive = message.is_sensitive();
    (view.number, view.id, view.key) = (number, message.id, address.key.clone());
    (view.sent_by, view.sent_at) = (message.sent_by.to_string(), message.sent_at.rfc3339());
    (view.payload, view.status) = (message.payload, message.status.as_str().to_owned());
    (view.task, view.started) = (message.task.map(|it| it.to_string()), message.has_started);
    view.note = message.note.or(message.stop.map(|it| {
        if it.reason.is_empty() { format!("stopped by {}", it.by) } else { plain(&it.reason) }
    }));
    match message.signal {
        Some(terms) => {
            (view.name, view.expires_at) = (Some(terms.name), Some(terms.expires_at.rfc3339()));
            view.trigger = address.channel.name().cloned();
        }
        None => view.encoding = message.start.and_then(|mut it| it.plan.steps[0].encoding.take()),
    }
    view
}

pub(crate) fn conversation(found: &ConversationDetails) -> ConversationView {
    let (mut view, mailbox) = (ConversationView::default(), &found.mailbox);
    let Some(conversation) = mailbox.conversation() else { return view };
    let Address { owner, channel, key } = &mailbox.address;
    (view.name, view.key, view.owner) =
        (channel.name().cloned().unwrap_or_default(), key.clone(), owner.to_string());
    view.status = match &conversation.turn {
        _ if conversation.closing().is_some() => "closing",
        _ if conversation.open_turn().is_some() || found.waiting() > 0 => "busy",
        Some(_) => "idle",
        None => "closed",
    }
    .to_owned();
    view.busy = json!(conversation.options.busy).as_str().unwrap_or_default().to_owned();
    view.turn = conversation.turn.as_ref().map(|turn| {
        let mut view = TurnView::default();
        (view.number, view.task) = (turn.number, turn.task.to_string());
        view.state = found.turn.as_ref().map(|it| task::state(it.state));
        view
    });
    (view.waiting, view.closed_through) = (found.waiting(), conversation.closed_through());
    (view.first_message, view.last_message) = (mailbox.first, mailbox.next - 1);
    view.limits = found.budget.as_ref().map(lease::limits).unwrap_or_default();
    view.active_at = conversation.active_at.rfc3339();
    view.expires_at = conversation.expires_at().map(Time::rfc3339);
    view
}

/// Describes a turn's place in its conversation.
pub(crate) fn explain_turn(records: &TaskRecords, found: &ConversationDetails) -> Vec<String> {
    let (Some(turn), view) = (records.header.turn(), conversation(found)) else {
        return Vec::new();
    };
    let mut lines = vec![plain(&format!(
        "turn {} of the conversation `{}` with the key `{}`",
        turn.number, view.name, view.key
    ))];
    if turn.is_unsaved {
        lines.push(
            "the state was not saved, so a repeat of its effects takes their receipts".to_owned(),
        );
    }
    if let Some((by, _)) = &records.header.lineage().superseded {
        lines.push(format!("a rewind of {by} has replaced it; its message gets a new turn"));
    } else if !records.header.state.is_final() {
        if turn.pending_stop.is_some() {
            lines.push("it stops once its code has received the message".to_owned());
        }
        if view.waiting > 0 {
            lines.push(format!(
                "waiting for this turn to end: {}",
                count(view.waiting, "later message")
            ));
        }
    } else if records.header.state == TaskState::Failed {
        lines.push(
            "its changes to the state are kept only if it has side effects or child \
                    tasks; later messages get their own turns"
                .to_owned(),
        );
    }
    lines
}

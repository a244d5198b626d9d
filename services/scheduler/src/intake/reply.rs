//! What a publisher is answered.

use serde::Serialize;
use standfast_domain::state::outcome::truncate;
use standfast_domain::state::record::TaskState as Stored;
use standfast_engine::ports::Delivery;
use standfast_engine::runtime::outbox::{OutgoingMessage, Recipient};
use standfast_protocol::tasks::TaskState;

/// Bytes of a request's id in its reply's: a message id has at most 255.
const REPLY_ID_BYTES_MAX: usize = 249;

/// Makes the reply to a message, if it wants one.
pub(super) fn reply_to(delivery: &Delivery, reply: &impl Serialize) -> Option<OutgoingMessage> {
    Some(OutgoingMessage {
        to: Recipient::Reply(delivery.reply_to.clone()?),
        message_id: reply_id(delivery.message_id.as_deref().unwrap_or("none")),
        correlation_id: correlation_id(delivery),
        body: serde_json::to_value(reply).expect("plain data"),
    })
}

/// Returns the correlation ID of the reply and the result.
pub(super) fn correlation_id(delivery: &Delivery) -> Option<String> {
    delivery.correlation_id.clone().or_else(|| delivery.message_id.clone())
}

/// Names a reply after its request. A request's id may be as long as AMQP allows, so its end
/// is left out where both do not fit.
pub(super) fn reply_id(request: &str) -> String {
    format!("reply/{}", truncate(request, REPLY_ID_BYTES_MAX))
}

/// Gives the word that publishers know for a stored state.
pub(super) fn task_state(state: Stored) -> TaskState {
    match state {
        Stored::Queued => TaskState::Queued,
        Stored::Running => TaskState::Running,
        Stored::Waiting => TaskState::Waiting,
        Stored::Blocked => TaskState::Blocked,
        Stored::Cancelling => TaskState::Cancelling,
        Stored::Cancelled => TaskState::Cancelled,
        Stored::Completed => TaskState::Completed,
        Stored::Failed => TaskState::Failed,
    }
}

//! The copy that is kept of what cannot be accepted.

use standfast_domain::time::Time;
use standfast_engine::installation::signatures::SignedMessage;
use standfast_engine::ports::{BrokerMessage, Delivery, MessageDestination};
use standfast_protocol::amqp::{
    PROBLEM_HEADER, REJECTED_AT_HEADER, ROUTING_KEY_HEADER, SENDER_HEADER, TOKEN_HEADER,
};
use standfast_protocol::headers::{TENANT, USER, USER_GROUPS};
use standfast_protocol::problem::Problem;

/// Bytes of the problem beside a rejected message: all headers go into one frame, which RabbitMQ
/// limits to 128 KiB, and those that the message came with are kept too.
const PROBLEM_BYTES_MAX: usize = 32 * 1024;
/// Bytes of the headers that a rejected message keeps of those it came with: with the problem and
/// the ids they fit one frame. Of more, those that do not fit are left out.
const COPIED_HEADERS_BYTES_MAX: usize = 64 * 1024;
/// Bytes that a header has on the wire besides name and value, at most.
const HEADER_BYTES: usize = 8;
/// The ID of the copy of a message that has none.
pub(super) const NO_ID: &str = "none";

const DELEGATION_HEADERS: [&str; 3] = [TENANT, USER, USER_GROUPS];

/// Returns the ID of a message's rejected copy.
pub(super) fn message_id(delivery: &Delivery) -> &str {
    delivery.message_id.as_deref().unwrap_or(NO_ID)
}

/// Names what a signature is for.
pub(super) fn signed_content(delivery: &Delivery) -> SignedMessage<'_> {
    let routing_key = &delivery.routing_key;
    let delegation = DELEGATION_HEADERS.map(|name| super::header(delivery, name));
    SignedMessage {
        message_id: message_id(delivery),
        routing_key,
        delegation,
        body: &delivery.body,
    }
}

/// Makes the rejected copy; tokens are left out, and headers that would leave the problem no
/// room.
pub(super) fn rejected_copy(
    delivery: &Delivery,
    problem: &Problem,
    at: Time,
    signature: Option<String>,
) -> BrokerMessage {
    let mut copy = signed_copy(delivery, signature);
    copy.headers.push((PROBLEM_HEADER.to_owned(), problem_header(problem)));
    copy.headers.push((REJECTED_AT_HEADER.to_owned(), at.rfc3339()));
    copy
}

/// Copies a message, with a signature in place of its credentials.
pub(super) fn signed_copy(delivery: &Delivery, signature: Option<String>) -> BrokerMessage {
    let own = [TOKEN_HEADER, PROBLEM_HEADER, REJECTED_AT_HEADER, ROUTING_KEY_HEADER, SENDER_HEADER];
    let mut room = COPIED_HEADERS_BYTES_MAX;
    let mut headers = Vec::new();
    // The signature covers these, so they must not be the ones that are left out.
    let mut all = Vec::from_iter(&delivery.headers);
    all.sort_by_key(|(name, _)| !DELEGATION_HEADERS.contains(&name.as_str()));
    for (name, value) in all {
        let bytes = name.len() + value.len() + HEADER_BYTES;
        if !own.contains(&name.as_str()) && bytes <= room {
            room -= bytes;
            headers.push((name.clone(), value.clone()));
        }
    }
    headers.push((ROUTING_KEY_HEADER.to_owned(), delivery.routing_key.clone()));
    headers.extend(signature.map(|signature| (SENDER_HEADER.to_owned(), signature)));
    BrokerMessage {
        destination: MessageDestination::Rejected,
        message_id: message_id(delivery).to_owned(),
        correlation_id: delivery.correlation_id.clone(),
        headers,
        body: delivery.body.clone(),
    }
}

/// Writes a problem so that it fits a header: with as many of its faults as there is room for.
fn problem_header(problem: &Problem) -> String {
    let mut shown = problem.clone();
    loop {
        let text = serde_json::to_string(&shown).expect("plain data");
        if text.len() <= PROBLEM_BYTES_MAX || shown.errors.is_empty() {
            return text;
        }
        shown.errors.truncate(shown.errors.len() / 2);
    }
}

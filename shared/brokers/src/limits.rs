//! Message limits. They are the same for every broker, so that work that runs in embedded mode also
//! runs on RabbitMQ.

use standfast_ports::{BrokerError, BrokerMessage, MessageDestination};

/// The maximum size of an AMQP 0-9-1 short string, whose length is stored in one byte. Applies to
/// queue names, routing keys, message IDs, correlation IDs and header names.
pub const SHORT_STRING_BYTES_MAX: usize = 255;

/// The maximum body size: the smallest default limit of the supported brokers (16 MiB from RabbitMQ
/// 4.0 on). Larger payloads must be stored as blobs and passed by reference.
pub const BODY_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Rejects a message that AMQP cannot carry, naming the field. Rejected and deferred messages may
/// have any size, because they arrived through the same broker.
pub(crate) fn check_message(message: &BrokerMessage) -> Result<(), BrokerError> {
    check_short_string("message ID", &message.message_id)?;
    if let Some(id) = &message.correlation_id {
        check_short_string("correlation ID", id)?;
    }
    if let MessageDestination::Reply(queue) = &message.destination {
        check_short_string("reply queue", queue)?;
    }
    for (name, _) in &message.headers {
        check_short_string("header name", name)?;
    }
    let came_in = matches!(
        message.destination,
        MessageDestination::Rejected | MessageDestination::Deferred | MessageDestination::Overflow
    );
    if message.body.len() > BODY_BYTES_MAX && !came_in {
        return Err(BrokerError::Refused(format!(
            "the body has {} bytes, and the limit is {BODY_BYTES_MAX}; store it as a blob",
            message.body.len()
        )));
    }
    Ok(())
}

/// Rejects a string that does not fit an AMQP short string.
pub(crate) fn check_short_string(what: &str, text: &str) -> Result<(), BrokerError> {
    if text.len() <= SHORT_STRING_BYTES_MAX {
        return Ok(());
    }
    Err(BrokerError::Refused(format!(
        "the {what} has {} bytes, and the limit is {SHORT_STRING_BYTES_MAX}",
        text.len()
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_string_is_measured_in_bytes() {
        assert!(check_short_string("message ID", &"é".repeat(127)).is_ok());
        let refusal = check_short_string("message ID", &"é".repeat(128)).unwrap_err();
        assert_eq!(
            refusal.to_string(),
            "publish: the message ID has 256 bytes, and the limit is 255"
        );
    }
}

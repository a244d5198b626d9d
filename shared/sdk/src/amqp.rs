//! AMQP connection helpers for the publisher and the worker.

use std::str::FromStr;
use std::time::Duration;

use async_recursion::async_recursion as boxed;
use lapin::types::ShortString;
use lapin::uri::AMQPUri;
use lapin::{Connection, ConnectionProperties, ErrorKind};

use crate::error::Error;

/// The timeout for connecting, declaring and confirming.
pub(crate) const BROKER_TIMEOUT: Duration = Duration::from_secs(10);
/// The default heartbeat interval. The broker's default takes two minutes to detect a dead peer.
const HEARTBEAT_SECS: u16 = 10;
/// AMQP reply codes.
const ACCESS_REFUSED: u16 = 403;
const NOT_ALLOWED: u16 = 530;

/// Parses a broker URL.
pub(crate) fn parse_uri(url: &str) -> Result<AMQPUri, Error> {
    // The address may hold a password, so the error does not repeat it.
    let mut uri = AMQPUri::from_str(url.trim()).map_err(|_| {
        let form = "amqp://USER:PASSWORD@HOST:5672/VHOST or amqps://…, percent-encoded";
        Error::Setup(format!("use the broker's URL: expected {form}"))
    })?;
    uri.query.heartbeat.get_or_insert(HEARTBEAT_SECS);
    Ok(uri)
}

/// Opens a connection; lapin's own recovery stays off, since it does not bring back channels.
#[boxed]
pub(crate) async fn connect(uri: &AMQPUri, name: &str) -> Result<Connection, Error> {
    let properties = ConnectionProperties::default().with_connection_name(name.into());
    match in_time("connect", Connection::connect_uri(uri.clone(), properties)).await {
        Err(Error::Broker(error)) => Err(match configuration_error(&error, uri) {
            Some(cause) => Error::Setup(format!("connect to the broker: {cause}")),
            None => Error::Broker(error),
        }),
        connected => connected,
    }
}

/// Returns the cause of a failed connection if retrying will not help.
fn configuration_error(error: &lapin::Error, uri: &AMQPUri) -> Option<String> {
    match error.kind() {
        ErrorKind::IOError(cause) => standfast_http_client::configuration_error(&**cause),
        ErrorKind::ProtocolError(cause) => match cause.get_id() {
            ACCESS_REFUSED => Some("the user name or password was rejected".to_owned()),
            // A connection limit has the same code, but is transient.
            NOT_ALLOWED if !cause.to_string().contains("connection limit") => Some(format!(
                "virtual host `{}` does not exist or the user may not access it (the default \
                 one is written /%2f)",
                uri.vhost
            )),
            _ => None,
        },
        _ => None,
    }
}

/// Applies [`BROKER_TIMEOUT`] to a broker operation.
pub(crate) async fn in_time<T>(
    what: &str,
    answer: impl Future<Output = lapin::Result<T>>,
) -> Result<T, Error> {
    match tokio::time::timeout(BROKER_TIMEOUT, answer).await {
        Ok(answer) => Ok(answer?),
        Err(_) => Err(Error::NotPublished(format!("the broker timed out: {what}"))),
    }
}

/// Converts to an AMQP short string, returning an error if it is too long.
pub(crate) fn short(what: &str, text: &str) -> Result<ShortString, Error> {
    ShortString::try_new(text).map_err(|_| {
        Error::Setup(format!("use this {what}: expected at most 255 bytes, found {}", text.len()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_name_is_an_error() {
        assert!(short("key", &"k".repeat(255)).is_ok());
        assert!(matches!(short("key", &"k".repeat(256)), Err(Error::Setup(_))));
    }

    #[test]
    fn an_address_gets_a_heartbeat_and_its_password_stays_out_of_errors() {
        assert_eq!(parse_uri("amqp://x").unwrap().query.heartbeat, Some(HEARTBEAT_SECS));
        assert_eq!(parse_uri("amqp://x?heartbeat=3").unwrap().query.heartbeat, Some(3));
        let error = parse_uri("http://ana:secret@x").unwrap_err().to_string();
        assert!(!error.contains("secret"), "{error}");
    }
}

//! Reads Redis's replies and errors. A reply of another shape than asked for means that someone
//! else wrote under our keys: it is named as such, never guessed at.

use ::redis::{ErrorKind, RedisError, RedisResult, Value};
use standfast_domain::commit::{CommitId, StoredRecord};
use standfast_domain::time::Time;
use standfast_ports::StoreError;

fn unexpected_reply(wanted: &str, found: &Value) -> StoreError {
    let kind = match found {
        Value::Nil => "nothing",
        Value::Int(_) => "a number",
        Value::BulkString(_) | Value::SimpleString(_) | Value::Okay => "a description",
        Value::Array(_) => "a list",
        _ => "another kind of reply",
    };
    StoreError::Corrupt(format!("expected {wanted} from redis, found {kind}"))
}

/// Makes an error of a reply that is one.
pub(super) fn reply_or_error(value: Value) -> RedisResult<Value> {
    match value {
        Value::ServerError(error) => Err(error.into()),
        other => Ok(other),
    }
}

/// Takes a list.
pub(super) fn array(value: Value) -> Result<Vec<Value>, StoreError> {
    match value {
        Value::Array(values) => Ok(values),
        other => Err(unexpected_reply("a list", &other)),
    }
}

/// Takes a whole number.
pub(super) fn integer(value: Option<Value>) -> Result<i64, StoreError> {
    match value.unwrap_or_default() {
        Value::Int(number) => Ok(number),
        other => Err(unexpected_reply("a number", &other)),
    }
}

/// Takes bytes.
pub(super) fn bytes(value: Value) -> Result<Vec<u8>, StoreError> {
    match value {
        Value::BulkString(bytes) => Ok(bytes),
        other => Err(unexpected_reply("a description", &other)),
    }
}

/// Takes a text.
pub(super) fn text(value: Value) -> Result<String, StoreError> {
    String::from_utf8(bytes(value)?)
        .map_err(|_| StoreError::Corrupt("an index contains invalid UTF-8".into()))
}

/// Takes a number that is kept as text; nothing counts as zero.
pub(super) fn number_in_text(value: Value) -> Result<i64, StoreError> {
    if value == Value::Nil {
        return Ok(0);
    }
    text(value)?
        .parse()
        .map_err(|_| StoreError::Corrupt("expected a number in the clock's key".into()))
}

/// Takes the reply to `TIME`.
pub(super) fn time(value: Value) -> Result<Time, StoreError> {
    let mut parts = array(value)?.into_iter();
    let seconds = number_in_text(parts.next().unwrap_or_default())?;
    let micros = number_in_text(parts.next().unwrap_or_default())?;
    Ok(Time(seconds.saturating_mul(1_000).saturating_add(micros / 1_000)))
}

/// Takes `wanted` records.
pub(super) fn records(
    values: impl ExactSizeIterator<Item = Value>,
    wanted: usize,
) -> Result<Vec<Option<StoredRecord>>, StoreError> {
    if values.len() != wanted {
        let fault = format!("expected {wanted} records from redis, found {}", values.len());
        return Err(StoreError::Corrupt(fault));
    }
    values.map(record).collect()
}

/// Takes one record.
pub(super) fn record(value: Value) -> Result<Option<StoredRecord>, StoreError> {
    if value == Value::Nil {
        return Ok(None);
    }
    let mut bytes = bytes(value)?;
    let Some((version, _)) = CommitId::parse_prefix(&bytes) else {
        return Err(StoreError::Unversioned(bytes));
    };
    bytes.drain(..CommitId::CHARS);
    Ok(Some(StoredRecord { version, bytes }))
}

/// What keeps a TLS connection from being made however often it is tried, by a part of the error's
/// text, and what to do where the text does not say it.
const TLS_REFUSALS: [(&str, &str); 5] = [
    ("UnknownIssuer", NAME_AUTHORITY),
    ("BadSignature", NAME_AUTHORITY), // of an authority that kept its name and changed its key
    ("invalid peer certificate", ""),
    ("PEM from file", ": see SSL_CERT_FILE and SSL_CERT_DIR"),
    ("CertificateRequired", ": set `tls-auth-clients no` in redis"),
];

const NAME_AUTHORITY: &str = ": set SSL_CERT_FILE to the server's CA certificate";

/// Says why no TLS connection can be made, if that is the reason.
pub(super) fn tls_refusal(error: &RedisError) -> Option<String> {
    let text = error.to_string();
    let (_, advice) = TLS_REFUSALS.iter().find(|(part, _)| text.contains(part))?;
    Some(format!("{text}{advice}"))
}

/// What an error means for the call, and whether the connection is of further use.
pub(super) struct ClassifiedRedisError {
    /// For the caller.
    pub(super) error: StoreError,
    /// Whether the next call should connect anew.
    pub(super) reconnect: ReconnectPolicy,
}

/// Whether a connection is given up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReconnectPolicy {
    /// It is sound.
    No,
    /// It is dead.
    Now,
    /// It works but may lead to the wrong server; a new one leads to the same if it is new.
    IfOld,
}

/// Converts an error of a connection that is not shared.
pub(super) fn store_error(error: RedisError) -> StoreError {
    classify_error(&error).error
}

/// Judges an error. Unknown ones count as `Unavailable`: trying again is always safe.
pub(super) fn classify_error(error: &RedisError) -> ClassifiedRedisError {
    let error = match error.clone().into_server_errors() {
        Some(errors) => match errors.first() {
            Some((_, first)) => return classify_server_error(first.code(), first.details()),
            None => error,
        },
        None => error,
    };
    match error.kind() {
        ErrorKind::UnexpectedReturnType => ClassifiedRedisError {
            error: StoreError::Corrupt(error.to_string()),
            reconnect: ReconnectPolicy::No,
        },
        // Timeouts are among these: a server that hangs, or a half-open connection, would make
        // every later call wait as long.
        _ => {
            let text = tls_refusal(error).unwrap_or_else(|| error.to_string());
            ClassifiedRedisError {
                error: StoreError::Unavailable(text),
                reconnect: ReconnectPolicy::Now,
            }
        }
    }
}

/// The code is the first word of Redis's error. Before Redis 7 a script's errors came as `ERR`
/// with the real code within the text.
fn classify_server_error(code: &str, details: Option<&str>) -> ClassifiedRedisError {
    let details = details.unwrap_or_default();
    let is = |wanted: &[&str]| {
        wanted.contains(&code)
            || code == "ERR" && details.split([' ', ':', '-']).any(|word| wanted.contains(&word))
    };
    let said = format!("Redis returned {code} {details}");
    if is(&["WRONGTYPE"]) {
        return ClassifiedRedisError {
            error: StoreError::Corrupt(said),
            reconnect: ReconnectPolicy::No,
        };
    }
    // A former primary stays connected: a fresh connection may find the new one.
    if is(&["READONLY"]) {
        return ClassifiedRedisError {
            error: StoreError::ReadOnly(said),
            reconnect: ReconnectPolicy::IfOld,
        };
    }
    if is(&["OOM"]) {
        let advice = "Redis is at its memory limit (OOM); run `standfast purge` or raise maxmemory";
        let error = StoreError::ReadOnly(advice.to_owned());
        return ClassifiedRedisError { error, reconnect: ReconnectPolicy::No };
    }
    if is(&["MISCONF", "NOREPLICAS"]) {
        return ClassifiedRedisError {
            error: StoreError::ReadOnly(said),
            reconnect: ReconnectPolicy::No,
        };
    }
    ClassifiedRedisError { error: StoreError::Unavailable(said), reconnect: ReconnectPolicy::No }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_told_apart() {
        let script = "Error running script (call to f_1): @user_script:1: ";
        for (code, details, wanted) in [
            ("READONLY", "You can't write against a read only replica.", "write"),
            ("OOM", "command not allowed when used memory > 'maxmemory'.", "write"),
            ("ERR", &format!("{script}-OOM command not allowed")[..], "write"),
            ("MISCONF", "Errors writing to the AOF file: No space left on device", "write"),
            ("WRONGTYPE", "Operation against a key", "read"),
            ("ERR", &format!("{script}WRONGTYPE Operation against a key")[..], "read"),
            ("BUSY", "Redis is busy running a script.", "reach"),
            ("LOADING", "Redis is loading the dataset in memory", "reach"),
            ("MASTERDOWN", "Link with MASTER is down", "reach"),
            ("ERR", "unknown command", "reach"),
        ] {
            let verdict = classify_server_error(code, Some(details));
            assert!(verdict.error.to_string().starts_with(wanted), "{code} {details}");
        }
    }

    #[test]
    fn a_record_without_a_version_is_given_with_the_fault() {
        for bytes in [&b""[..], b"short", b"not hexadecimal!{}"] {
            let found = record(Value::BulkString(bytes.to_vec()));
            assert!(matches!(found, Err(StoreError::Unversioned(found)) if found == bytes));
        }
        let found = record(Value::BulkString(b"000000000000000a\0\xff".to_vec())).unwrap();
        let wanted = StoredRecord { version: CommitId(10), bytes: b"\0\xff".to_vec() };
        assert_eq!(found, Some(wanted));
    }
}

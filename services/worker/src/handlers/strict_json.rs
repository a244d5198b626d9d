//! Parses the JSON output of programs and servers with the domain's strict parser.

use serde_json::Value;
use standfast_domain::json::{self, DEPTH_MAX, JsonLimits};

use super::SecretMasker;

/// Parses one value, ignoring a byte order mark. Returns the first error as a message.
pub(super) fn parse(bytes: &[u8]) -> Result<Value, String> {
    let bytes = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes);
    // Callers limit the size while they read.
    let limits = JsonLimits { bytes_max: usize::MAX, depth_max: DEPTH_MAX };
    json::read(bytes, limits).map_err(|errors| {
        let first = errors.into_iter().take(1).map(|error| match error.pointer.as_str() {
            "" => error.message,
            pointer => format!("{pointer}: {}", error.message),
        });
        first.collect()
    })
}

/// Like [`parse`], but masks secrets in the value and in the error.
pub(super) fn parse_masked(bytes: &[u8], masker: &SecretMasker) -> Result<Value, String> {
    parse(bytes).map(|value| masker.value(value)).map_err(|_| {
        // Errors quote a shortened excerpt, in which a secret could no longer be recognized.
        let masked = masker.text(&String::from_utf8_lossy(bytes));
        parse(masked.as_bytes())
            .err()
            .unwrap_or_else(|| "not UTF-8, or contains an unescaped secret".to_owned())
    })
}

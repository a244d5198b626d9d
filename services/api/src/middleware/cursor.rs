//! Opaque cursors: a position plus a digest that ties it to one list and its filters.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use standfast_domain::canonical::digest_hex;

use crate::middleware::problems::ApiError;

/// Hex digits of the digest that are kept: enough that no mistake goes unnoticed.
const DIGEST_CHARS: usize = 16;

/// Identifies a list and its filters.
pub(crate) struct CursorScope(String);

impl CursorScope {
    /// Creates a scope from the values that distinguish the list.
    pub fn new(filters: &serde_json::Value) -> Self {
        Self(digest_hex(filters)[..DIGEST_CHARS].to_owned())
    }

    /// Encodes a position as a cursor.
    pub fn cursor(&self, place: &str) -> String {
        URL_SAFE_NO_PAD.encode(format!("{}{place}", self.0))
    }

    /// Reads a cursor of this list.
    pub fn position(&self, cursor: &str) -> Result<String, ApiError> {
        let bytes = URL_SAFE_NO_PAD.decode(cursor).map_err(|_| ApiError::bad_cursor())?;
        let text = String::from_utf8(bytes).map_err(|_| ApiError::bad_cursor())?;
        text.strip_prefix(&self.0).map(str::to_owned).ok_or_else(ApiError::bad_cursor)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_cursor_belongs_to_its_list() {
        let (one, two) =
            (CursorScope::new(&json!({"state": "failed"})), CursorScope::new(&json!({})));
        let cursor = one.cursor("000|t");
        assert_eq!(one.position(&cursor).unwrap(), "000|t");
        assert!(two.position(&cursor).is_err());
        for text in ["", "x", "!!", &cursor[1..]] {
            assert!(one.position(text).is_err(), "{text}");
        }
    }
}

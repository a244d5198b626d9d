//! Exception details in completions, failures and results.

use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

/// An exception that a handler raised. The server shortens long values.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ErrorDetails {
    /// The exception's type, such as `KeyError`.
    #[serde(default, rename = "type", skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "any_as_text")]
    pub type_name: Option<String>,
    /// The stack trace, in the format of the handler's language.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "any_as_text")]
    pub stack: Option<String>,
    /// The type and message of the exception that caused this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "any_as_text")]
    pub cause: Option<String>,
    /// The exception's data fields. They are dropped if they exceed 16 KiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data: Option<Value>,
}

/// Accepts any value, so that a malformed detail cannot invalidate a completion.
fn any_as_text<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    Ok(match Value::deserialize(deserializer)? {
        Value::Null => None,
        Value::String(text) => Some(text),
        other => Some(other.to_string()),
    })
}

//! Exceptions, as completions, failures and results carry them.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// An exception that a handler raised. The server shortens long values.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ErrorDetails {
    /// The exception's type, such as `KeyError`.
    #[serde(default, rename = "type", skip_serializing_if = "Option::is_none")]
    pub type_name: Option<String>,
    /// The stack trace, in the format of the handler's language.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stack: Option<String>,
    /// The type and message of the exception that caused this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
}

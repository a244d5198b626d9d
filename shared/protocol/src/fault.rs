//! Validation errors.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A validation error in a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Fault {
    /// A JSON Pointer (RFC 6901) into the plan or body, such as `/steps/2/needs/0`. Empty for the
    /// whole document, and `?name` for a query parameter.
    pub pointer: String,
    /// A description of the error.
    pub message: String,
}

impl Fault {
    /// Returns true if a plan uses a handler that no worker has registered yet.
    pub fn is_unknown_handler(&self) -> bool {
        self.message.starts_with("unknown handler `")
    }
}

//! Caller identity and browser sessions.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The authenticated caller.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SessionView {
    /// The principal, such as `user:ana`.
    pub principal: String,
    /// The caller's roles, such as `admin` or `publisher`.
    pub roles: Vec<String>,
}

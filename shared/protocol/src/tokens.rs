//! API tokens.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

pub use crate::deprecated::tokens::*;

/// An installation-wide role.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, ToSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// Has full access, including token management.
    Admin,
    /// Submits tasks, and views and controls its own tasks.
    Publisher,
    /// Announces handlers and claims attempts.
    Worker,
}

/// A request to create a token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TokenRequest {
    /// The principal that the token authenticates, such as `user:ana`.
    pub principal: String,
    /// The roles that the token grants.
    pub roles: Vec<Role>,
    /// Groups that the principal is a member of, such as `group:finance`.
    #[serde(default)]
    pub groups: Vec<String>,
    /// The token's lifetime in milliseconds. If absent, it never expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub valid_ms: Option<u64>,
}

/// A new token. The secret is returned only once; the server stores its SHA-256 digest.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = TokenIssued)]
pub struct TokenResponse {
    /// The secret, to be sent as `Authorization: Bearer SECRET`.
    pub secret: String,
    /// The token's metadata.
    pub token: TokenView,
}

/// Hides the secret, so that it does not reach a log by accident.
impl std::fmt::Debug for TokenResponse {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TokenIssued").field("token", &self.token).finish_non_exhaustive()
    }
}

/// The token's metadata.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TokenView {
    /// The token's public ID.
    pub id: String,
    /// The principal that the token authenticates, such as `user:ana`.
    pub principal: String,
    /// The roles that the token grants.
    pub roles: Vec<Role>,
    /// Groups of the principal.
    #[serde(default)]
    pub groups: Vec<String>,
    /// When the token was created.
    pub created_at: String,
    /// When the token expires. Absent if it never does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<String>,
}

/// All tokens.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TokenPage {
    /// The tokens, oldest first.
    pub tokens: Vec<TokenView>,
}

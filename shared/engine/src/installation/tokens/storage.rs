//! Token storage: a record each, a counter and an index by ID.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};
use standfast_domain::commit::{Commit, CommitId, IndexScope, Scope};
use standfast_domain::ids::Principal;
use standfast_domain::rules::permissions::{Groups, Identity, Role};
use standfast_domain::state::ceiling::Ceiling;
use standfast_domain::time::Time;

use super::TokenService;
use crate::EngineError;
use crate::ports::{BATCH_MAX, IndexRange, LoadRequest, StoreError};

/// The prefix of the name that a broker user has instead of a digest.
pub(super) const AMQP_PREFIX: &str = "amqp/";
const INDEX: &str = "tokens";
const COUNT: &str = "tokens";

/// A stored token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessToken {
    /// A public ID that does not reveal the secret.
    pub id: String,
    pub principal: Principal,
    /// A record may store a single one as `role`.
    #[serde(deserialize_with = "one_or_more", alias = "role")]
    pub roles: BTreeSet<Role>,
    /// The groups that the token acts as.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub groups: BTreeSet<Principal>,
    /// The limits on what the principal can do with this token.
    #[serde(default, skip_serializing_if = "Ceiling::is_unlimited")]
    pub ceiling: Ceiling,
    /// The expiry time, by the store's clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<Time>,
    /// The creator's description of the token's purpose.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub label: String,
    /// The creation time, by the store's clock.
    pub created_at: Time,
    /// The SHA-256 of the secret in hex, or `amqp/USER` for a broker user, who has no secret here.
    pub(super) sha256: String,
}

impl AccessToken {
    /// Returns the broker user that the token belongs to, if any.
    pub fn amqp_user(&self) -> Option<&str> {
        self.sha256.strip_prefix(AMQP_PREFIX)
    }

    pub(super) fn index_entry(&self) -> (&'static str, String) {
        (INDEX, format!("{}|{}", self.id, self.sha256))
    }

    pub(super) fn identity(&self) -> Identity {
        Identity {
            principal: self.principal.clone(),
            roles: self.roles.clone(),
            user_groups: BTreeSet::new(),
            has_link: false,
            groups: Groups::Named(self.groups.clone()),
            ceiling: Arc::new(self.ceiling.clone()),
        }
    }
}

/// Deserialises a set of roles, or a single role.
fn one_or_more<'de, D: Deserializer<'de>>(from: D) -> Result<BTreeSet<Role>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Roles {
        One(Role),
        More(BTreeSet<Role>),
    }
    Ok(match Roles::deserialize(from)? {
        Roles::One(role) => BTreeSet::from([role]),
        Roles::More(roles) => roles,
    })
}

/// The numbers of tokens ever created and not yet revoked. Every change guards this record.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct TokenCount {
    pub made: u64,
    pub alive: u64,
    /// False if creating the first token has revoked the scoped tokens of the local user.
    #[serde(default)]
    pub keeps_local_grants: bool,
}

impl TokenCount {
    pub fn honours_local_grants(self) -> bool {
        self.made == 0 || self.keeps_local_grants
    }
}

impl TokenService {
    pub(super) async fn count(&self) -> Result<(TokenCount, Option<CommitId>), EngineError> {
        Ok(match self.load::<TokenCount>(COUNT).await? {
            Some((count, version)) => (count, Some(version)),
            None => (TokenCount::default(), None),
        })
    }

    /// Commits a token's creation or removal with the new count. Returns false on a conflict.
    pub(super) async fn change(
        &self,
        token: Commit,
        count: TokenCount,
        version: Option<CommitId>,
    ) -> Result<bool, EngineError> {
        let commit = token.guard(COUNT, version).put(COUNT, encode(&count));
        self.engine.commit_raw(commit).await
    }

    /// Loads the tokens whose index entries start with `prefix`.
    pub(super) async fn read_tokens(&self, prefix: &str) -> Result<Vec<AccessToken>, EngineError> {
        let mut tokens = Vec::new();
        let mut after = prefix.to_owned();
        loop {
            let limit = if prefix.is_empty() { BATCH_MAX } else { 1 };
            let range =
                IndexRange { after, limit, ..IndexRange::of(IndexScope::Installation, INDEX) };
            let page = self.engine.read_page(&range).await?;
            let Some(last) = page.last().cloned() else { return Ok(tokens) };
            let hashes = page.iter().filter_map(|member| member.split_once('|'));
            let fields = hashes.map(|(_, sha256)| field(sha256)).collect();
            let load = LoadRequest { scope: Scope::Installation, fields };
            let (_, records) = self.engine.store().load(&[load]).await?;
            for stored in records.into_iter().flatten().flatten() {
                tokens.push(decode(&stored.bytes)?);
            }
            if !prefix.is_empty() {
                return Ok(tokens);
            }
            after = last;
        }
    }

    pub(super) async fn load<T: DeserializeOwned>(
        &self,
        field: &str,
    ) -> Result<Option<(T, CommitId)>, EngineError> {
        let [stored] = self.engine.load_stored(Scope::Installation, [field.to_owned()]).await?;
        let Some(stored) = stored else { return Ok(None) };
        Ok(Some((decode(&stored.bytes)?, stored.version)))
    }
}

pub(super) fn field(sha256: &str) -> String {
    format!("token/{sha256}")
}

pub(super) fn encode(record: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(record).expect("plain data")
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, EngineError> {
    let corrupt = |error| StoreError::Corrupt(format!("invalid token record: {error}"));
    Ok(serde_json::from_slice(bytes).map_err(corrupt)?)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn old_tokens_decode_and_new_ones_round_trip() {
        let old = json!({
            "id": "k1", "principal": "user:ana", "role": "publisher", "label": "x",
            "created_at": 5, "sha256": "ab",
        });
        let token: AccessToken = decode(old.to_string().as_bytes()).unwrap();
        assert_eq!(token.roles, BTreeSet::from([Role::Publisher]));
        assert!(
            token.groups.is_empty() && token.ceiling.is_unlimited() && token.expires_at.is_none()
        );
        let more = AccessToken {
            roles: [Role::Publisher, Role::Worker].into(),
            groups: [Principal::new("group:g").unwrap()].into(),
            expires_at: Some(Time(9)),
            ..token
        };
        assert_eq!(decode::<AccessToken>(&encode(&more)).unwrap(), more);
    }
}

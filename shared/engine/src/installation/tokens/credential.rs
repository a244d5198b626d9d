//! Resolves a secret or broker user to an identity, and caches the result.

use std::time::Duration;

use async_recursion::async_recursion as boxed;
use standfast_domain::commit::Scope;
use standfast_domain::ids::Principal;
use standfast_domain::rules::permissions::Identity;
use standfast_domain::time::Time;
use subtle::ConstantTimeEq;

use super::storage::{AMQP_PREFIX, AccessToken, field};
use super::{TokenService, lock, sha256_hex};
use crate::EngineError;

/// The record of the principal that has taken over an imported data directory.
const LOCAL_OWNER: &str = "local-owner";
/// How long a valid token is cached, and so how long a revoked one may still work.
const CACHE_TTL: Duration = Duration::from_secs(5);
/// The cache's capacity. The cache is cleared when it is full.
const CACHE_ENTRIES_MAX: usize = 4_096;

/// The result of looking up a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TokenStatus {
    Valid(Credential),
    Expired,
    /// The token never existed, or was revoked.
    Unknown,
}

/// An authenticated identity and its token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Credential {
    /// The token's ID.
    pub token: String,
    pub identity: Identity,
    expires_at: Option<Time>,
    /// Identifies the token's record: the secret's digest, or `amqp/USER` for a broker user.
    record_name: String,
}

impl TokenService {
    /// Returns the identity for a secret, or `None` if it is unknown, revoked or expired.
    #[boxed]
    pub async fn authenticate(&self, secret: &str) -> Result<Option<Identity>, EngineError> {
        Ok(match self.token_status(secret).await? {
            TokenStatus::Valid(credential) => Some(credential.identity),
            TokenStatus::Expired | TokenStatus::Unknown => None,
        })
    }

    /// Looks up a token by its secret.
    #[boxed]
    pub async fn token_status(&self, secret: &str) -> Result<TokenStatus, EngineError> {
        self.read_status(&sha256_hex(secret)).await
    }

    /// Looks up the grant of a broker user.
    #[boxed]
    pub async fn amqp_user_status(&self, user: &str) -> Result<TokenStatus, EngineError> {
        self.read_status(&format!("{AMQP_PREFIX}{user}")).await
    }

    /// Looks up a token by its ID.
    #[boxed]
    pub async fn status_by_id(&self, id: &str) -> Result<TokenStatus, EngineError> {
        let cached = lock(&self.credential_cache).values().find(|(_, it)| it.token == id).cloned();
        if let Some((_, credential)) = cached {
            return self.read_status(&credential.record_name).await;
        }
        let tokens = self.read_tokens(&format!("{id}|")).await?;
        match tokens.into_iter().find(|token| token.id == id) {
            Some(token) => self.read_status(&token.sha256).await,
            None => Ok(TokenStatus::Unknown),
        }
    }

    /// Revalidates a credential. Returns `None` if its token has expired or was revoked.
    #[boxed]
    pub async fn refresh(
        &self,
        credential: &Credential,
    ) -> Result<Option<Credential>, EngineError> {
        Ok(match self.read_status(&credential.record_name).await? {
            TokenStatus::Valid(credential) => Some(credential),
            TokenStatus::Expired | TokenStatus::Unknown => None,
        })
    }

    async fn read_status(&self, sha256: &str) -> Result<TokenStatus, EngineError> {
        let monotonic = self.engine.clock().monotonic();
        let cached = lock(&self.credential_cache).get(sha256).cloned();
        let credential = match cached {
            Some((at, known)) if monotonic.saturating_sub(at) < CACHE_TTL => known,
            Some(_) | None => {
                let Some((token, _)) = self.load::<AccessToken>(&field(sha256)).await? else {
                    lock(&self.credential_cache).remove(sha256);
                    self.engine.require_data().await?;
                    return Ok(TokenStatus::Unknown);
                };
                if !bool::from(token.sha256.as_bytes().ct_eq(sha256.as_bytes())) {
                    return Ok(TokenStatus::Unknown);
                }
                let (identity, expires_at) = (self.identity_of(&token).await?, token.expires_at);
                let (token, place) = (token.id, sha256.to_owned());
                let known = Credential { token, identity, expires_at, record_name: place };
                self.cache_credential(sha256, monotonic, known.clone());
                known
            }
        };
        let now = self.engine.now().await?;
        Ok(match credential.expires_at {
            Some(at) if at <= now => TokenStatus::Expired,
            Some(_) | None => TokenStatus::Valid(credential),
        })
    }

    /// Lets the tokens of `owner` act as `user:local`. Task IDs are derived from that principal and
    /// its keys, so an import cannot rename it.
    #[boxed]
    pub async fn map_local_owner(&self, owner: &Principal) -> Result<(), EngineError> {
        let record = serde_json::to_vec(owner).expect("a string");
        let commit = self.engine.new_commit(Scope::Installation).put(LOCAL_OWNER, record);
        self.engine.commit_raw(commit).await.map(drop)
    }

    async fn identity_of(&self, token: &AccessToken) -> Result<Identity, EngineError> {
        let mut token = token.clone();
        let [mapped] =
            self.engine.load_stored(Scope::Installation, [LOCAL_OWNER.to_owned()]).await?;
        if mapped.is_some_and(|it| {
            serde_json::from_slice(&it.bytes).is_ok_and(|it: Principal| it == token.principal)
        }) {
            token.groups.insert(std::mem::replace(&mut token.principal, Principal::local()));
        }
        Ok(token.identity())
    }

    fn cache_credential(&self, sha256: &str, monotonic: Duration, credential: Credential) {
        let mut known = lock(&self.credential_cache);
        if known.len() >= CACHE_ENTRIES_MAX {
            known.clear();
        }
        known.insert(sha256.to_owned(), (monotonic, credential));
    }

    /// Returns whether the scoped tokens that the local user has issued are still valid.
    #[boxed]
    pub async fn honours_local_grants(&self) -> Result<bool, EngineError> {
        Ok(self.count().await?.0.honours_local_grants())
    }
}

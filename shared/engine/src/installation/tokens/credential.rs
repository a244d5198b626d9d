//! Resolves a secret or broker user to an identity, and caches the result.

use std::time::Duration;

use standfast_domain::rules::permissions::Identity;
use standfast_domain::time::Time;
use subtle::ConstantTimeEq;

use super::storage::{AMQP_PREFIX, AccessToken, field};
use super::{TokenService, lock, sha256_hex};
use crate::EngineError;

/// How long a token that was found valid is believed; so long a revoked one may still work.
const CACHE_TTL: Duration = Duration::from_secs(5);
/// Tokens kept in the cache; it is emptied when it is full.
const CACHE_ENTRIES_MAX: usize = 4_096;

/// What a secret turned out to be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TokenStatus {
    /// It speaks for somebody.
    Valid(Credential),
    /// It did, until it expired.
    Expired,
    /// Nobody knows it, or it was revoked.
    Unknown,
}

/// Who speaks, and by which token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Credential {
    /// The token's id.
    pub token: String,
    /// Who speaks.
    pub identity: Identity,
    /// Until when.
    expires_at: Option<Time>,
    /// Where its record stands: a digest, or a user of the broker.
    record_name: String,
}

impl TokenService {
    /// Says who a secret speaks for; nothing if it is unknown, revoked or expired.
    pub async fn authenticate(&self, secret: &str) -> Result<Option<Identity>, EngineError> {
        Ok(match self.token_status(secret).await? {
            TokenStatus::Valid(credential) => Some(credential.identity),
            TokenStatus::Expired | TokenStatus::Unknown => None,
        })
    }

    /// Says what a secret is.
    pub async fn token_status(&self, secret: &str) -> Result<TokenStatus, EngineError> {
        self.read_status(&sha256_hex(secret)).await
    }

    /// Says what a user of the broker may do, if that was said.
    pub async fn amqp_user_status(&self, user: &str) -> Result<TokenStatus, EngineError> {
        self.read_status(&format!("{AMQP_PREFIX}{user}")).await
    }

    /// Says what a token, named by its id, is now.
    pub async fn status_by_id(&self, id: &str) -> Result<TokenStatus, EngineError> {
        let tokens = self.read_tokens(&format!("{id}|")).await?;
        match tokens.into_iter().find(|token| token.id == id) {
            Some(token) => self.read_status(&token.sha256).await,
            None => Ok(TokenStatus::Unknown),
        }
    }

    /// Says what a credential is now; nothing if it holds no more.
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
                    return Ok(TokenStatus::Unknown);
                };
                if !bool::from(token.sha256.as_bytes().ct_eq(sha256.as_bytes())) {
                    return Ok(TokenStatus::Unknown);
                }
                let (identity, expires_at) = (token.identity(), token.expires_at);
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

    fn cache_credential(&self, sha256: &str, monotonic: Duration, credential: Credential) {
        let mut known = lock(&self.credential_cache);
        if known.len() >= CACHE_ENTRIES_MAX {
            known.clear();
        }
        known.insert(sha256.to_owned(), (monotonic, credential));
    }

    /// Says whether a token was ever made here. Once true it stays so: revoking the last token
    /// must not open the installation to everyone.
    pub async fn any_issued(&self) -> Result<bool, EngineError> {
        let now = self.engine.clock().monotonic();
        let cached = *lock(&self.any_issued_cache);
        if let Some((at, any)) = cached
            && (any || now.saturating_sub(at) < CACHE_TTL)
        {
            return Ok(any);
        }
        let any = self.count().await?.0.made > 0;
        *lock(&self.any_issued_cache) = Some((now, any));
        Ok(any)
    }
}

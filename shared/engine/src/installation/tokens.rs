//! Creates, validates and revokes access tokens.
//!
//! A token grants a principal roles, groups and a ceiling until it expires. A broker user can get
//! the same grant without a secret. A secret has 256 random bits, and only its SHA-256 is stored.
//!
//! Every change guards a record that counts the tokens, so only one request can create the first.

mod credential;
mod grant;
mod signed;
mod storage;

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_recursion::async_recursion as boxed;
use sha2::{Digest, Sha256};
use standfast_domain::canonical::base64url;
use standfast_domain::commit::{IndexChange, Scope};
use standfast_domain::ids::Principal;

use self::storage::{AMQP_PREFIX, TokenCount, encode, field};
use crate::installation::refusals::{RefusalLog, RefusedCommand};
use crate::installation::signatures::{MessageSender, SenderSignatures, SignedMessage};
use crate::ports::StoreError;
use crate::{Engine, EngineError, retry_on_conflict};

pub use self::credential::Credential;
pub use self::credential::TokenStatus;
pub use self::grant::TokenGrant;
pub use self::signed::SCOPED_PREFIX;
pub use self::storage::AccessToken;
pub use standfast_domain::rules::permissions::Identity;
pub use standfast_domain::rules::permissions::Role;

/// The index of revoked tokens that the recovery log lacks. `token revoke` may have no blob store.
pub(crate) const PENDING_REVOCATIONS: &str = "revocations";
/// The prefix of every secret, so that secret scanners can detect a leaked one.
pub const SECRET_PREFIX: &str = "sf_";
/// The maximum size of a label.
pub const LABEL_BYTES_MAX: usize = 255;
/// The maximum number of groups per token. Listing visible tasks scans indexes for each group.
pub const GROUPS_MAX: usize = 32;
/// The maximum number of active tokens, far above the expected number of users and services.
pub const TOKENS_MAX: u64 = 10_000;

/// A newly created token.
#[derive(Clone, PartialEq, Eq)]
pub struct IssuedToken {
    pub id: String,
    /// The secret that clients send with requests. It cannot be retrieved later.
    pub secret: String,
}

/// Omits the secret, so that it is never logged by accident.
impl std::fmt::Debug for IssuedToken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Issued").field("id", &self.id).finish_non_exhaustive()
    }
}

/// Creates, looks up and revokes an installation's tokens.
pub struct TokenService {
    engine: Engine,
    credential_cache: Mutex<HashMap<String, (Duration, Credential)>>,
    refusals: RefusalLog,
    signatures: SenderSignatures,
}

impl TokenService {
    pub fn new(engine: Engine) -> Self {
        let (refusals, signatures) = (RefusalLog::default(), SenderSignatures::default());
        Self { engine, credential_cache: Mutex::default(), refusals, signatures }
    }

    /// Returns this process's log of permission errors.
    pub fn refusals(&self) -> &RefusalLog {
        &self.refusals
    }

    /// Counts and logs a command that was denied for lack of a permission.
    pub fn record_refusal(&self, refused: &RefusedCommand<'_>) {
        self.refusals.record(self.engine.clock().monotonic(), refused);
    }

    /// Signs a message with its sender. See [`crate::installation::signatures`].
    pub async fn sign_message(
        &self,
        sender: &MessageSender,
        of: &SignedMessage<'_>,
    ) -> Result<String, EngineError> {
        self.signatures.sign(&self.engine, sender, of).await
    }

    /// Returns the sender in a signature, or `None` if the signature is invalid for this message.
    pub async fn verify_signature(
        &self,
        seal: &str,
        of: &SignedMessage<'_>,
    ) -> Result<Option<MessageSender>, EngineError> {
        self.signatures.verify(&self.engine, seal, of).await
    }

    /// Creates a token with a single role.
    #[boxed]
    pub async fn create(
        &self,
        role: Role,
        principal: &Principal,
        label: &str,
    ) -> Result<IssuedToken, EngineError> {
        self.issue(TokenGrant {
            label: label.to_owned(),
            ..TokenGrant::new(principal.clone(), role)
        })
        .await
    }

    /// Creates a token. The caller must have validated the grant.
    #[boxed]
    pub async fn issue(&self, grant: TokenGrant) -> Result<IssuedToken, EngineError> {
        let secret = self.secret();
        let token = self.token(grant, sha256_hex(&secret)).await?;
        self.write_token(&token, |_| true).await?;
        Ok(IssuedToken { id: token.id, secret })
    }

    /// Grants permissions to a broker user, and returns the token ID, or `None` if the user is
    /// already registered. The grant must be valid, and `user` must be a valid principal name.
    #[boxed]
    pub async fn register_amqp_user(
        &self,
        user: &str,
        grant: TokenGrant,
    ) -> Result<Option<String>, EngineError> {
        let place = format!("{AMQP_PREFIX}{user}");
        let token = self.token(grant, place.clone()).await?;
        if self.load::<AccessToken>(&field(&place)).await?.is_some() {
            return Ok(None);
        }
        Ok(self.write_token(&token, |_| true).await?.then_some(token.id))
    }

    /// Creates a token unless an unrevoked one exists. Only one of several concurrent callers
    /// succeeds.
    #[boxed]
    pub async fn issue_first(&self, grant: TokenGrant) -> Result<Option<IssuedToken>, EngineError> {
        let secret = self.secret();
        let token = self.token(grant, sha256_hex(&secret)).await?;
        let made = self.write_token(&token, |count| count.alive == 0).await?;
        Ok(made.then_some(IssuedToken { id: token.id, secret }))
    }

    async fn token(&self, grant: TokenGrant, sha256: String) -> Result<AccessToken, EngineError> {
        let now = self.engine.now().await?;
        let id = match sha256.starts_with(AMQP_PREFIX) {
            true => sha256_hex(&sha256),
            false => sha256.clone(),
        };
        Ok(AccessToken {
            id: format!("k{}", &id[..12]),
            principal: grant.principal,
            roles: grant.roles,
            groups: grant.groups,
            ceiling: grant.ceiling,
            expires_at: grant.expires.map(|span| now.after(span)),
            label: standfast_domain::state::outcome::truncate(&grant.label, LABEL_BYTES_MAX),
            created_at: now,
            sha256,
        })
    }

    /// Stores a token if `wanted` accepts the current count. The guard on the count serialises
    /// concurrent changes.
    async fn write_token(
        &self,
        token: &AccessToken,
        wanted: impl Fn(TokenCount) -> bool,
    ) -> Result<bool, EngineError> {
        retry_on_conflict(|| async {
            let (count, version) = self.count().await?;
            if !wanted(count) {
                return Ok(Some(false));
            }
            if count.alive >= TOKENS_MAX {
                if self.revoke_expired().await? {
                    return Ok(None);
                }
                let text =
                    format!("the limit of {TOKENS_MAX} active tokens is reached; revoke one first");
                return Err(StoreError::ReadOnly(text).into());
            }
            let count = TokenCount {
                made: count.made + 1,
                alive: count.alive + 1,
                keeps_local_grants: count.honours_local_grants(),
            };
            let write = self.engine.new_commit(Scope::Installation);
            let write = write.put(field(&token.sha256), encode(token));
            let write = write.change_indexes([IndexChange::add(token.index_entry())]);
            Ok(self.change(write, count, version).await?.then_some(true))
        })
        .await
    }

    /// Frees capacity by removing expired tokens. Returns false if there are none.
    async fn revoke_expired(&self) -> Result<bool, EngineError> {
        let now = self.engine.now().await?;
        let mut any = false;
        for token in self.read_tokens("").await? {
            if token.expires_at.is_some_and(|at| at <= now) {
                any |= self.revoke(&token.id).await?;
            }
        }
        Ok(any)
    }

    /// Lists all unrevoked tokens, including expired ones, oldest first.
    #[boxed]
    pub async fn list(&self) -> Result<Vec<AccessToken>, EngineError> {
        let mut tokens = self.read_tokens("").await?;
        tokens.sort_by(|a, b| (a.created_at, &a.id).cmp(&(b.created_at, &b.id)));
        Ok(tokens)
    }

    /// Revokes a token. Returns false if no token has that ID. Other processes may accept it for up
    /// to five more seconds.
    #[boxed]
    pub async fn revoke(&self, id: &str) -> Result<bool, EngineError> {
        retry_on_conflict(|| async {
            let tokens = self.read_tokens(&format!("{id}|")).await?;
            let Some(token) = tokens.into_iter().find(|token| token.id == id) else {
                return Ok(Some(false));
            };
            let (count, version) = self.count().await?;
            let count = TokenCount { alive: count.alive.saturating_sub(1), ..count };
            let removal = self.engine.new_commit(Scope::Installation);
            let removal = removal.remove(field(&token.sha256));
            let removal = removal.change_indexes([
                IndexChange::remove(token.index_entry()),
                IndexChange::add((PENDING_REVOCATIONS, id)),
            ]);
            let applied = self.change(removal, count, version).await?;
            if applied {
                lock(&self.credential_cache).remove(&token.sha256);
            }
            Ok(applied.then_some(true))
        })
        .await
    }

    /// Generates a secret of 256 random bits. The engine's random IDs contain some fixed bits, so
    /// three of them are hashed together.
    fn secret(&self) -> String {
        let mut hash = Sha256::new();
        for _ in 0..3 {
            hash.update(self.engine.random());
        }
        format!("{SECRET_PREFIX}{}", base64url(&hash.finalize()))
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns the SHA-256 of a secret in hex, which is stored instead of the secret.
pub fn sha256_hex(secret: &str) -> String {
    hex::encode(Sha256::digest(secret.as_bytes()))
}

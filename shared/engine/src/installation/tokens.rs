//! Creates, validates and revokes access tokens.
//!
//! A token grants a principal roles, groups and a ceiling until it expires. A broker user can get
//! the same grant without a secret. A secret has 256 random bits, and only its SHA-256 is stored.
//!
//! Every change guards a record that counts the tokens, so only one request can create the first.

mod credential;
mod grant;
mod storage;

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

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
pub use self::storage::AccessToken;
pub use standfast_domain::rules::permissions::Identity;
pub use standfast_domain::rules::permissions::Role;

/// What every secret begins with, so that scanners of source code find one that leaked.
pub const SECRET_PREFIX: &str = "sf_";
/// Bytes of a label.
pub const LABEL_BYTES_MAX: usize = 255;
/// Groups of a token: a list of what one may see looks into an index for each.
pub const GROUPS_MAX: usize = 32;
/// Tokens alive at a time: far more than people and services have names for.
pub const TOKENS_MAX: u64 = 10_000;

/// A token that was just made.
#[derive(Clone, PartialEq, Eq)]
pub struct IssuedToken {
    /// Names the token.
    pub id: String,
    /// What is sent with requests; shown only here.
    pub secret: String,
}

/// Hides the secret, so that it reaches no log by accident.
impl std::fmt::Debug for IssuedToken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Issued").field("id", &self.id).finish_non_exhaustive()
    }
}

/// Makes, finds and revokes an installation's tokens.
pub struct TokenService {
    engine: Engine,
    credential_cache: Mutex<HashMap<String, (Duration, Credential)>>,
    any_issued_cache: Mutex<Option<(Duration, bool)>>,
    refusals: RefusalLog,
    signatures: SenderSignatures,
}

impl TokenService {
    /// Makes the tokens' side of an engine.
    pub fn new(engine: Engine) -> Self {
        let (refusals, signatures) = (RefusalLog::default(), SenderSignatures::default());
        Self {
            engine,
            credential_cache: Mutex::default(),
            any_issued_cache: Mutex::default(),
            refusals,
            signatures,
        }
    }

    /// Gives the refusals of this process.
    pub fn refusals(&self) -> &RefusalLog {
        &self.refusals
    }

    /// Counts and logs that a command was refused for want of a right.
    pub fn record_refusal(&self, refused: &RefusedCommand<'_>) {
        self.refusals.record(self.engine.clock().monotonic(), refused);
    }

    /// Seals a message as sent by somebody; see [`crate::installation::signatures`].
    pub async fn sign_message(
        &self,
        sender: &MessageSender,
        of: &SignedMessage<'_>,
    ) -> Result<String, EngineError> {
        self.signatures.sign(&self.engine, sender, of).await
    }

    /// Says who sent a message by its seal; nothing if the seal is not of this message.
    pub async fn verify_signature(
        &self,
        seal: &str,
        of: &SignedMessage<'_>,
    ) -> Result<Option<MessageSender>, EngineError> {
        self.signatures.verify(&self.engine, seal, of).await
    }

    /// Makes a token of one role.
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

    /// Makes a token; the grant has no faults.
    pub async fn issue(&self, grant: TokenGrant) -> Result<IssuedToken, EngineError> {
        let secret = self.secret();
        let token = self.token(grant, sha256_hex(&secret)).await?;
        self.write_token(&token, |_| true).await?;
        Ok(IssuedToken { id: token.id, secret })
    }

    /// Says what a user of the broker may do; nothing if that is said already. The grant has
    /// no faults, and the user is the name of a principal.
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

    /// Makes a token unless one is alive; of two callers at once, one gets it.
    pub async fn create_first(
        &self,
        role: Role,
        principal: &Principal,
    ) -> Result<Option<IssuedToken>, EngineError> {
        let label = "first token".to_owned();
        self.issue_first(TokenGrant { label, ..TokenGrant::new(principal.clone(), role) }).await
    }

    /// Makes a token unless one is alive, as [`TokenService::create_first`].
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

    /// Writes a token if it is wanted; of changes at once, each is made on the count before it.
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
            let count = TokenCount { made: count.made + 1, alive: count.alive + 1 };
            let write = self.engine.new_commit(Scope::Installation);
            let write = write.put(field(&token.sha256), encode(token));
            let write = write.change_indexes([IndexChange::add(token.index_entry())]);
            Ok(self.change(write, count, version).await?.then_some(true))
        })
        .await
    }

    /// Makes room by removing tokens that have expired; false if there are none.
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

    /// Lists the tokens that were not revoked, oldest first; those that have expired too.
    pub async fn list(&self) -> Result<Vec<AccessToken>, EngineError> {
        let mut tokens = self.read_tokens("").await?;
        tokens.sort_by(|a, b| (a.created_at, &a.id).cmp(&(b.created_at, &b.id)));
        Ok(tokens)
    }

    /// Ends a token; false if there is none of that id. Other processes may honour it for
    /// another five seconds.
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
            let removal = removal.change_indexes([IndexChange::remove(token.index_entry())]);
            let applied = self.change(removal, count, version).await?;
            if applied {
                lock(&self.credential_cache).remove(&token.sha256);
            }
            Ok(applied.then_some(true))
        })
        .await
    }

    /// Makes a secret of 256 random bits: the operating system's ids hold some fixed bits, so
    /// three of them are condensed into one.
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

/// Gives the SHA-256 of a secret, in hex: what is kept of it.
pub fn sha256_hex(secret: &str) -> String {
    hex::encode(Sha256::digest(secret.as_bytes()))
}

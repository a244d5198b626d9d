//! The first look at a Redis: what no waiting can cure is told at once, with what to do.

use ::redis::{ErrorKind, RedisError};
use standfast_engine::ports::StoreError;

use super::{RedisStore, health, reply_parser};

/// Why nothing can begin on a Redis.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RedisStartupError {
    /// It does not answer, or not yet: waiting may help.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// It answers, and says no: only another address, or another Redis, helps.
    #[error("use this Redis server: {0}")]
    Unusable(String),
}

impl RedisStore {
    /// Asks Redis, over a connection of its own, whether it lets us in and is of a kind that can
    /// be used.
    pub async fn check_startup(&self) -> Result<(), RedisStartupError> {
        let mut connection =
            self.shared.connect_separate().await.map_err(|error| classify_startup_error(&error))?;
        let mut info = ::redis::cmd("INFO");
        let said = info.arg("cluster").query_async::<String>(&mut connection).await;
        let said = match said {
            Ok(said) => said,
            // Access lists may forbid this one; what else they forbid is told where it is asked.
            Err(error) if error.code() == Some("NOPERM") => return Ok(()),
            Err(error) => return Err(classify_startup_error(&error)),
        };
        match said.lines().any(|line| line.trim() == "cluster_enabled:1") {
            true => Err(RedisStartupError::Unusable(format!("it {}", health::IN_CLUSTER_MODE))),
            false => Ok(()),
        }
    }
}

/// Tells apart what may pass and what is refused for good. The password and the number of the
/// database are those of the URL, and a process keeps its URL.
fn classify_startup_error(error: &RedisError) -> RedisStartupError {
    if let Some(refused) = reply_parser::tls_refusal(error) {
        return RedisStartupError::Unusable(refused);
    }
    let is = |code: &str| error.code() == Some(code);
    let refused = if error.kind() == ErrorKind::AuthenticationFailed || is("WRONGPASS") {
        "it rejected the user or password in the URL"
    } else if is("NOAUTH") || error_mentions(error, "Authentication required") {
        "it requires a password; add one to the URL"
    } else if error_mentions(error, "DB index") {
        "the database number in the URL does not exist"
    } else {
        return RedisStartupError::Store(reply_parser::classify_error(error).error);
    };
    RedisStartupError::Unusable(refused.to_owned())
}

/// True if Redis gave such a reason when it did not let the connection choose its database.
fn error_mentions(error: &RedisError, reason: &str) -> bool {
    error.detail().is_some_and(|detail| detail.contains(reason))
}

//! Refuses commits while Redis could lose them.
//!
//! Settings change with `CONFIG SET`, a restart or a failover. So a commit needs a check that is
//! at most [`CHECK_TTL`] old, and was made since the last reconnect.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ::redis::RedisResult;
use async_recursion::async_recursion as boxed;
use standfast_ports::StoreError;
use tokio::time::{Instant, timeout};

use super::reply_parser::store_error;
use super::{RedisStore, health};

/// How long a check is reused, and so how late a `CONFIG SET` may be noticed.
const CHECK_TTL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct DurabilityGate {
    /// Held by the caller that runs a check.
    checking: tokio::sync::Mutex<()>,
    last: Mutex<Option<Check>>,
}

struct Check {
    ended_at: Instant,
    /// The number of reconnects when it began.
    reconnects: u64,
    result: Result<(), StoreError>,
}

impl DurabilityGate {
    fn last(&self) -> MutexGuard<'_, Option<Check>> {
        self.last.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl RedisStore {
    /// Fails with `ReadOnly`, naming each setting and its fix, if Redis could lose acknowledged
    /// writes. Fails with `Unavailable` if that cannot be told yet.
    #[boxed]
    pub async fn check_durability(&self) -> Result<(), StoreError> {
        let risks = self.inspect().await?.durability_risks;
        if risks.is_empty() {
            return Ok(());
        }
        if risks.iter().all(|risk| risk.ends_with(health::WRITING_FIRST_FILE)) {
            return Err(StoreError::Unavailable(risks.join("; ")));
        }
        Err(StoreError::ReadOnly(format!(
            "Redis could lose acknowledged work: {}; or accept such losses with \
             `--accept-relaxed-durability`",
            risks.join("; ")
        )))
    }

    /// Fails unless a commit may be sent now, and returns the number of reconnects so far.
    pub(super) async fn admit_commit(&self) -> Result<u64, StoreError> {
        let reconnects = self.reconnects();
        if self.options.requires_durability && self.passed_at().is_none_or(is_outdated) {
            return self.renew_check().await;
        }
        Ok(reconnects)
    }

    /// Fails if a reconnect since its admission may have taken a commit to a Redis that could lose
    /// it. The error is `Unavailable`, because the commit may have been applied.
    pub(super) async fn acknowledge_commit(&self, reconnects: u64) -> Result<(), StoreError> {
        if self.reconnects() == reconnects {
            return Ok(());
        }
        self.admit_commit().await.map(drop).map_err(|error| match error {
            StoreError::ReadOnly(cause) => StoreError::Unavailable(cause),
            other => other,
        })
    }

    /// Returns when the last check ended, if it passed and there was no reconnect since.
    pub(super) fn passed_at(&self) -> Option<Instant> {
        let last = self.durability.last();
        let current = last.as_ref().filter(|it| it.reconnects == self.reconnects())?;
        current.result.is_ok().then_some(current.ended_at)
    }

    /// Runs a check, or shares the result of one that ends while this caller waits.
    #[boxed]
    async fn renew_check(&self) -> Result<u64, StoreError> {
        let arrived_at = Instant::now();
        let live = self.shared.get().await?;
        let _checking = self.durability.checking.lock().await;
        let reconnects = self.reconnects();
        if let Some(last) = &*self.durability.last()
            && last.ended_at >= arrived_at
            && (last.result.is_err() || last.reconnects == reconnects)
        {
            return last.result.clone().map(|()| reconnects);
        }
        // A primary that hangs must not delay the check of its successor.
        let check = live.call(async { RedisResult::Ok(self.check_durability().await) });
        let result = match timeout(self.options.response_timeout, check).await {
            Ok(result) => result.map_err(store_error).flatten(),
            Err(_) => Err(StoreError::Unavailable("a Redis primary did not respond".to_owned())),
        };
        if matches!(result, Err(StoreError::Unavailable(_))) {
            self.primaries.forget();
        }
        let check = Check { ended_at: Instant::now(), reconnects, result: result.clone() };
        *self.durability.last() = Some(check);
        result.map(|()| reconnects)
    }
}

fn is_outdated(passed_at: Instant) -> bool {
    passed_at.elapsed() >= CHECK_TTL
}

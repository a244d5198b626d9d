//! Detects that the store has gone back in time, and keeps lost work from being repeated.
//!
//! Each process logs intents, cancellations and revocations in the blob store. With each write to
//! that log it also advances a counter in the store, and logs its value. A store with a lower
//! counter has lost writes.

mod detection;
mod log;
mod lost_work;
mod once;
mod segments;
mod state;

use std::collections::BTreeSet;
use std::time::Duration;

use async_recursion::async_recursion as boxed;
use serde::{Deserialize, Serialize};
use standfast_domain::commit::Scope;
use standfast_domain::recovery::StorePause;
use standfast_domain::time::Time;
use tokio::sync::Notify;

pub(crate) use self::state::RecoveryState;
pub use self::state::StoreStatus;
use crate::blobs::BlobStore;
use crate::ports::Clock;
use crate::runtime::versioned;
use crate::{Engine, EngineError, RequestError, retry_on_conflict};

const FIELD: &str = "recovery";
/// How often a process reads that record and checks for promotions.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The shortest time between two checks, or between two writes of the log after a failure.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The latest occasion on which the store went back in time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recovery {
    pub cause: String,
    /// The store has everything before this time.
    pub since: Time,
    pub detected_at: Time,
    pub stage: RecoveryStage,
    /// Whether the log reaches back to `since`. Known once it has been reapplied.
    pub is_log_complete: bool,
    /// The keys of the effects that an operator has dismissed, until the recovery is finished.
    dismissed: BTreeSet<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RecoveryStage {
    Reapplying,
    /// It waits for an operator.
    Reconciling,
    Finished,
}

impl Recovery {
    /// Starts a recovery, which includes an earlier one that is not finished.
    fn after(earlier: Option<&Self>, cause: &str, since: Time, detected_at: Time) -> Self {
        let open = earlier.filter(|it| it.is_active());
        Self {
            cause: cause.to_owned(),
            since: open.map_or(since, |it| it.since.min(since)),
            detected_at,
            stage: RecoveryStage::Reapplying,
            is_log_complete: false,
            dismissed: BTreeSet::new(),
        }
    }

    pub fn is_active(&self) -> bool {
        self.stage != RecoveryStage::Finished
    }
}

async fn next_round(request: &Notify, clock: &dyn Clock) {
    tokio::select! { biased; () = request.notified() => {} () = clock.sleep(CHECK_INTERVAL) => {} }
}

impl Engine {
    /// Compares the store with the recovery log, and keeps that log from now on.
    #[boxed]
    pub async fn start_recovery_log(&self, blobs: &BlobStore) {
        self.core.archives.attach(blobs);
        self.core.recovery.enable();
        let (mut detector, mut writer) = (detection::Detector::default(), log::Writer::default());
        detector.run(self).await;
        // Even a short-lived process starts the log, so that it covers the first backup.
        let _ = writer.flush(self).await; // it is retried below
        let [checks, flushes, reapplies] =
            [(); 3].map(|()| (self.downgrade(), self.core.clock.clone()));
        let (wants_check, wants_flush) = self.core.recovery.requests();
        tokio::spawn(async move {
            loop {
                checks.1.sleep(RETRY_DELAY).await;
                next_round(&wants_check, &*checks.1).await;
                let Some(engine) = checks.0.upgrade() else { return };
                detector.run(&engine).await;
            }
        });
        tokio::spawn(async move {
            loop {
                next_round(&wants_flush, &*flushes.1).await;
                let Some(engine) = flushes.0.upgrade() else { return };
                if let Err(error) = writer.flush(&engine).await {
                    tracing::debug!(%error, "failed to write the recovery log; retrying");
                    flushes.1.sleep(RETRY_DELAY).await;
                }
            }
        });
        // Before this process accepts a token that the log has revoked.
        self.reapply_if_due().await;
        tokio::spawn(async move {
            loop {
                reapplies.1.sleep(CHECK_INTERVAL).await;
                let Some(engine) = reapplies.0.upgrade() else { return };
                engine.reapply_if_due().await;
                let _ = engine.log_revocations().await; // they stay pending
                if engine.store_status().unreplicated.is_some() {
                    let _ = engine.check_replicas().await; // it updates the status
                }
            }
        });
    }

    pub fn keeps_recovery_log(&self) -> bool {
        self.core.recovery.is_enabled()
    }

    /// Returns what this process has last found out about the store.
    pub fn store_status(&self) -> StoreStatus {
        self.core.recovery.status()
    }

    /// Returns why some steps must wait. After a reconnect, it first waits for a check.
    pub async fn store_pause(&self) -> Option<StorePause> {
        self.core.recovery.checked(self.store(), self.clock()).await;
        self.core.recovery.pause(self.store().generation())
    }

    /// Fails if the store no longer has this installation.
    pub async fn require_data(&self) -> Result<(), EngineError> {
        self.core.recovery.checked(self.store(), self.clock()).await;
        Ok(self.core.recovery.require_data()?)
    }

    /// Acknowledges submissions, signals and messages without waiting for replicas.
    pub fn skip_confirming_submissions(&self) {
        self.core.recovery.skip_confirming_submissions();
    }

    pub fn confirms_submissions(&self) -> bool {
        self.core.recovery.confirms_submissions()
    }

    /// Reads the latest recovery, which may be finished.
    #[boxed]
    pub async fn recovery(&self) -> Result<Option<Recovery>, EngineError> {
        Ok(self.load_shared(Scope::Installation, FIELD).await?.0)
    }

    /// Puts a store into recovery mode that lacks the writes from `since` until `now`.
    #[boxed]
    pub async fn enter_recovery(
        &self,
        cause: &str,
        since: Time,
        now: Time,
    ) -> Result<(), EngineError> {
        self.change_recovery(|it| Some(Recovery::after(it.as_ref(), cause, since, now))).await
    }

    /// Ends recovery mode. `without_log` accepts that effects of the lost period may be repeated.
    #[boxed]
    pub async fn finish_recovery(&self, without_log: bool) -> Result<(), RequestError> {
        let Some(recovery) = self.recovery().await?.filter(Recovery::is_active) else {
            return Ok(());
        };
        // A process may have logged more since the recovery began.
        let reapplied = self.reapply(&recovery).await?;
        let missed = self.missed_undos(&reapplied.undone).await?;
        if !missed.is_empty() {
            let why = format!(
                "tasks were cancelled with `--mode undo`, but the store has lost their effects and \
                 cannot undo them; undo those manually, then run: standfast recovery dismiss {}",
                missed.join(" ")
            );
            return Err(RequestError::invalid("/finish", why));
        }
        if !reapplied.is_log_complete && !without_log {
            let why = format!(
                "the recovery log does not reach back to {}, so any later effect may be repeated \
                 and any cancelled task revived; check those manually, then pass `--without-log`",
                recovery.since.rfc3339()
            );
            return Err(RequestError::invalid("/without_log", why));
        }
        let finish = |it: Option<Recovery>| {
            let it = it.filter(|it| it.detected_at == recovery.detected_at)?;
            Some(Recovery { stage: RecoveryStage::Finished, dismissed: BTreeSet::new(), ..it })
        };
        Ok(self.change_recovery(finish).await?)
    }

    /// Stores what `change` returns, unless that is `None`.
    async fn change_recovery(
        &self,
        change: impl Fn(Option<Recovery>) -> Option<Recovery>,
    ) -> Result<(), EngineError> {
        retry_on_conflict(|| async {
            let (stored, version) = self.load_shared(Scope::Installation, FIELD).await?;
            let Some(new) = change(stored) else { return Ok(Some(())) };
            let mut commit = self.new_commit(Scope::Installation).guard(FIELD, version);
            commit.may_exceed_limit = true;
            // Not retried, because the next server may be another one.
            let commit = commit.put(FIELD, versioned::encode(&new));
            let is_stored = self.store().commit(&[commit]).await?.1[0].applied;
            self.core.recovery.request_check();
            Ok(is_stored.then_some(()))
        })
        .await
    }
}

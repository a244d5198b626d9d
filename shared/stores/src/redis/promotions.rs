//! Decides whether a promoted replica has every confirmed write.
//!
//! With a quorum it may lack some. Either of two proofs rules that out: every process finds its own
//! confirmed writes there, or enough nodes to overlap each quorum were not ahead of it.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ::redis::FromRedisValue;
use standfast_domain::commit::IndexScope;
use standfast_ports::StoreError;
use tokio::time::Instant;

use super::primaries::Primary;
use super::server_history::ServerHistory;
use super::{ConfirmMode, RedisStore};

const SCRIPT: &str = include_str!("promotions.lua");
/// How long processes and replicas get to reconnect and supply a proof.
const PROOF_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) struct Promotions {
    process: String,
    /// Locked while it sends a report.
    has_left: tokio::sync::Mutex<bool>,
    unproven_since: Mutex<Option<Instant>>,
}

impl Default for Promotions {
    fn default() -> Self {
        Self {
            process: uuid::Uuid::new_v4().to_string(),
            has_left: false.into(),
            unproven_since: Mutex::default(),
        }
    }
}

/// The replication IDs that are known to be safe, and the reports of all processes.
type Evidence = (Vec<String>, Vec<String>);

impl RedisStore {
    pub(super) async fn check_promotions(&self) -> Result<Option<String>, StoreError> {
        let histories = self.read_histories().await?;
        for (Primary { address, .. }, history) in &histories {
            if let Some((id, lacks)) = &history.previous
                && self.seen().confirmed.get(id).is_some_and(|offset| offset >= lacks)
            {
                return Ok(Some(format!(
                    "Redis at {address} was promoted without some confirmed writes"
                )));
            }
        }
        if let Some(evidence) = self.report(&histories, false).await? {
            for (primary, history) in &histories {
                if !self.is_proven(primary, history, &evidence).await {
                    return self.await_proof(primary, history);
                }
            }
            self.report(&histories, true).await?;
        }
        *self.unproven_since() = None;
        Ok(None)
    }

    pub(super) async fn accept_histories(&self) -> Result<(), StoreError> {
        self.report(&self.read_histories().await?, true).await?;
        self.seen().confirmed.clear();
        Ok(())
    }

    /// A node that has the deletion also has all earlier writes of this process.
    pub(super) async fn withdraw_report(&self) -> Result<(), StoreError> {
        if self.options.confirm != ConfirmMode::Quorum || self.check_promotions().await?.is_some() {
            return Ok(());
        }
        *self.promotions.has_left.lock().await = true;
        let mut cmd = super::key_command("HDEL", &self.prefix.promotions("processes"));
        cmd.arg(&self.promotions.process);
        self.send(IndexScope::Installation, cmd).await.map(drop)
    }

    fn unproven_since(&self) -> MutexGuard<'_, Option<Instant>> {
        self.promotions.unproven_since.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns `None` if no promotion needs a proof.
    async fn report(
        &self,
        histories: &[(Primary, ServerHistory)],
        are_safe: bool,
    ) -> Result<Option<Evidence>, StoreError> {
        let has_left = self.promotions.has_left.lock().await;
        if self.options.confirm != ConfirmMode::Quorum || *has_left {
            return Ok(None);
        }
        let mut cmd = ::redis::cmd("EVAL");
        let keys = ["histories", "processes"].map(|it| self.prefix.promotions(it).to_string());
        cmd.arg(SCRIPT).arg(keys.len()).arg(&keys).arg(&self.promotions.process);
        cmd.arg(self.local_time().await?.0).arg(u8::from(are_safe));
        cmd.arg(Vec::from_iter(histories.iter().map(|(_, it)| &it.id)));
        let reply = self.send(IndexScope::Installation, cmd).await?;
        Option::from_redis_value(reply).map_err(|error| StoreError::Corrupt(error.to_string()))
    }

    async fn is_proven(
        &self,
        primary: &Primary,
        history: &ServerHistory,
        evidence: &Evidence,
    ) -> bool {
        let (safe, reports) = evidence;
        let Some((previous, _)) = &history.previous else { return true }; // it was not promoted
        if safe.is_empty() || safe.contains(&history.id) {
            return true;
        }
        if !safe.contains(previous) {
            return false;
        }
        let declared = self.options.replicas.unwrap_or(0);
        let outside_quorum = (declared - self.options.confirm.required(declared)) as usize;
        // A replica that was ahead needs a full synchronisation, which clears its previous ID.
        let has_continued = |(_, info): &(String, String)| {
            let replica = ServerHistory::parse(info);
            replica.id == history.id && replica.previous.is_some_and(|(id, _)| id == *previous)
        };
        reports.iter().all(|it| it.contains(&history.id))
            || self.replica_info(primary, history).await.into_iter().filter(has_continued).count()
                >= outside_quorum
    }

    fn await_proof(
        &self,
        primary: &Primary,
        history: &ServerHistory,
    ) -> Result<Option<String>, StoreError> {
        let cause = format!(
            "Redis at {} was promoted, and neither its replicas nor the processes show that it has \
             every confirmed write",
            primary.address
        );
        // Without a replica nothing is confirmed anyway, and one may still bring the proof.
        let is_due = !history.replicas.is_empty()
            && self.unproven_since().get_or_insert_with(Instant::now).elapsed() > PROOF_TIMEOUT;
        if is_due { Ok(Some(cause)) } else { Err(StoreError::Unreplicated(cause)) }
    }
}

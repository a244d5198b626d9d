//! Finds claims that were pushed on a connection that broke before the worker received them.
//!
//! Left alone, such a claim would expire and count as a lost attempt. Its request ID starts with a
//! digest of the worker, so any API process can list it when the worker reconnects.

use std::sync::atomic::{AtomicU64, Ordering};

use async_recursion::async_recursion as boxed;
use serde_json::json;
use standfast_domain::canonical::digest_hex;
use standfast_domain::ids::{Partition, TaskId};
use standfast_domain::state::index::{CLAIM_REQUESTS, SEPARATOR, parse_claim_request_member};
use standfast_domain::state::record::{ClaimRequestId, Key, Record};
use standfast_domain::state::view::Attempt;

use super::Claimant;
use crate::ports::IndexRange;
use crate::{Engine, EngineError};

/// Generates the claim request IDs of one connection, in the form `WORKER.CONNECTION.NUMBER`.
pub struct ConnectionClaims {
    worker: String,
    /// `WORKER.CONNECTION`
    connection: String,
    requests: AtomicU64,
}

impl ConnectionClaims {
    /// Creates the generator for a new connection of a worker.
    pub fn new(engine: &Engine, claimant: &Claimant) -> Self {
        let worker = digest_hex(&json!([claimant.worker, claimant.principal]))[..24].to_owned();
        let connection = format!("{worker}.{}", hex::encode(&engine.random()[..6]));
        Self { worker, connection, requests: AtomicU64::new(0) }
    }

    /// Returns the connection's unique ID.
    pub fn connection(&self) -> &str {
        &self.connection
    }

    /// Returns the ID of the next claim request.
    pub fn next_request(&self) -> ClaimRequestId {
        let number = self.requests.fetch_add(1, Ordering::Relaxed);
        ClaimRequestId { id: format!("{}.{number}", self.connection), indexed: true }
    }

    /// Lists the open attempts that the worker's other connections have claimed.
    #[boxed]
    pub async fn of_other_connections(
        &self,
        engine: &Engine,
    ) -> Result<Vec<(TaskId, Attempt)>, EngineError> {
        let range = |partition| IndexRange {
            after: format!("{}.", self.worker),
            before: Some(format!("{}/", self.worker)),
            ..IndexRange::first_page(partition, CLAIM_REQUESTS)
        };
        let mut claims = Vec::new();
        let collect = |member: &str| {
            let id = member.split(SEPARATOR).next().filter(|id| self.is_of_other(id));
            let found = id.and_then(|id| parse_claim_request_member(member, id));
            claims.extend(found.map(|(task, step)| (task, Key::Claim(step))));
        };
        engine.visit_ranges(Partition::all().map(range).collect(), collect).await?;
        let (records, mut attempts) = (engine.read_each(&claims).await?, Vec::new());
        for ((task, key), record) in claims.into_iter().zip(records) {
            if let (Key::Claim(step), Some(Record::Claim(claim))) = (key, record)
                && claim.request.as_ref().is_some_and(|request| self.is_of_other(&request.id))
            {
                let (attempt, epoch, worker) = (claim.attempt, claim.epoch, claim.worker);
                attempts.push((task, Attempt { step, attempt, epoch, worker }));
            }
        }
        Ok(attempts)
    }

    fn is_of_other(&self, request: &str) -> bool {
        request.starts_with(&self.worker) && !request.starts_with(&self.connection)
    }
}

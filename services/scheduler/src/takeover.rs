//! Takes attempts from workers that fell silent.
//!
//! A claim is taken over only if the store's clock says that it has expired *and* this process,
//! on its own monotonic clock, saw the store answering and taking writes, and the claim
//! unrenewed, for a whole claim length. So neither an outage of the store, nor one that only
//! refuses writes (heartbeats among them), nor a jumping clock fences anybody.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use async_recursion::async_recursion as boxed;
use standfast_domain::commit::{IndexChange, Scope};
use standfast_domain::ids::{Partition, Principal};
use standfast_domain::rules::Command;
use standfast_domain::state::index::{CLAIMS, ClaimEntry};
use standfast_domain::state::record::Claim;
use standfast_engine::{Engine, EngineError};

use crate::context::{PeriodicTask, SchedulerContext};
use crate::index_scan::until_enough;

/// The longest gap between two polls that counts as observed time, in poll intervals.
const MISSED_ROUNDS_MAX: u32 = 3;

/// The take-over duty: for each claim's entry, when it was first seen as it is. A renewal
/// writes another entry.
#[derive(Default)]
pub(crate) struct ClaimTakeover {
    first_seen: BTreeMap<String, Duration>,
    last_round_at: Option<Duration>,
    /// Outages of the store that had begun at the last look.
    outages: u64,
}

impl ClaimTakeover {
    /// A late poll counts as one interval, because the store may have stalled. If it counted as
    /// nothing, a busy scheduler would never expire a claim.
    fn discount_gap(&mut self, gap: Duration, claim_length: Duration) {
        let interval = claim_length / 10;
        if gap > claim_length {
            self.first_seen.clear(); // this process was suspended
        } else if gap > interval * MISSED_ROUNDS_MAX {
            self.first_seen.values_mut().for_each(|first| *first += gap.saturating_sub(interval));
        }
    }
}

impl PeriodicTask for ClaimTakeover {
    const NAME: &'static str = "take-over";

    async fn run_once(&mut self, shared: &SchedulerContext) -> Result<(), EngineError> {
        let engine = &shared.engine;
        let length = shared.settings.claim_length.to_std();
        let members = match list_claims(engine, shared.partitions()).await {
            Ok(members) => members,
            Err(error) => {
                self.first_seen.clear(); // the store was not seen answering
                return Err(error);
            }
        };
        let monotonic = engine.clock().monotonic();
        let gap = self.last_round_at.map_or(Duration::ZERO, |at| monotonic.saturating_sub(at));
        self.discount_gap(gap, length);
        self.last_round_at = Some(monotonic);
        let (well, outages) =
            (engine.store_monitor().is_healthy(), engine.store_monitor().outages());
        if !well || outages != self.outages {
            self.first_seen.clear(); // no heartbeat could be stored
        }
        self.outages = outages;
        let before = std::mem::take(&mut self.first_seen);
        for member in members {
            let first = before.get(&member).copied().unwrap_or(monotonic);
            self.first_seen.insert(member, first);
        }
        let now = engine.now().await?;
        let mut first_error = None;
        for (member, first) in &self.first_seen {
            let Some(entry) = ClaimEntry::parse(member) else { continue };
            if entry.expires_at > now {
                continue;
            }
            let watched = monotonic.saturating_sub(*first);
            match take_over(shared, member, &entry, watched).await {
                Ok(()) => {}
                Err(error) if error.is_outage() => {
                    self.first_seen.clear(); // the store was not seen answering
                    return Err(error);
                }
                Err(error) => first_error = Some(error), // one task must not strand the others
            }
        }
        first_error.map_or(Ok(()), Err)
    }
}

async fn take_over(
    shared: &SchedulerContext,
    member: &str,
    entry: &ClaimEntry,
    watched: Duration,
) -> Result<(), EngineError> {
    let engine = &shared.engine;
    let claim = engine.read_claim(&entry.task, &entry.step).await?;
    let Some(claim) = claim.filter(|claim| claim.expires_at == entry.expires_at) else {
        let member = member.to_owned();
        let gone = IndexChange::remove((CLAIMS, member));
        return engine.change_indexes(Scope::Task(entry.task.clone()), vec![gone]).await;
    };
    if watched < claim.length.to_std() {
        return Ok(());
    }
    tracing::info!(task = %entry.task, step = %entry.step, attempt = claim.attempt,
        worker = %claim.worker, "expired an attempt whose worker stopped responding");
    let step = entry.step.clone();
    let command = Command::ExpireClaim { step, attempt: claim.attempt, proven: false };
    let done = engine.execute(&entry.task, command, Principal::system(), Vec::new()).await?;
    shared.gauges.taken_over.fetch_add(u64::from(done.changed), Ordering::Relaxed);
    Ok(())
}

/// Ends all claims at the start of an embedded process to which no worker can reconnect. Returns
/// their number.
#[boxed]
pub async fn end_all_claims(engine: &Engine) -> Result<usize, EngineError> {
    end_claims(engine, |_| true).await
}

/// Ends the claims of the built-in worker, which the directory lock proves to be dead. SDK workers
/// may have survived the restart, so their claims expire as usual. Returns the number ended.
#[boxed]
pub async fn end_builtin_claims(engine: &Engine) -> Result<usize, EngineError> {
    end_claims(engine, |claim| claim.principal == claim.worker.builtin_principal()).await
}

async fn end_claims(engine: &Engine, is_dead: fn(&Claim) -> bool) -> Result<usize, EngineError> {
    let mut ended = 0;
    for member in list_claims(engine, Partition::all().collect()).await? {
        let Some(entry) = ClaimEntry::parse(&member) else { continue };
        let Some(claim) = engine.read_claim(&entry.task, &entry.step).await?.filter(is_dead) else {
            continue;
        };
        let step = entry.step;
        let command = Command::ExpireClaim { step, attempt: claim.attempt, proven: true };
        engine.execute(&entry.task, command, Principal::system(), Vec::new()).await?;
        ended += 1;
    }
    Ok(ended)
}

/// Lists all claims of the partitions, expired or not.
async fn list_claims(
    engine: &Engine,
    partitions: Vec<Partition>,
) -> Result<Vec<String>, EngineError> {
    until_enough(engine, partitions, CLAIMS, None, usize::MAX, |_| true).await
}

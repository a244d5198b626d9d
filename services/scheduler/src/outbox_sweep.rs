//! Sends again what commits have promised and nobody is known to have sent: the process that
//! committed has died, or the broker was away.

use std::sync::atomic::Ordering;

use standfast_domain::state::index::{OUTBOX, time_key};
use standfast_domain::time::Time;
use standfast_engine::EngineError;
use standfast_engine::runtime::outbox::RESEND_AFTER;

use crate::context::{PeriodicTask, SchedulerContext};
use crate::index_scan;

/// Messages that one round sends again: one batch of the store to read, and no flood.
const ROUND_MAX: usize = 500;

/// The duty.
pub(crate) struct OutboxSweep;

impl PeriodicTask for OutboxSweep {
    const NAME: &'static str = "outbox sweep";

    async fn run_once(&mut self, shared: &SchedulerContext) -> Result<(), EngineError> {
        let engine = &shared.engine;
        let now = engine.now().await?;
        let before = time_key(Time(now.0.saturating_sub_unsigned(RESEND_AFTER.0)));
        let partitions = shared.partitions();
        let all = |_: &String| true;
        let mut old =
            index_scan::until_enough(engine, partitions, OUTBOX, Some(before), ROUND_MAX, all)
                .await?;
        if old.is_empty() {
            return Ok(());
        }
        old.sort(); // they begin with their time
        old.truncate(ROUND_MAX);
        let sent = engine.resend_outgoing(&old).await?;
        tracing::info!(
            confirmed = sent.confirmed,
            dropped = sent.dropped,
            left = sent.unconfirmed,
            "resent outbox messages"
        );
        shared.gauges.outgoing_republished.fetch_add(sent.confirmed as u64, Ordering::Relaxed);
        Ok(())
    }
}

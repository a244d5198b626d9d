//! The duties of a scheduler process, each on a loop of its own.

use std::sync::Arc;
use std::time::Duration;

use async_recursion::async_recursion as boxed;
use futures::FutureExt;
use standfast_engine::Engine;
use standfast_engine::EngineError;
use standfast_engine::archive::Tier;
use standfast_engine::blobs::BlobStore;
use standfast_engine::dispatch::registry::WorkerRegistry;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::archive::Archiver;
use crate::builds::BuildSweep;
use crate::context::{PeriodicTask, SchedulerContext, SchedulerGauges, SchedulerSettings};
use crate::dead_steps;
use crate::limits::Limits;
use crate::members::SchedulerMembers;
use crate::outbox_sweep::OutboxSweep;
use crate::ready_sweep::ReadySweep;
use crate::retention::Retention;
use crate::schedules::Schedules;
use crate::store_holds::StoreHolds;
use crate::takeover::ClaimTakeover;
use crate::timers::Timers;
use crate::webhooks::Webhooks;
use crate::work_sweep::WorkSweep;

/// The longest wait after failures in a row: how late a store that came back may be noticed.
/// Calls to one that is away cost next to nothing, since all share one attempt to connect.
const PAUSE_MAX: Duration = Duration::from_secs(2);
const ARCHIVE_INTERVAL_MAX: Duration = Duration::from_secs(60);
const LOG_RETENTION_INTERVAL: Duration = Duration::from_secs(6 * 60 * 60);

/// A scheduler process.
pub struct Scheduler {
    shared: Arc<SchedulerContext>,
    schedules: Option<Schedules>,
}

impl Scheduler {
    /// Makes a scheduler; nothing happens until [`Scheduler::run`].
    pub fn new(engine: Engine, blobs: BlobStore, settings: SchedulerSettings) -> Self {
        let members = SchedulerMembers::new(settings.id.clone());
        let gauges = Arc::new(SchedulerGauges::default());
        let registry = WorkerRegistry::new(engine.clone());
        Self {
            shared: Arc::new(SchedulerContext {
                engine,
                blobs,
                registry,
                settings,
                members,
                gauges,
            }),
            schedules: None,
        }
    }

    /// Also starts the runs of schedules.
    #[must_use]
    pub fn with_schedules(self, schedules: Schedules) -> Self {
        Self { schedules: Some(schedules), ..self }
    }

    /// Gives the counts.
    pub fn gauges(&self) -> Arc<SchedulerGauges> {
        self.shared.gauges.clone()
    }

    /// Fires the timers and checks the limits that are due, and continues follow-up work, once.
    /// For an installation whose clock moves only on request.
    #[boxed]
    pub async fn run_due(&self) -> Result<(), EngineError> {
        Timers::default().run_once(&self.shared).await?;
        Limits.run_once(&self.shared).await?;
        WorkSweep.run_once(&self.shared).await
    }

    /// Carries out all duties until `shutdown`.
    #[boxed]
    pub async fn run(self, shutdown: CancellationToken) {
        let shared = self.shared;
        let timers_every = shared.settings.timers_every;
        let sweeps_every = shared.settings.sweeps_every;
        let takeover_every = shared.settings.claim_length.to_std() / 10;
        let mut duties = JoinSet::new();
        let job = || JobContext { shared: shared.clone(), shutdown: shutdown.clone() };
        duties.spawn(run_periodically(Membership, SchedulerMembers::INTERVAL, job()));
        duties.spawn(run_periodically(Timers::default(), timers_every, job()));
        duties.spawn(run_periodically(ClaimTakeover::default(), takeover_every, job()));
        duties.spawn(run_periodically(ReadySweep::default(), sweeps_every, job()));
        duties.spawn(run_periodically(WorkSweep, sweeps_every, job()));
        duties.spawn(run_periodically(OutboxSweep, sweeps_every, job()));
        duties.spawn(run_periodically(Retention::default(), timers_every * 5, job()));
        duties.spawn(run_periodically(Limits, timers_every * 5, job()));
        duties.spawn(run_periodically(BuildSweep::default(), timers_every * 5, job()));
        if shared.engine.keeps_recovery_log() {
            duties.spawn(run_periodically(StoreHolds::default(), timers_every * 5, job()));
            duties.spawn(run_periodically(LogRetention, LOG_RETENTION_INTERVAL, job()));
        }
        let archiving = shared.settings.archive_after.map(|after| (Tier::Blob, after));
        let compression = shared.settings.compress_after.map(|after| (Tier::Compressed, after));
        if let Some((tier, after)) = archiving.or(compression) {
            // Each round reads all partitions, so a long delay gets few rounds.
            let interval = Duration::from_millis(after.0 / 5).min(ARCHIVE_INTERVAL_MAX);
            let interval = interval.max(timers_every * 5);
            // A backlog can take hours, and archiving is safe to interrupt.
            let archiver = run_periodically(Archiver::new(tier, after), interval, job());
            duties.spawn(shutdown.clone().run_until_cancelled_owned(archiver).map(drop));
        }
        if let Some(schedules) = self.schedules {
            duties.spawn(run_periodically(schedules, timers_every, job()));
        }
        match Webhooks::new(shared.settings.allow_private_addresses) {
            Ok(webhooks) => {
                duties.spawn(run_periodically(webhooks, timers_every * 5, job()));
            }
            Err(error) => tracing::error!(%error, "webhook delivery is disabled"),
        }
        duties.spawn(dead_steps::run(shared.clone(), shutdown.clone()));
        while let Some(ended) = duties.join_next().await {
            if let Err(error) = ended {
                // A scheduler that lacks a duty looks alive and is not: the process must end.
                tracing::error!(%error, "a scheduler job exited unexpectedly");
                shutdown.cancel();
            }
        }
        shared.members.withdraw(&shared.engine).await;
    }
}

/// Says that this scheduler lives, and hears of the others.
struct Membership;

impl PeriodicTask for Membership {
    const NAME: &'static str = "membership";

    async fn run_once(&mut self, shared: &SchedulerContext) -> Result<(), EngineError> {
        shared.members.refresh(&shared.engine).await
    }
}

struct LogRetention;

impl PeriodicTask for LogRetention {
    const NAME: &'static str = "recovery log retention";

    async fn run_once(&mut self, shared: &SchedulerContext) -> Result<(), EngineError> {
        shared.engine.prune_recovery_log().await?;
        let expired = shared.blobs.expire_backup_pins(shared.engine.now().await?).await;
        Ok(expired.map_err(standfast_engine::ports::StoreError::from)?)
    }
}

/// The handles that each periodic job owns.
struct JobContext {
    shared: Arc<SchedulerContext>,
    shutdown: CancellationToken,
}

/// Does a duty again and again. After a failure it waits longer, and says so once, unless the
/// engine has said it for all duties.
async fn run_periodically<D: PeriodicTask>(mut duty: D, interval: Duration, job: JobContext) {
    let JobContext { shared, shutdown } = job;
    let mut pause = interval;
    let mut failing = false;
    loop {
        match duty.run_once(&shared).await {
            Ok(()) => {
                if failing {
                    tracing::info!(duty = D::NAME, "scheduler job recovered");
                }
                (pause, failing) = (interval, false);
            }
            Err(error) => {
                if error.is_outage() {
                    tracing::debug!(duty = D::NAME, %error, "scheduler job failed; retrying");
                } else if !failing {
                    tracing::warn!(duty = D::NAME, %error, "scheduler job failed; retrying");
                    failing = true;
                }
                pause = (pause * 2).min(PAUSE_MAX).max(interval);
            }
        }
        tokio::select! {
            biased;
            () = shutdown.cancelled() => return,
            () = tokio::time::sleep(pause) => {}
        }
    }
}

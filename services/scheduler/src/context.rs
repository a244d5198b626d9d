//! What the duties of a scheduler share, and what each of them is.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use standfast_domain::ids::{Partition, WorkerId};
use standfast_domain::time::Span;
use standfast_engine::blobs::BlobStore;
use standfast_engine::dispatch::registry::WorkerRegistry;
use standfast_engine::runtime::labeled_counter::LabeledCounter;
use standfast_engine::{Engine, EngineError};

use crate::intake::IntakeGauges;
use crate::members::SchedulerMembers;

/// What a scheduler is told at its start.
#[derive(Clone, Debug)]
pub struct SchedulerSettings {
    /// Its id; new at each start of the process.
    pub id: WorkerId,
    /// How long a claim lasts unless renewed; take-over watches for as long.
    pub claim_length: Span,
    /// How often timers are looked at.
    pub timers_every: Duration,
    /// How often the sweeps look.
    pub sweeps_every: Duration,
    /// Where artifacts stand as files for people, in a folder for each task: it is removed with
    /// its task.
    pub artifacts: Option<PathBuf>,
    /// Whether webhooks at loopback and private addresses are told.
    pub allow_private_addresses: bool,
    /// How long after its end a task moves to the blob store. `None` disables archiving.
    pub archive_after: Option<Span>,
    /// How long after its end a function is compressed, unless archiving is enabled.
    pub compress_after: Option<Span>,
}

impl SchedulerSettings {
    /// Gives the usual settings.
    pub fn new(id: WorkerId) -> Self {
        Self {
            id,
            claim_length: standfast_engine::dispatch::claims::CLAIM_DURATION,
            timers_every: Duration::from_millis(200),
            sweeps_every: Duration::from_secs(5),
            artifacts: None,
            allow_private_addresses: false,
            archive_after: None,
            compress_after: None,
        }
    }
}

/// Counts for metrics and health.
#[derive(Debug, Default)]
pub struct SchedulerGauges {
    /// Rounds of the timer loop that the store let through.
    pub rounds: AtomicU64,
    /// When the last of these rounds ended.
    timers_ran: Mutex<Option<Instant>>,
    /// Timers that did something.
    pub fired: AtomicU64,
    /// Claims taken over.
    pub taken_over: AtomicU64,
    /// Step messages sent again by the sweep.
    pub steps_republished: AtomicU64,
    /// Outgoing messages sent again by the sweep of the outbox.
    pub outgoing_republished: AtomicU64,
    /// Step messages that died on the broker, by reason.
    pub dead: LabeledCounter,
    /// What came of messages that others sent.
    pub intake: Arc<IntakeGauges>,
    /// Tasks removed after their retention.
    pub removed: AtomicU64,
    /// Tasks moved to the blob store, including child tasks.
    pub archived: AtomicU64,
    /// Runs of schedules, by outcome.
    pub schedule_runs: LabeledCounter,
}

impl SchedulerGauges {
    /// Says how long ago the timer loop last got through; `None` before it ever did.
    pub fn since_timers_ran(&self) -> Option<Duration> {
        self.timers_ran.lock().expect("no panic while held").map(|at| at.elapsed())
    }

    pub(crate) fn note_timers_ran(&self) {
        self.rounds.fetch_add(1, Ordering::Relaxed);
        *self.timers_ran.lock().expect("no panic while held") = Some(Instant::now());
    }
}

/// What the duties share.
pub(crate) struct SchedulerContext {
    pub engine: Engine,
    pub blobs: BlobStore,
    pub registry: WorkerRegistry,
    pub settings: SchedulerSettings,
    pub members: SchedulerMembers,
    pub gauges: Arc<SchedulerGauges>,
}

impl SchedulerContext {
    /// Gives the partitions that are this scheduler's to look after now.
    pub fn partitions(&self) -> Vec<Partition> {
        Partition::all().filter(|partition| self.members.owns(*partition)).collect()
    }
}

/// Something a scheduler does again and again.
pub(crate) trait PeriodicTask: Send + 'static {
    /// What logs call it.
    const NAME: &'static str;

    /// Does it once.
    fn run_once(
        &mut self,
        shared: &SchedulerContext,
    ) -> impl Future<Output = Result<(), EngineError>> + Send;
}

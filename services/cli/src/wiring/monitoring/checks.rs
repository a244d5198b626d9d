//! Readiness checks for `/readyz`.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use standfast_api::admin::ReadinessCheck;
use standfast_domain::commit::Scope;
use standfast_engine::ports::{LoadRequest, StoreHealth};
use standfast_engine::{Engine, EngineError};
use tokio_util::task::AbortOnDropHandle;

/// Interval between probe writes.
const WRITE_INTERVAL: Duration = Duration::from_secs(5);
/// The shorter interval after a failed write, to detect recovery quickly.
const WRITE_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Maximum age of the last successful write. This detects a store that hangs without errors.
const WRITE_AGE_MAX: Duration = Duration::from_secs(15);
/// How long a polling loop may be inactive before it counts as stuck.
const LOOP_SILENT_MAX: Duration = Duration::from_secs(20);
/// The intervals between two probes of the blob store, which S3 bills.
const BLOB_PROBE_ROUNDS: u32 = 6;
/// The record that the probe writes.
const FIELD: &str = "pulse";

/// Checks that the store is available and safely configured.
pub struct StoreCheck(pub Engine);

#[async_trait]
impl ReadinessCheck for StoreCheck {
    fn name(&self) -> &str {
        "store"
    }

    async fn check(&self) -> Result<(), String> {
        let health = self.0.store().health().await.map_err(|error| error.to_string())?;
        self.0.require_data().await.map_err(|error| error.to_string())?;
        match health.faults.is_empty() {
            true => Ok(()),
            false => Err(health.faults.join("; ")),
        }
    }
}

/// Periodically writes to the store and checks its configuration, until dropped.
pub struct WriteProbe {
    last: Arc<Mutex<LastWrite>>,
    _writing: AbortOnDropHandle<()>,
    _probing: AbortOnDropHandle<()>,
}

/// The store's latest health report, for metrics.
pub type LastHealth = Arc<Mutex<StoreHealth>>;

#[derive(Default)]
struct LastWrite {
    written: Option<Instant>,
    /// Why the last write failed, if it did.
    error: Option<String>,
}

impl WriteProbe {
    /// Starts the probe.
    pub fn start(engine: &Engine, health: LastHealth) -> Self {
        let last = Arc::new(Mutex::new(LastWrite::default()));
        let _probing = AbortOnDropHandle::new(tokio::spawn(probe_others(engine.clone())));
        let (engine, noted) = (engine.clone(), last.clone());
        let writing = tokio::spawn(async move {
            loop {
                write(&engine, &noted).await;
                check_settings(&engine, &health).await;
                let failed = lock(&noted).error.is_some();
                tokio::time::sleep(if failed { WRITE_RETRY_DELAY } else { WRITE_INTERVAL }).await;
            }
        });
        Self { last, _probing, _writing: AbortOnDropHandle::new(writing) }
    }
}

/// Keeps the metrics of the replicas and the blob store current while nothing uses them.
async fn probe_others(engine: Engine) {
    for round in (0..BLOB_PROBE_ROUNDS).cycle() {
        tokio::time::sleep(WRITE_INTERVAL).await;
        // Each logs its own failure.
        let _ = engine.check_replicas().await;
        if let Some(blobs) = engine.blobs().filter(|_| round == 0) {
            let _ = blobs.probe().await;
        }
    }
}

/// Returns whether any service process is running, by watching for the write of its probe.
pub async fn any_process_runs(engine: &Engine) -> Result<bool, EngineError> {
    let pulse = async || {
        let load = LoadRequest { scope: Scope::Installation, fields: vec![FIELD.to_owned()] };
        engine.store().load(&[load]).await.map(|(_, records)| records)
    };
    let before = pulse().await?;
    tokio::time::sleep(WRITE_INTERVAL + WRITE_RETRY_DELAY).await;
    Ok(pulse().await? != before)
}

async fn write(engine: &Engine, last: &Mutex<LastWrite>) {
    let commit = engine.new_commit(Scope::Installation).put(FIELD, b"{}");
    let written = engine.commit_raw(commit).await;
    let mut last = lock(last);
    match written {
        Ok(_) => *last = LastWrite { written: Some(Instant::now()), error: None },
        Err(error) => last.error = Some(error.to_string()),
    }
}

/// Logs changes in the store's configuration problems.
async fn check_settings(engine: &Engine, last: &Mutex<StoreHealth>) {
    let Ok(health) = engine.store().health().await else { return };
    let mut last = lock(last);
    match health.faults.is_empty() {
        _ if health.faults == last.faults => {}
        true => tracing::info!("store configuration is safe again"),
        false => tracing::warn!(faults = health.faults.join("; "), "the store may lose data"),
    }
    if !health.durability_risks.is_empty() && health.durability_risks != last.durability_risks {
        tracing::warn!(risks = health.durability_risks.join("; "), "durability is relaxed");
    }
    if health.replicas_missing > last.replicas_missing {
        tracing::warn!(missing = health.replicas_missing, "Redis replicas are offline");
    }
    *last = health;
}

pub(super) fn lock<T>(last: &Mutex<T>) -> MutexGuard<'_, T> {
    last.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Checks that a write succeeded recently.
pub struct WriteCheck(pub WriteProbe);

#[async_trait]
impl ReadinessCheck for WriteCheck {
    fn name(&self) -> &str {
        "write"
    }

    async fn check(&self) -> Result<(), String> {
        let last = lock(&self.0.last);
        let recent = last.written.is_some_and(|at| at.elapsed() <= WRITE_AGE_MAX);
        if recent && last.error.is_none() {
            return Ok(());
        }
        let why = last.error.clone().unwrap_or_else(|| "no response yet".to_owned());
        Err(match last.written {
            Some(at) => format!("the last write was {} s ago: {why}", at.elapsed().as_secs()),
            None => format!("no successful write yet: {why}"),
        })
    }
}

/// Checks that publishing and all subscriptions work.
pub struct BrokerCheck(pub Engine);

#[async_trait]
impl ReadinessCheck for BrokerCheck {
    fn name(&self) -> &str {
        "broker"
    }

    async fn check(&self) -> Result<(), String> {
        let health = self.0.broker().health().await;
        match (health.connected, health.faults.is_empty()) {
            (true, true) => Ok(()),
            (false, true) => Err("not connected".to_owned()),
            (true | false, false) => Err(health.faults.join("; ")),
        }
    }
}

/// Checks that the worker is consuming all its queues and is not stuck.
pub struct WorkerCheck(pub Arc<standfast_worker::WorkerGauges>);

#[async_trait]
impl ReadinessCheck for WorkerCheck {
    fn name(&self) -> &str {
        "worker"
    }

    async fn check(&self) -> Result<(), String> {
        self.0.fault(LOOP_SILENT_MAX).map_or(Ok(()), Err)
    }
}

/// Checks that the scheduler is polling timers.
pub struct SchedulerCheck(pub Arc<standfast_scheduler::SchedulerGauges>);

#[async_trait]
impl ReadinessCheck for SchedulerCheck {
    fn name(&self) -> &str {
        "scheduler"
    }

    async fn check(&self) -> Result<(), String> {
        match self.0.since_timers_ran() {
            None => Err("timers have not been polled yet".to_owned()),
            Some(silent) if silent > LOOP_SILENT_MAX => {
                Err(format!("timers have not been polled for {} s", silent.as_secs()))
            }
            Some(_) => Ok(()),
        }
    }
}

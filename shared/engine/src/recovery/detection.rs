//! Checks whether the store has lost confirmed writes.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::try_join_all;
use standfast_domain::commit::Scope;
use standfast_domain::time::Time;

use super::segments::{Counters, Home, POSITION, SegmentId, list_open};
use super::{FIELD, Recovery, RecoveryStage};
use crate::ports::{LoadRequest, StoreError, Timeline};
use crate::runtime::versioned;
use crate::{Engine, EngineError, installation};

/// How often the log is read without a reconnect, in case a proxy has hidden one.
const FULL_CHECK_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct Detector {
    /// The installation's ID at the first check, if it had one.
    installation: Option<Option<String>>,
    /// The generation and monotonic time at which the store last matched the log.
    compared: Option<(u64, Duration)>,
}

/// What one check has found so far.
#[derive(Default)]
struct Findings {
    generation: u64,
    stage: Option<RecoveryStage>,
    recovered_at: Option<Time>,
    is_data_lost: bool,
}

impl Detector {
    pub async fn run(&mut self, engine: &Engine) {
        let (state, mut found) = (&engine.core.recovery, None);
        let result = self.check(engine, &mut found).await;
        // Work keeps waiting while the store itself is unavailable.
        let Some(found) = found else { return };
        state.status.send_modify(|status| {
            if found.is_data_lost && !status.is_data_lost {
                tracing::error!("data loss: the store no longer contains this installation");
            }
            (status.recovery, status.is_data_lost) = (found.stage, found.is_data_lost);
            status.recovered_at = found.recovered_at;
            let is_transient = status.generation == Some(found.generation)
                && matches!(result, Err(EngineError::Store(StoreError::Unavailable(_))));
            if !is_transient {
                status.unverified = result.err().map(|error| format!("failed to {error}"));
            }
            status.generation = Some(found.generation);
        });
        state.changed.notify_waiters();
        if found.generation != engine.store().generation() {
            state.request_check();
        }
    }

    async fn check(
        &mut self,
        engine: &Engine,
        found: &mut Option<Findings>,
    ) -> Result<(), EngineError> {
        let (store, state) = (engine.store(), &engine.core.recovery);
        let timeline = match store.replication() {
            Some(replication) => replication.timeline().await?,
            None => Timeline::default(),
        };
        let generation = store.generation();
        let fields = [installation::FIELD, FIELD].map(str::to_owned);
        let [identity, recovery] = engine.load_stored(Scope::Installation, fields).await?;
        let recovery: Option<Recovery> =
            recovery.map(|it| versioned::decode(FIELD, &it.bytes)).transpose()?;
        let id = identity.as_ref().and_then(|it| installation::id_in(&it.bytes));
        let is_data_lost = *self.installation.get_or_insert(id.clone()) != id;
        let found = found.insert(Findings {
            generation,
            stage: recovery.as_ref().map(|it| it.stage),
            recovered_at: recovery.as_ref().filter(|it| !it.is_active()).map(|it| it.detected_at),
            is_data_lost,
        });
        if is_data_lost {
            self.compared = None;
            return Ok(());
        }
        // If a newer version has started, this process sends no more effects.
        identity.map(|it| installation::check(&it.bytes)).transpose()?;
        let now = engine.clock().monotonic();
        self.compared.take_if(|(checked, at)| {
            state.needs_full_check.swap(false, Ordering::Relaxed)
                || *checked != generation
                || now > *at + FULL_CHECK_INTERVAL
        });
        if self.compared.is_none() {
            if let Some(at) = last_lost_write(engine)
                .await?
                .filter(|at| recovery.as_ref().is_none_or(|it| it.detected_at < *at))
            {
                found.stage = Some(RecoveryStage::Reapplying);
                let cause = format!("the store lacks writes that it had at {}", at.rfc3339());
                begin(engine, timeline, &cause, at).await?;
            }
            self.compared = Some((generation, now));
        }
        if let Some(replication) = store.replication()
            && let Some(cause) = replication.unsafe_promotion().await?
        {
            found.stage = Some(RecoveryStage::Reapplying);
            begin(engine, timeline, &cause, engine.now().await?).await?;
            replication.accept_promotion().await?;
        }
        Ok(())
    }
}

/// Enters recovery mode, unless another process has done so since `lost_at`.
async fn begin(
    engine: &Engine,
    timeline: Timeline,
    cause: &str,
    lost_at: Time,
) -> Result<(), EngineError> {
    let generation = engine.store().generation();
    let positions = Home::all(engine)
        .into_iter()
        .map(|it| engine.load_shared::<[Time; 2]>(it.scope(), POSITION));
    let positions = try_join_all(Vec::from_iter(positions)).await?;
    let since =
        positions.iter().map(|(it, _)| it.map_or(Time(0), |it| it[0])).min().unwrap_or(Time(0));
    // A former primary lacks writes too, but cannot confirm any.
    engine.confirm(timeline).await?;
    let now = engine.store().now().await?.max(lost_at);
    let enter = |earlier: Option<Recovery>| {
        let is_covered = earlier.as_ref().is_some_and(|it| it.detected_at >= lost_at);
        (!is_covered && engine.store().generation() == generation)
            .then(|| Recovery::after(earlier.as_ref(), cause, since, now))
    };
    engine.change_recovery(enter).await?;
    tracing::warn!(
        cause,
        "recovery mode: side effects and schedules wait; run `standfast recovery`"
    );
    engine.confirm(timeline).await
}

/// Returns the time of the latest logged counter that the store lacks.
async fn last_lost_write(engine: &Engine) -> Result<Option<Time>, StoreError> {
    let open = list_open(engine.core.blobs()?).await?;
    if open.is_empty() {
        engine.core.recovery.needs_segment.store(true, Ordering::Relaxed);
    }
    let each = Vec::from_iter(open.iter().map(|(id, files)| lost_in(engine, id, files)));
    Ok(try_join_all(each).await?.into_iter().flatten().max())
}

async fn lost_in(
    engine: &Engine,
    id: &SegmentId,
    files: &[String],
) -> Result<Option<Time>, StoreError> {
    let (blobs, field) = (engine.core.blobs()?, id.counter_field());
    let Some(last) = files.last() else { return Ok(None) };
    let logged = Counters::read(blobs, last).await?.unwrap_or_default().counters;
    let load = |home: &u8| LoadRequest { scope: Home(*home).scope(), fields: vec![field.clone()] };
    let stored = engine.store().load(&Vec::from_iter(logged.keys().map(load))).await?.1.concat();
    let mut lost = None;
    for ((counter, at), stored) in logged.into_values().zip(stored) {
        if stored.map(|it| versioned::decode(&field, &it.bytes)).transpose()? < Some(counter) {
            lost = lost.max(Some(at));
        }
    }
    // Closing a segment removes its counters.
    Ok(if lost.is_some() && Counters::read(blobs, last).await?.is_some() { lost } else { None })
}

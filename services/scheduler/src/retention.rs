//! Deletes finished tasks after their retention, and the remains of interrupted purges and
//! abandoned submissions.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use standfast_domain::commit::{IndexChange, Scope};
use standfast_domain::ids::TaskId;
use standfast_domain::rules::TimerKind;
use standfast_domain::state::index::{TIMERS, TimerEntry, time_key};
use standfast_domain::time::Span;
use standfast_engine::EngineError;
use standfast_engine::commands::children::is_displaced;
use standfast_engine::commands::removal::TaskRemover;
use standfast_engine::ports::BATCH_MAX;

use crate::context::{PeriodicTask, SchedulerContext};
use crate::index_scan;

/// Due entries of one partition that one round looks through.
const ROUND_MAX: usize = BATCH_MAX;
/// How long a task whose removal failed is left alone.
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// The retention duty.
#[derive(Default)]
pub(crate) struct Retention {
    deferred: BTreeMap<String, Duration>,
}

impl PeriodicTask for Retention {
    const NAME: &'static str = "retention";

    async fn run_once(&mut self, shared: &SchedulerContext) -> Result<(), EngineError> {
        let engine = &shared.engine;
        let monotonic = engine.clock().monotonic();
        self.deferred.retain(|_, until| *until > monotonic);
        let before = Some(time_key(engine.now().await?.after(Span::from_millis(1))));
        let own = |member: &String| {
            let kind = TimerEntry::parse(member).map(|entry| entry.kind);
            matches!(kind, Some(TimerKind::Remove | TimerKind::Creation))
                && !self.deferred.contains_key(member)
        };
        let partitions = shared.partitions();
        let due =
            index_scan::until_enough(engine, partitions, TIMERS, before, ROUND_MAX, own).await?;
        for member in due {
            let Some(entry) = TimerEntry::parse(&member) else { continue };
            let removed = match entry.kind {
                TimerKind::Remove => remove(shared, &entry, &member).await,
                TimerKind::Creation => remove_failed_creation(shared, &entry.task, &member).await,
                TimerKind::Retry
                | TimerKind::Hold
                | TimerKind::Remind
                | TimerKind::GiveUp
                | TimerKind::Queue
                | TimerKind::Deadline
                | TimerKind::Start
                | TimerKind::Expiry
                | TimerKind::Mailbox
                | TimerKind::TenantBudget
                | TimerKind::MailCheck
                | TimerKind::Lease => continue,
            };
            if let Err(error) = removed {
                if !engine.store_monitor().is_healthy() {
                    return Err(error); // not this task's trouble: no need to leave it alone
                }
                tracing::warn!(task = %entry.task, %error, "failed to remove a task; retrying");
                self.deferred.insert(member, monotonic + RETRY_DELAY);
            }
        }
        Ok(())
    }
}

/// Removes all about an ended task. The timer's entry goes last, so that a crash on the way
/// leads back here.
async fn remove(
    shared: &SchedulerContext,
    timer: &TimerEntry,
    member: &str,
) -> Result<(), EngineError> {
    let (task, remover) = (&timer.task, remover(shared));
    // Without a header, an earlier removal was interrupted.
    let (mut may_have_children, mut due) = (true, timer.due);
    if let Some((header, version)) = remover.read_header(task).await? {
        due = match header.remove_at {
            Some(at) if at == timer.due || is_displaced(&shared.engine, timer).await? => at,
            // Rewound, or a new task with this ID.
            _ => return remove_timer(shared, task, member).await,
        };
        if header.has_stale_entries {
            return Ok(()); // the work sweep clears it first
        }
        if shared.engine.has_unsent_notifications(task, &header).await? {
            return Ok(());
        }
        if due == timer.due && shared.engine.retain_for_lineage(task, &header).await? {
            return Ok(());
        }
        may_have_children = header.children > 0;
        if !remover.remove_header(task, header, version, Vec::new()).await? {
            return Ok(());
        }
    }
    if may_have_children {
        remover.remove_children(task, due).await?;
    }
    remover.erase_remains(task).await?;
    remove_timer(shared, task, member).await?;
    shared.gauges.removed.fetch_add(1, Ordering::Relaxed);
    Ok(())
}

fn remover(shared: &SchedulerContext) -> TaskRemover<'_> {
    let artifacts = shared.settings.artifacts.as_deref();
    TaskRemover { engine: &shared.engine, blobs: &shared.blobs, artifacts }
}

/// Removes what a submission wrote ahead if its task was never born.
async fn remove_failed_creation(
    shared: &SchedulerContext,
    task: &TaskId,
    member: &str,
) -> Result<(), EngineError> {
    remover(shared).erase_remains(task).await?;
    remove_timer(shared, task, member).await
}

async fn remove_timer(
    shared: &SchedulerContext,
    task: &TaskId,
    member: &str,
) -> Result<(), EngineError> {
    let gone = IndexChange::remove((TIMERS, member));
    shared.engine.change_indexes(Scope::Task(task.clone()), vec![gone]).await
}

//! Fires timers that are due: retries, timer steps, queue times, total times, deadlines.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::StreamExt;
use standfast_domain::commit::{IndexChange, Scope};
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::Principal;
use standfast_domain::rules::{Command, TimerKind};
use standfast_domain::state::index::{TIMERS, TimerEntry, entries, time_key};
use standfast_domain::state::record::Key;
use standfast_domain::time::Span;
use standfast_engine::EngineError;

use crate::context::{PeriodicTask, SchedulerContext};
use crate::{index_scan, start_blockers};

/// Timers of one partition that one round takes.
const ROUND_MAX: usize = 200;
/// Timers that are fired at the same time.
const PARALLEL: usize = 64;
/// How long a timer that could not fire yet is left alone.
const DEFERRED: Duration = Duration::from_secs(5);
/// How long one is left alone whose task cannot be read: a person must look.
const DEFERRED_UNREADABLE: Duration = Duration::from_secs(60);

/// The timer duty.
#[derive(Default)]
pub(crate) struct Timers {
    deferred: BTreeMap<String, Duration>,
}

impl PeriodicTask for Timers {
    const NAME: &'static str = "timers";

    async fn run_once(&mut self, shared: &SchedulerContext) -> Result<(), EngineError> {
        let engine = &shared.engine;
        let monotonic = engine.clock().monotonic();
        self.deferred.retain(|_, until| *until > monotonic);
        let before = Some(time_key(engine.now().await?.after(Span::from_millis(1))));
        let own = |member: &String| {
            let kind = TimerEntry::parse(member).map(|entry| entry.kind);
            // retention's
            let removal = matches!(kind, Some(TimerKind::Remove | TimerKind::Creation));
            kind.is_some() && !removal && !self.deferred.contains_key(member)
        };
        let partitions = shared.partitions();
        let fresh =
            index_scan::until_enough(engine, partitions, TIMERS, before, ROUND_MAX, own).await?;
        let results: Vec<(String, Result<TimerResult, EngineError>)> = futures::stream::iter(fresh)
            .map(|member| fire(shared, member))
            .buffer_unordered(PARALLEL)
            .collect()
            .await;
        let mut first_error = None;
        for (member, result) in results {
            match result {
                Ok(TimerResult::Acted) => {
                    shared.gauges.fired.fetch_add(1, Ordering::Relaxed);
                }
                Ok(TimerResult::Stale) => {}
                Ok(TimerResult::NotYet) => {
                    self.deferred.insert(member, monotonic + DEFERRED);
                }
                Err(error) if error.is_outage() => first_error = Some(error),
                Err(error) => {
                    // One task's trouble must neither strand the others nor look like a
                    // scheduler that stands still.
                    tracing::error!(timer = member, %error, "failed to fire a timer; retrying");
                    self.deferred.insert(member, monotonic + DEFERRED_UNREADABLE);
                }
            }
        }
        if let Some(error) = first_error {
            return Err(error);
        }
        shared.gauges.note_timers_ran();
        Ok(())
    }
}

enum TimerResult {
    Acted,
    NotYet,
    Stale,
}

/// Fires one timer and removes its entry if it leads to nothing any more.
async fn fire(
    shared: &SchedulerContext,
    member: String,
) -> (String, Result<TimerResult, EngineError>) {
    let fired = fire_entry(shared, &member).await;
    (member, fired)
}

async fn fire_entry(shared: &SchedulerContext, member: &str) -> Result<TimerResult, EngineError> {
    let engine = &shared.engine;
    let Some(entry) = TimerEntry::parse(member) else { return Ok(TimerResult::NotYet) };
    if matches!(entry.kind, TimerKind::Mailbox | TimerKind::MailCheck) {
        return engine.fire_mail_timer(&entry).await.map(|()| TimerResult::Acted);
    }
    if entry.kind == TimerKind::TenantBudget {
        return engine.advance_budget(&entry.task).await.map(|_| TimerResult::Acted);
    }
    let why = start_blockers::start_blocker(shared, &entry).await?;
    let command = Command::FireTimer { step: entry.step.clone(), kind: entry.kind, why };
    let acted = match entry.kind {
        TimerKind::Start => engine.start_task(&entry.task).await.map(|_| false),
        _ => engine
            .execute(&entry.task, command, Principal::system(), Vec::new())
            .await
            .map(|it| it.changed),
    };
    match acted {
        Ok(true) => return Ok(TimerResult::Acted),
        Ok(_)
        | Err(EngineError::Refused(
            CommandRejection::TaskNotFound(_) | CommandRejection::StepNotFound(_),
        )) => {}
        Err(error) => return Err(error),
    }
    let key = entry.step.clone().map_or(Key::Header, Key::Step);
    let record = engine.read(&entry.task, std::slice::from_ref(&key)).await?.remove(&key);
    let stands = record.flatten().is_some_and(|record| {
        entries(&entry.task, &key, &record).contains(&(TIMERS.to_owned(), member.to_owned()))
    });
    if stands {
        return Ok(TimerResult::NotYet);
    }
    let gone = IndexChange::remove((TIMERS, member));
    engine.change_indexes(Scope::Task(entry.task), vec![gone]).await?;
    Ok(TimerResult::Stale)
}

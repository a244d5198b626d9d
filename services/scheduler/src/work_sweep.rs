//! Carries out follow-ups that a crash left behind: steps to release, dependents to tell, tasks to
//! complete or to end, children to move on, and what they have told their parents.

use std::collections::BTreeSet;

use standfast_domain::commit::{IndexChange, Scope};
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::TaskId;
use standfast_domain::state::index::{
    INBOX, WORK, entries, parse_notice_member, parse_step_member,
};
use standfast_domain::state::record::Key;
use standfast_engine::EngineError;
use standfast_engine::ports::IndexRange;

use crate::context::{PeriodicTask, SchedulerContext};

/// Entries of one partition that one round takes.
const ROUND_MAX: usize = 100;

/// The duty.
pub(crate) struct WorkSweep;

impl PeriodicTask for WorkSweep {
    const NAME: &'static str = "work sweep";

    async fn run_once(&mut self, shared: &SchedulerContext) -> Result<(), EngineError> {
        sweep(shared).await
    }
}

async fn sweep(shared: &SchedulerContext) -> Result<(), EngineError> {
    let mut first_error = None;
    for member in first_entries(shared, WORK).await? {
        if let Err(error) = follow(shared, member).await {
            first_error = Some(error); // one task's trouble must not strand the others
        }
    }
    let notices = first_entries(shared, INBOX).await?;
    let parents = notices.iter().filter_map(|member| Some(parse_notice_member(member)?.0));
    for parent in parents.collect::<BTreeSet<TaskId>>() {
        if let Err(error) = shared.engine.take_notices(&parent).await {
            first_error = Some(error);
        }
    }
    first_error.map_or(Ok(()), Err)
}

/// Reads the first entries of an index in each partition that is this scheduler's.
async fn first_entries(shared: &SchedulerContext, index: &str) -> Result<Vec<String>, EngineError> {
    let range = |it| IndexRange { limit: ROUND_MAX, ..IndexRange::first_page(it, index) };
    let ranges: Vec<IndexRange> = shared.partitions().into_iter().map(range).collect();
    Ok(shared.engine.store().poll_ranges(&ranges).await?.into_iter().flatten().collect())
}

async fn follow(shared: &SchedulerContext, member: String) -> Result<(), EngineError> {
    let Some((task, step)) = parse_step_member(&member) else { return Ok(()) };
    match shared.engine.follow_up(&task, step.as_ref()).await {
        Ok(true) => return Ok(()),
        Ok(false)
        | Err(EngineError::Refused(
            CommandRejection::TaskNotFound(_) | CommandRejection::StepNotFound(_),
        )) => {}
        Err(error) => return Err(error),
    }
    let key = step.map_or(Key::Header, Key::Step);
    let record = shared.engine.read(&task, std::slice::from_ref(&key)).await?.remove(&key);
    let stands = record.flatten().is_some_and(|record| {
        entries(&task, &key, &record).contains(&(WORK.to_owned(), member.clone()))
    });
    if stands {
        return Ok(()); // it waits for something, such as an attempt that is ending
    }
    let gone = IndexChange::remove((WORK, member));
    shared.engine.change_indexes(Scope::Task(task), vec![gone]).await
}

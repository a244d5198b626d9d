//! Refuses to replace work whose side effects are unknown, because a rerun could repeat them.

use crate::error::{CommandRejection, DecideError};
use crate::ids::TaskId;
use crate::state::record::{ForkOrigin, Header};
use crate::state::superseded::ReplacedTasks;
use crate::state::view::View;

/// The most generations that one rewind or fork replaces. It holds all their headers in memory.
pub const REPLACED_GENERATIONS_MAX: usize = 10_000;

/// Why the work of some tasks cannot be replaced.
#[derive(Debug, thiserror::Error)]
pub enum Gap {
    #[error(
        "it depends on the budget or the side effects of task {0}, which has been deleted; submit \
         a new task"
    )]
    Owner(TaskId),
    #[error(
        "task {0}, which it had started, has been deleted, so its side effects are unknown and \
         could be repeated; submit a new task"
    )]
    Started(TaskId),
    #[error("more than {REPLACED_GENERATIONS_MAX} generations follow it; use a later one")]
    Generations,
}

impl From<Gap> for CommandRejection {
    fn from(gap: Gap) -> Self {
        Self::RewindRefused(gap.to_string())
    }
}

/// Rejects the replacement of a generation that waits for a finding about one of its effects.
pub fn require_known_outcomes(task: &TaskId, header: &Header) -> Result<(), CommandRejection> {
    if header.effects_unresolved == 0 || (header.blocked == 0 && !header.state.is_final()) {
        return Ok(());
    }
    let later = if header.turn().is_some() { "the later turn" } else { "its continuation" };
    Err(CommandRejection::RewindRefused(format!(
        "{later} {task} has an uncertain side effect; resolve that first: standfast explain {task}"
    )))
}

/// Returns true if another task that this one depends on has been deleted. A later job may have
/// reused its ID.
pub fn is_deleted(view: &View, other: &TaskId) -> Result<bool, DecideError> {
    let Some(header) = view.header_of(other)? else { return Ok(true) };
    Ok(header.created_at > view.header()?.created_at
        && view.job_of(other)?.ledger != view.job()?.ledger)
}

/// Returns why a task of a fork cannot run again, if a generation that it keeps was rewound.
pub fn find_replaced_source(view: &View) -> Result<Option<String>, DecideError> {
    let mut job = view.job()?;
    while let Some(fork) = &job.fork
        && let Some(ForkOrigin { task, .. }) =
            view.meta_of(fork)?.and_then(|it| it.forked_from.as_ref())
    {
        if view.header_of(task)?.is_some_and(|it| it.lineage().superseded.is_some()) {
            let why = format!("it was forked from task {task}, which a rewind has since replaced");
            return Ok(Some(why));
        }
        job = view.job_of(task)?;
    }
    Ok(None)
}

/// Returns true if a task must not run again once any of the `replaced` tasks has been deleted.
///
/// Kept and adopted calls do not run again. A restarted child task also reads tasks that earlier
/// rewinds have replaced, and have checked.
pub fn depends_on(view: &View, replaced: &ReplacedTasks) -> Result<bool, DecideError> {
    Ok(replaced.is_collected
        && match replaced.parent.task == *view.task() {
            true => replaced.round > 0,
            false => replaced.is_required || view.meta()?.forked_from.is_some(),
        })
}

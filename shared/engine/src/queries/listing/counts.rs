//! Counts tasks by state, with bounded work.
//!
//! For an admin without a filter, the counts are the sizes of the state indexes. Otherwise the
//! newest matches are counted. If there are more, the rarest states are counted separately, because
//! those, such as `blocked`, tend to matter most.

use async_recursion::async_recursion as boxed;
use standfast_domain::rules::permissions::Identity;
use standfast_domain::state::record::TaskState;

use crate::queries::listing::filter::TaskFilter;
use crate::queries::listing::{entries, matching_tasks, state_index};
use crate::{Engine, RequestError};

/// Matches counted in the first scan.
const MATCHES_MAX: usize = 500;
/// Tasks examined in the scans of single states, in total.
const RARE_TASKS_MAX: u64 = 1_000;

/// The number of matching tasks in one state.
pub struct StateTotal {
    pub state: TaskState,
    pub count: u64,
    /// False if `count` is a lower bound.
    pub is_exact: bool,
}

/// Counts the matching tasks that the caller may see in each of `states`.
#[boxed]
pub async fn count_tasks(
    engine: &Engine,
    caller: &Identity,
    filter: &TaskFilter,
    states: &[TaskState],
) -> Result<Vec<StateTotal>, RequestError> {
    if caller.is_admin() && filter.is_empty() {
        return index_sizes(engine, states).await;
    }
    let filter = TaskFilter { skips_steps: true, ..filter.clone() };
    let (found, is_exact) = scan(engine, caller, &filter, MATCHES_MAX).await?;
    let total = |state: &TaskState| {
        let count = found.iter().filter(|found| *found == state).count() as u64;
        StateTotal { state: *state, count, is_exact }
    };
    let mut totals = Vec::from_iter(states.iter().map(total));
    if is_exact {
        return Ok(totals);
    }
    let mut by_size =
        Vec::from_iter(index_sizes(engine, states).await?.into_iter().zip(&mut totals));
    by_size.sort_by_key(|(all, _)| all.count);
    let mut remaining = RARE_TASKS_MAX;
    for (all, total) in by_size {
        let Some(rest) = remaining.checked_sub(all.count) else { break };
        remaining = rest;
        if all.count == 0 {
            (total.count, total.is_exact) = (0, true);
        } else if filter.holds.is_none() {
            // A hold filter scans the hold indexes, whose size a state does not bound.
            let filter = TaskFilter { state: Some(all.state), ..filter.clone() };
            let (found, is_exact) = scan(engine, caller, &filter, all.count as usize + 1).await?;
            (total.count, total.is_exact) = (found.len() as u64, is_exact);
        }
    }
    Ok(totals)
}

async fn index_sizes(
    engine: &Engine,
    states: &[TaskState],
) -> Result<Vec<StateTotal>, RequestError> {
    let mut totals = Vec::new();
    for state in states {
        let count = entries(engine, &[state_index(*state)]).await?;
        totals.push(StateTotal { state: *state, count, is_exact: true });
    }
    Ok(totals)
}

/// Returns the states of one page of matches, and whether that was all of them.
async fn scan(
    engine: &Engine,
    caller: &Identity,
    filter: &TaskFilter,
    limit: usize,
) -> Result<(Vec<TaskState>, bool), RequestError> {
    let (found, next) = matching_tasks(engine, caller, filter, None, limit).await?;
    Ok((found.into_records().iter().map(|task| task.header.state).collect(), next.is_none()))
}

//! Lists child tasks, and finds the descendants that need attention.

use std::collections::VecDeque;

use async_recursion::async_recursion as boxed;
use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::state::hold::HoldReason;
use standfast_domain::state::record::{
    Header, Key, Phase, Record, StepStatus, TaskOutcome, TaskState,
};

use crate::commands::children::{ChildResult, DescendantSummary};
use crate::queries::records::{
    TASK_RECORD_KEYS, TaskRecords, read_definition, read_record, read_records, take_task_records,
};
use crate::queries::step_status::open_hold;
use crate::queries::summary::{
    ActiveStep, BlockedChildren, ChildApprovalRequest, TaskSummary, summarize_tasks,
};
use crate::{Engine, EngineError, RequestError};

/// Descendants that are read at a time. The search continues beyond that only while all are waiting
/// for an approver or operator, so polling a large fan-out that makes progress stays cheap.
const SEARCH_PAGE: usize = 200;

/// Returns a page of a step's child tasks with their states, and the index of the next page.
#[boxed]
pub async fn child_tasks(
    engine: &Engine,
    task: &TaskId,
    step: &StepId,
    from: u32,
    limit: usize,
) -> Result<(Vec<(ChildResult, TaskState)>, Option<u32>), RequestError> {
    read_definition(engine, task, step).await?;
    let total = match read_record(engine, task, Key::Step(step.clone())).await? {
        Some(Record::Step(state)) => state.children.map_or(0, |children| children.total),
        _ => 0,
    };
    let to = total.min(from.saturating_add(u32::try_from(limit).unwrap_or(u32::MAX)));
    let found = engine.children_page(task, step, from.min(to)..to).await?;
    let headers = headers(engine, found.iter().map(|child| child.task.clone())).await?;
    let children = found.into_iter().zip(headers).filter_map(|(child, header)| {
        match (header, child.outcome) {
            (Some(header), _) => Some((child, header.state)),
            // It was cancelled before it was created.
            (None, Some(TaskOutcome::Cancelled)) => Some((child, TaskState::Cancelled)),
            (None, _) => None,
        }
    });
    let children = Vec::from_iter(children);
    // Child tasks are created in order, so nothing follows an empty page.
    let next = (to < total && !children.is_empty()).then_some(to);
    Ok((children, next))
}

async fn headers(
    engine: &Engine,
    tasks: impl Iterator<Item = TaskId>,
) -> Result<Vec<Option<Header>>, EngineError> {
    Ok(engine.read_headers(tasks.collect()).await?.into_iter().map(|(_, header)| header).collect())
}

/// Adds the descendants that need attention to a summary.
pub(crate) async fn find_blocked_children(
    engine: &Engine,
    summary: &mut TaskSummary,
) -> Result<(), EngineError> {
    let waits = |live: &&ActiveStep| match &live.state.status {
        StepStatus::Held { hold } => hold.reason == HoldReason::Task,
        _ => false,
    };
    let steps: Vec<StepId> =
        summary.active_steps.iter().filter(waits).map(|live| live.step.clone()).collect();
    for step in steps {
        let found = blocked_descendants(engine, &summary.records.task, &step).await?;
        summary.blocked_children.insert(step, found);
    }
    Ok(())
}

/// Searches the open descendants of a step for those that need an approver or operator.
pub(crate) async fn blocked_descendants(
    engine: &Engine,
    task: &TaskId,
    step: &StepId,
) -> Result<BlockedChildren, EngineError> {
    let (mut found, mut moves, mut read) = (BlockedChildren::default(), false, 0);
    // The flag is false below a paused or held task, where progress does not reach `task`.
    let mut open = VecDeque::from([(task.clone(), step.clone(), 0, true)]);
    while let Some((parent, step, from, counts)) =
        open.pop_front().filter(|_| !moves || read < SEARCH_PAGE)
    {
        let places = engine.open_children(&parent, &step, from, SEARCH_PAGE).await?;
        read += places.len();
        let tasks: Vec<TaskId> = places.iter().map(|position| position.task(&parent)).collect();
        let held = held_tasks(engine, &tasks).await?;
        moves |= counts && (held.len() < tasks.len() || (from == 0 && tasks.is_empty()));
        open.extend(places.get(SEARCH_PAGE - 1).map(|last| (parent, step, last.index + 1, counts)));
        for child in held {
            let (records, header) = (&child.records, &child.records.header);
            let mut needs_person = header.task_holds > 0;
            let mut progresses = header.active > 0 && header.mismatched + header.stalled == 0;
            let counts = counts && header.task_holds == 0;
            for live in &child.active_steps {
                let hold = open_hold(&header.phase, live.step_group, &live.state);
                let Some(hold) = hold else { continue };
                match hold.reason {
                    HoldReason::Task => {
                        open.push_back((records.task.clone(), live.step.clone(), 0, counts));
                    }
                    reason if reason.needs_person() => needs_person = true,
                    _ => progresses = true,
                }
                if matches!(hold.reason, HoldReason::Approval | HoldReason::Input)
                    && found.approval_requests.len() < SEARCH_PAGE
                {
                    let (step, state, hold) = (live.step.clone(), live.state.clone(), hold.clone());
                    found.approval_requests.push(ChildApprovalRequest {
                        records: records.clone(),
                        step,
                        state,
                        hold,
                    });
                }
            }
            progresses |= !needs_person && header.phase != Phase::Main;
            moves |= progresses && counts;
            found.tasks.extend(needs_person.then(|| records.task.clone()));
        }
    }
    found.is_stuck = !moves && !found.tasks.is_empty();
    Ok(found)
}

/// Summarises the unfinished tasks that have a hold.
async fn held_tasks(engine: &Engine, tasks: &[TaskId]) -> Result<Vec<TaskSummary>, EngineError> {
    let is_held = |it: &Header| !it.state.is_final() && it.task_holds + it.waiting + it.blocked > 0;
    let all = tasks.iter().zip(headers(engine, tasks.iter().cloned()).await?);
    let held = all.filter(|(_, header)| header.as_ref().is_some_and(is_held));
    let wants: Vec<_> = held.map(|(task, _)| (task.clone(), TASK_RECORD_KEYS.to_vec())).collect();
    let found = read_records(engine, &wants).await?.into_iter().zip(wants);
    let bases = found.filter_map(|(mut it, (task, _))| take_task_records(task, &mut it));
    summarize_tasks(engine, bases.collect()).await
}

/// Returns the totals of a task's descendants, if it has any.
#[boxed]
pub async fn descendant_totals(
    engine: &Engine,
    base: &TaskRecords,
) -> Result<Option<DescendantSummary>, EngineError> {
    if base.header.children == 0 {
        return Ok(None);
    }
    engine.summarize_descendants(&base.task, &base.header).await.map(Some)
}

//! The child tasks that may explain why a task has no result.

use super::{may_have_result, step_states};
use crate::error::DecideError;
use crate::ids::{StepId, TaskId};
use crate::plan::Join;
use crate::state::record::{
    CHILDREN_CHUNK, ChildPosition, ChildrenState, JoinStatus, Key, StepState, TaskOutcome,
};
use crate::state::view::View;

/// The open child tasks of one step that have reported being blocked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockedChildren {
    /// The tasks. Some may have been retried since.
    pub tasks: Vec<TaskId>,
    /// How many the step can complete without. If more are still blocked, so is their parent.
    pub tolerated: usize,
}

/// Returns the child tasks that may block a task, by step.
pub fn blocked_children(view: &View) -> Result<Vec<BlockedChildren>, DecideError> {
    let (header, mut found) = (view.header()?, Vec::new());
    if !header.has_blocked_child || !may_have_result(header) {
        return Ok(found);
    }
    for (step, state) in step_states(view)? {
        // Children that a failed step has left running also keep the task from completing.
        let is_awaited = |it: &&ChildrenState| {
            it.open() > 0 && matches!(it.join, JoinStatus::Waiting | JoinStatus::Left)
        };
        let Some(children) = state.children.as_deref().filter(is_awaited) else { continue };
        let chunks = 0..children.total.div_ceil(CHILDREN_CHUNK);
        view.require(chunks.clone().map(|chunk| Key::Children(step.clone(), chunk)))?;
        let mut tasks = Vec::new();
        for from in chunks.map(|chunk| chunk * CHILDREN_CHUNK) {
            let outcomes = view.child_outcomes(step, from)?;
            tasks.extend(outcomes.blocked().map(|offset| {
                let (step, index, start) = (step.clone(), from + offset, outcomes.start(offset));
                ChildPosition { step, index, start }.task(view.task())
            }));
        }
        let tolerated = match quorum(view, step)?.filter(|_| children.join == JoinStatus::Waiting) {
            Some(needed) => (children.completed + children.open()).saturating_sub(needed) as usize,
            None => 0,
        };
        if tasks.len() > tolerated {
            found.push(BlockedChildren { tasks, tolerated });
        }
    }
    Ok(found)
}

/// Returns how many child tasks must complete, if the step does not wait for all of them.
pub(super) fn quorum(view: &View, step: &StepId) -> Result<Option<u32>, DecideError> {
    Ok(match view.definition(step)?.plan.uses.children().map(|children| children.join) {
        Some(Join::Any) => Some(1),
        Some(Join::Quorum(needed)) => Some(needed),
        Some(Join::All | Join::Settled | Join::None) | None => None,
    })
}

pub(super) fn first_failed_child(
    view: &View,
    step: &StepId,
    state: &StepState,
) -> Result<Option<TaskId>, DecideError> {
    let children = state.children.as_ref().filter(|it| it.failed > 0 && it.rewound.is_none());
    for from in (0..children.map_or(0, |it| it.total)).step_by(CHILDREN_CHUNK as usize) {
        let outcomes = view.child_outcomes(step, from)?;
        let has_failed = |offset: &u32| outcomes.get(*offset) == Some(TaskOutcome::Failed);
        if let Some(offset) = (0..CHILDREN_CHUNK).find(has_failed) {
            let (step, index, start) = (step.clone(), from + offset, outcomes.start(offset));
            return Ok(Some(ChildPosition { step, index, start }.task(view.task())));
        }
    }
    Ok(None)
}

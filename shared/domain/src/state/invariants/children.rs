//! Invariants of a parent's records of its child tasks.

use super::Records;
use crate::ids::StepId;
use crate::state::record::{
    CHILDREN_CHUNK, ChildOutcomes, ChildrenState, Header, JoinStatus, Key, Phase, Record,
    StepStatus, TaskOutcome,
};

/// Each step's counts equal a recount of its child outcomes, and the header holds their sums.
pub(super) fn check(records: &Records, header: &Header, faults: &mut Vec<String>) {
    let (mut total, mut open) = (0, 0);
    for (key, record) in records {
        let (Key::Step(step), Record::Step(state)) = (key, record) else { continue };
        let Some(children) = &state.children else { continue };
        total += children.places();
        open += children.open();
        let counted = recount(records, step, children);
        if counted != **children {
            faults.push(format!(
                "`{step}` records {children:?}, but the actual counts are {counted:?}"
            ));
        }
        let waits = match children.join {
            JoinStatus::Waiting => children.open() > 0,
            JoinStatus::Reached => true,
            JoinStatus::Left
            | JoinStatus::Stopping
            | JoinStatus::Finishing
            | JoinStatus::Detaching => false,
        };
        let is_held = matches!(state.status, StepStatus::Held { .. });
        if waits && !is_held && header.phase == Phase::Main {
            faults.push(format!("`{step}` is {:?} while waiting for child tasks", state.status));
        }
    }
    for (name, said, counted) in
        [("children", header.children, total), ("children_open", header.children_open, open)]
    {
        if said != counted {
            faults
                .push(format!("the header has {name} = {said}, but the actual count is {counted}"));
        }
    }
    if header.state.is_final() && header.children_open > 0 {
        faults.push("the task has ended before its children".to_owned());
    }
}

fn recount(records: &Records, step: &StepId, said: &ChildrenState) -> ChildrenState {
    let mut counted = said.clone();
    let outcomes = |index: u32| match records.get(&Key::Children(step.clone(), index)) {
        Some(Record::Children(outcomes)) => outcomes.clone(),
        _ => ChildOutcomes::default(),
    };
    for outcome in [TaskOutcome::Completed, TaskOutcome::Failed, TaskOutcome::Cancelled] {
        let chunks = (0..said.total.div_ceil(CHILDREN_CHUNK)).map(outcomes);
        let ended = chunks.map(|chunk| {
            let places = (0..CHILDREN_CHUNK).filter(|place| chunk.get(*place) == Some(outcome));
            u32::try_from(places.count()).unwrap_or(u32::MAX)
        });
        *counted.count_mut(outcome) = ended.sum();
    }
    counted
}

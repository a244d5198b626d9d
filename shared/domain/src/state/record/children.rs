//! Records that link parent and child tasks.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{Key, TaskOutcome, is_one, is_zero, one};
use crate::amounts::Amounts;
use crate::ids::{StepId, TaskId};

/// The number of child outcomes in one record. The record is rewritten with each batch of outcomes.
pub const CHILDREN_CHUNK: u32 = 1_000;
/// The maximum number of children created between two commits of their parent. After a crash, any
/// unrecorded child is within this distance of the last recorded one.
pub const CHILDREN_STARTED_MAX: u32 = 100;

/// Which child of its parent a task is.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ChildPosition {
    /// The parent's step that runs it.
    pub step: StepId,
    /// Its index among the step's children, from 0.
    pub index: u32,
    /// The start number at this index, from 1. It increases when the child is restarted, as after
    /// an operator's retry of those that did not complete.
    #[serde(default = "one", skip_serializing_if = "is_one")]
    pub start: u32,
}

impl ChildPosition {
    /// Returns the ID of the child task at this position.
    pub fn task(&self, parent: &TaskId) -> TaskId {
        let (index, start) = (self.index.to_string(), self.start.to_string());
        TaskId::child(parent, [self.step.as_str(), &index, &start])
    }
}

/// A child task's link to its parent and ancestors.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ParentLink {
    /// Its ancestors, from the root to its parent.
    pub ancestors: Vec<TaskId>,
    /// Which of its parent's children it is.
    #[serde(flatten)]
    pub position: ChildPosition,
    /// The item of `each` that it is for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub item: Option<Value>,
    /// The step whose output becomes the task's output: the last in its plan.
    pub output_step: StepId,
    /// The index of the first of `ancestors` whose stop reaches its parent, and so prevents this
    /// task's creation.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub stops_from: u32,
    /// The index of the first of `ancestors` whose lease applies to it. `None` if it has a fixed
    /// share of their limits instead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leases_from: Option<u32>,
    /// True if it keeps running after its parent ends.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub outlives_parent: bool,
    /// True if it is independent from the start: its parent only creates it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub detached: bool,
    /// The approvals that guard the parent's step, and therefore every step of this task.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub guards: Vec<super::ApprovalGuard>,
    /// Former owners of its ancestors, whom `owner: false` also excludes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former_owners: Vec<crate::ids::Principal>,
    /// When its parent was created. A reused idempotency key gives a later task the same ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent_created_at: Option<crate::time::Time>,
    /// The job of its parent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<crate::state::ledger::Job>,
}

impl ParentLink {
    /// Returns the ID of the parent task.
    pub fn parent(&self) -> &TaskId {
        self.ancestors.last().expect("a child has a parent")
    }

    /// Returns true if the parent was deleted, and the task created at `other` now has its ID.
    pub fn has_other_parent_than(&self, other: crate::time::Time) -> bool {
        self.parent_created_at.is_some_and(|own| own != other)
    }

    /// True if a stop of `ancestor` reaches this task.
    pub fn is_stopped_by(&self, ancestor: &TaskId) -> bool {
        !self.outlives_parent && !self.detached && self.stops_parent(ancestor)
    }

    /// True if a stop of `ancestor` reaches this task's parent.
    pub fn stops_parent(&self, ancestor: &TaskId) -> bool {
        self.ancestors[self.stops_from as usize..].contains(ancestor)
    }
}

/// The progress of a step's child tasks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChildrenState {
    /// The number of children, including those not yet created.
    pub total: u32,
    /// The number created so far. Children with a lower index exist.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub started: u32,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub completed: u32,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub failed: u32,
    /// Those that were stopped, or never started.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub cancelled: u32,
    /// The number that were detached, and no longer report to the parent.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub detached: u32,
    /// Whether the step is still waiting for them.
    pub join: JoinStatus,
    /// The fixed part of the parent's limits that each has. Empty if they share its budget.
    #[serde(default, skip_serializing_if = "Amounts::is_empty")]
    pub share: Amounts,
    /// After a rewind: what happens to them when their step is released again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rewound: Option<RewoundChildren>,
    /// The round whose input the previous children had.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub round_before: u32,
    /// The number of child slots in an earlier round, if it was larger than `total`.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub places_before: u32,
    /// Whether an operator replaced an approved output in one of them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_steered: bool,
}

/// What happens to the child tasks of a rewound step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RewoundChildren {
    /// All are restarted, once the open ones have ended.
    Again,
    /// Completed children are kept, and only the others are restarted.
    Adopted,
}

/// The state of a step's wait for its child tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JoinStatus {
    /// It waits for them.
    Waiting,
    /// Enough have completed, and the step's output is yet to be written.
    Reached,
    /// The step continued or failed without its open children. No more are started, and running
    /// ones continue.
    Left,
    /// Like `Left`, but running children are stopped.
    Stopping,
    /// The task is ending, and waits for running children to end.
    Finishing,
    /// Running children are being detached.
    Detaching,
}

impl ChildrenState {
    /// Creates the state for `total` children, none of them started.
    pub fn new(total: u32) -> Self {
        Self {
            total,
            started: 0,
            completed: 0,
            failed: 0,
            cancelled: 0,
            detached: 0,
            join: JoinStatus::Waiting,
            share: Amounts::default(),
            rewound: None,
            round_before: 0,
            places_before: 0,
            is_steered: false,
        }
    }

    /// Returns the number of child slots that were ever used or planned.
    pub fn places(&self) -> u32 {
        self.total.max(self.places_before)
    }

    /// Returns the number of children that have neither ended nor been detached.
    pub fn open(&self) -> u32 {
        let over = self.completed + self.failed + self.cancelled + self.detached;
        self.total.saturating_sub(over)
    }

    /// Returns true if the remaining children must be created as cancelled. They are no longer
    /// needed, and their step cannot stop them once they are detached.
    pub fn is_withdrawn_start(&self, join: crate::plan::Join) -> bool {
        self.join == JoinStatus::Stopping && join == crate::plan::Join::None
    }

    /// Returns the counter for an outcome.
    pub fn count_mut(&mut self, outcome: TaskOutcome) -> &mut u32 {
        match outcome {
            TaskOutcome::Completed => &mut self.completed,
            TaskOutcome::Failed => &mut self.failed,
            TaskOutcome::Cancelled => &mut self.cancelled,
        }
    }

    /// True if children must be created, stopped or detached, or the step's output written.
    pub fn needs_work(&self) -> bool {
        match self.join {
            JoinStatus::Reached => true,
            JoinStatus::Waiting | JoinStatus::Left | JoinStatus::Finishing => {
                self.started < self.total && self.open() > 0
            }
            JoinStatus::Stopping | JoinStatus::Detaching => self.open() > 0,
        }
    }
}

/// The outcomes of one chunk of child tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChildOutcomes {
    /// One letter per child: `c` completed, `f` failed, `x` cancelled, `.` open, or `b` open and
    /// reported as blocked. Children beyond the end of the string are open.
    pub outcomes: String,
    /// The start numbers of restarted children, by offset in the chunk.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub starts: BTreeMap<u32, u32>,
}

const OPEN: u8 = b'.';
const BLOCKED: u8 = b'b';

impl ChildOutcomes {
    /// Returns the outcome of the child at an offset, if it has ended.
    pub fn get(&self, place: u32) -> Option<TaskOutcome> {
        match self.outcomes.as_bytes().get(place as usize)? {
            b'c' => Some(TaskOutcome::Completed),
            b'f' => Some(TaskOutcome::Failed),
            b'x' => Some(TaskOutcome::Cancelled),
            _ => None,
        }
    }

    /// Returns the start number of the child at an offset.
    pub fn start(&self, place: u32) -> u32 {
        self.starts.get(&place).copied().unwrap_or(1)
    }

    /// Sets the outcome of a range of children. `None` reopens them.
    pub fn set(&mut self, places: std::ops::Range<u32>, outcome: Option<TaskOutcome>) {
        let letter = match outcome {
            Some(TaskOutcome::Completed) => b'c',
            Some(TaskOutcome::Failed) => b'f',
            Some(TaskOutcome::Cancelled) => b'x',
            None => OPEN,
        };
        self.fill(places, letter);
    }

    /// Marks an open child task as blocked. The mark stays until the task ends.
    pub fn mark_blocked(&mut self, offset: u32) {
        self.fill(offset..offset + 1, BLOCKED);
    }

    /// Returns the offsets of the open child tasks that were marked as blocked.
    pub fn blocked(&self) -> impl Iterator<Item = u32> {
        (0..).zip(self.outcomes.bytes()).filter(|(_, it)| *it == BLOCKED).map(|(offset, _)| offset)
    }

    fn fill(&mut self, places: std::ops::Range<u32>, letter: u8) {
        let mut letters = std::mem::take(&mut self.outcomes).into_bytes();
        if letters.len() < places.end as usize {
            letters.resize(places.end as usize, OPEN);
        }
        letters[places.start as usize..places.end as usize].fill(letter);
        self.outcomes = String::from_utf8(letters).expect("outcome letters are ASCII");
    }
}

/// The notice that a child task sends to its parent when it ends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChildNotice {
    pub parent: TaskId,
    /// Which of its children it is.
    #[serde(flatten)]
    pub position: ChildPosition,
    pub outcome: TaskOutcome,
    /// The failure or stop reason, unless it completed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// The step whose output is the task's output, and the round of that output, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output: Option<(StepId, u32)>,
    /// The number of its result, if one was set. `output` is then absent.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub result: u32,
    /// What it has cost, its own children included, in micro-dollars.
    #[serde(default, skip_serializing_if = "super::is_zero_u64")]
    pub cost_usd_micros: u64,
    /// Its usage of meters other than USD, if its parent has limits.
    #[serde(default, skip_serializing_if = "Amounts::is_empty")]
    pub meters: Amounts,
}

impl ChildNotice {
    /// Returns the key of the child's record that holds its result.
    pub fn result_key(&self) -> Option<Key> {
        match self.result {
            0 => self.output.clone().map(|(step, round)| Key::Output(step, round)),
            number => Some(Key::Result(number)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outcomes_are_stored_by_offset() {
        let mut chunk = ChildOutcomes::default();
        chunk.set(2..4, Some(TaskOutcome::Completed));
        chunk.set(0..1, Some(TaskOutcome::Failed));
        chunk.set(3..4, Some(TaskOutcome::Cancelled));
        assert_eq!(chunk.outcomes, "f.cx");
        assert_eq!((chunk.get(1), chunk.get(9)), (None, None));
        assert_eq!(chunk.get(2), Some(TaskOutcome::Completed));
        chunk.set(3..4, None);
        assert_eq!(chunk.outcomes, "f.c.");
    }
}

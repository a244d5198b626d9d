//! Records that link parent and child tasks.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{Key, TaskOutcome, is_one, is_zero, one};
use crate::amounts::Amounts;
use crate::ids::{StepId, TaskId};

/// Children whose ends one record notes: it is written anew with each batch of them.
pub const CHILDREN_CHUNK: u32 = 1_000;
/// Children that are created between two commits of their parent: what a crash leaves half done is
/// within this many from the last one that the parent knows.
pub const CHILDREN_STARTED_MAX: u32 = 100;

/// Which child of its parent a task is.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ChildPosition {
    /// The parent's step that runs it.
    pub step: StepId,
    /// Its place among the children of the step, from 0.
    pub index: u32,
    /// How often a child was started in this place, itself included: a person's answer runs those
    /// again that did not complete.
    #[serde(default = "one", skip_serializing_if = "is_one")]
    pub start: u32,
}

impl ChildPosition {
    /// Gives the id of the task in this place.
    pub fn task(&self, parent: &TaskId) -> TaskId {
        let (index, start) = (self.index.to_string(), self.start.to_string());
        TaskId::child(parent, [self.step.as_str(), &index, &start])
    }
}

/// What a child knows of what stands above it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ParentLink {
    /// The tasks above it, the root first and its parent last.
    pub ancestors: Vec<TaskId>,
    /// Which of its parent's children it is.
    #[serde(flatten)]
    pub position: ChildPosition,
    /// The item of `each` that it is for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub item: Option<Value>,
    /// The step whose output is the task's own: the last of its plan.
    pub output_step: StepId,
    /// The first of `ancestors` whose stop reaches its parent, and forbids that it is created.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub stops_from: u32,
    /// The index of the first of `ancestors` whose lease applies to it. `None` if it has a fixed
    /// share of their limits instead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leases_from: Option<u32>,
    /// True if it goes on when its parent ends.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub outlives_parent: bool,
    /// True if its parent has only started it: from the first it is a task of its own.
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
}

impl ParentLink {
    /// Gives the task that has started it.
    pub fn parent(&self) -> &TaskId {
        self.ancestors.last().expect("a child has a parent")
    }

    /// Returns true if the parent was deleted, and the task created at `other` now has its ID.
    pub fn has_other_parent_than(&self, other: crate::time::Time) -> bool {
        self.parent_created_at.is_some_and(|own| own != other)
    }

    /// Says whether a stop of one of `ancestors` reaches it.
    pub fn is_stopped_by(&self, ancestor: &TaskId) -> bool {
        !self.outlives_parent && !self.detached && self.stops_parent(ancestor)
    }

    /// Says whether a stop of one of `ancestors` reaches its parent.
    pub fn stops_parent(&self, ancestor: &TaskId) -> bool {
        self.ancestors[self.stops_from as usize..].contains(ancestor)
    }

    /// True if it needs a program that knows tasks which go on without their parent.
    pub(super) fn may_outlive(&self) -> bool {
        self.stops_from > 0 || self.outlives_parent || self.detached
    }
}

/// How far the children of a step are.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChildrenState {
    /// How many there are, or are to be.
    pub total: u32,
    /// Those below this index exist.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub started: u32,
    /// Those that completed.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub completed: u32,
    /// Those that failed.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub failed: u32,
    /// Those that were stopped, or never started.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub cancelled: u32,
    /// Those that go on as tasks of their own, and tell nothing any more.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub detached: u32,
    /// What the step does about them.
    pub join: JoinStatus,
    /// The fixed part of the parent's limits that each has. Empty if they share its budget.
    #[serde(default, skip_serializing_if = "Amounts::is_empty")]
    pub share: Amounts,
    /// What becomes of them once their step is released again, if the task was taken back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rewound: Option<RewoundChildren>,
    /// The round whose input the tasks had that were here before them.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub round_before: u32,
    /// How many places an earlier round had, if those were more.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub places_before: u32,
    /// Whether an operator replaced an approved output in one of them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_steered: bool,
}

/// What becomes of the tasks of a step that runs again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RewoundChildren {
    /// All are started anew, once those that are open have ended.
    Again,
    /// They count: only those that did not complete are started anew.
    Adopted,
}

/// What a step does about its children.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JoinStatus {
    /// It waits for them.
    Waiting,
    /// Enough have completed: its output is to be written.
    Reached,
    /// It has gone on, or failed, without those that are open: no more are started, and those that
    /// run go on.
    Left,
    /// The same, and those that run are stopped.
    Stopping,
    /// The task is ending, and waits until those that run have ended.
    Finishing,
    /// Those that run become tasks of their own.
    Detaching,
}

impl ChildrenState {
    /// Makes the state of children of whom none is started.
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

    /// Counts the places in which a task was ever started, or is to be.
    pub fn places(&self) -> u32 {
        self.total.max(self.places_before)
    }

    /// Counts those whose end is awaited.
    pub fn open(&self) -> u32 {
        let over = self.completed + self.failed + self.cancelled + self.detached;
        self.total.saturating_sub(over)
    }

    /// True if it needs a program that knows tasks which go on without their parent.
    pub(super) fn may_outlive(&self) -> bool {
        let ending = matches!(self.join, JoinStatus::Finishing | JoinStatus::Detaching);
        self.detached > 0 || ending
    }

    /// Gives the count of those that ended in this way.
    pub fn count_mut(&mut self, outcome: TaskOutcome) -> &mut u32 {
        match outcome {
            TaskOutcome::Completed => &mut self.completed,
            TaskOutcome::Failed => &mut self.failed,
            TaskOutcome::Cancelled => &mut self.cancelled,
        }
    }

    /// True if something is to be done about them besides waiting for their ends.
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

/// How the children of one chunk have ended.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChildOutcomes {
    /// A letter for each: `c`ompleted, `f`ailed, `x` cancelled, or `.` while it is open. Those
    /// behind its end are open too. `b` is an open task that has reported being blocked.
    pub outcomes: String,
    /// How often those were started that were started more than once, by their place in the chunk.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub starts: BTreeMap<u32, u32>,
}

const OPEN: u8 = b'.';
const BLOCKED: u8 = b'b';

impl ChildOutcomes {
    /// Gives how the child in a place of the chunk has ended, if it has.
    pub fn get(&self, place: u32) -> Option<TaskOutcome> {
        match self.outcomes.as_bytes().get(place as usize)? {
            b'c' => Some(TaskOutcome::Completed),
            b'f' => Some(TaskOutcome::Failed),
            b'x' => Some(TaskOutcome::Cancelled),
            _ => None,
        }
    }

    /// Gives how often a child was started in a place of the chunk.
    pub fn start(&self, place: u32) -> u32 {
        self.starts.get(&place).copied().unwrap_or(1)
    }

    /// Notes how the children in some places have ended; `None`: they are open again.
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
        self.outcomes = String::from_utf8(letters).expect("letters");
    }
}

/// What a child tells its parent with its end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChildNotice {
    /// The parent.
    pub parent: TaskId,
    /// Which of its children it is.
    #[serde(flatten)]
    pub position: ChildPosition,
    /// How it ended.
    pub outcome: TaskOutcome,
    /// Why, unless it completed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// The step whose output is the task's own, and the round of that output, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output: Option<(StepId, u32)>,
    /// The number of its result, if one was set. `output` is then absent.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub result: u32,
    /// What it has cost, its own children included, in micro-dollars.
    #[serde(default, skip_serializing_if = "super::is_zero_u64")]
    pub cost_usd_micros: u64,
    /// What it has spent besides money, if its parent limits anything.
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
    fn outcomes_of_a_chunk_are_told_apart_by_place() {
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

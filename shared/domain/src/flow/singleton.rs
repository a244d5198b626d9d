//! Decides which task owns a singleton or debounce key.
//!
//! A task is created unstarted and then requests its key. Its start timer repeats the request, so a
//! crash in between only delays it.

use serde::{Deserialize, Serialize};

use crate::ids::TaskId;
use crate::time::{Span, Time};

/// What happens when a task is submitted while another has its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Exclusion {
    /// The submission is rejected.
    Skip,
    /// The submission returns the other task.
    Join,
    /// The other task is cancelled, and the new one starts once that has ended.
    Replace,
    /// The other task is cancelled unless it has started.
    Debounce {
        /// How long a task waits for a successor.
        period: Span,
        /// The longest delay after the first submission of a series.
        max: Option<Span>,
    },
}

/// A task's singleton or debounce key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SingletonKey {
    /// The key. It is scoped to the submitter, and the task's app and kind.
    pub key: String,
    /// How tasks with this key exclude each other.
    pub exclusion: Exclusion,
    /// Whether the key is the digest of the task's arguments, which is set when it is created.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_by_arguments: bool,
}

impl SingletonKey {
    pub fn new(key: String, exclusion: Exclusion) -> Self {
        Self { key, exclusion, is_by_arguments: false }
    }
}

/// A task that has requested a key. The creation time distinguishes it from a later task with the
/// same ID.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Contender {
    pub task: TaskId,
    pub created_at: Time,
}

/// Whether a task still counts for its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Liveness {
    /// It is waiting or running.
    Open,
    /// It is being cancelled, failing or cleaning up.
    Ending,
    /// It does not count any more.
    Closed,
}

impl Exclusion {
    pub fn is_debounce(self) -> bool {
        matches!(self, Self::Debounce { .. })
    }
}

/// The record of a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SingletonState {
    /// The task that owns the key.
    pub owner: Contender,
    /// Former owners that may not have ended.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replaced: Vec<Contender>,
    /// When the first task of the current series was created.
    pub since: Time,
}

/// The response to a task that requests its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Admission {
    /// The task owns the key once this state is stored. The replaced tasks must be cancelled.
    Owns(SingletonState),
    /// This other task owns it.
    Lost(TaskId),
}

impl SingletonState {
    /// Lists the owner and the replaced tasks.
    pub fn contenders(&self) -> impl Iterator<Item = &Contender> {
        [&self.owner].into_iter().chain(&self.replaced)
    }

    /// Decides whether a task gets the key. Idempotent.
    pub fn admit(
        state: Option<&Self>,
        task: &Contender,
        exclusion: Exclusion,
        liveness: impl Fn(&Contender) -> Liveness,
    ) -> Admission {
        let mut next = Self { owner: task.clone(), replaced: Vec::new(), since: task.created_at };
        let Some(state) = state else { return Admission::Owns(next) };
        let is_open = liveness(&state.owner) == Liveness::Open;
        let yields = matches!(exclusion, Exclusion::Skip | Exclusion::Join)
            || task.created_at < state.owner.created_at;
        if state.owner != *task && ((is_open && yields) || state.replaced.contains(task)) {
            return Admission::Lost(state.owner.task.clone());
        }
        let others = state.contenders().filter(|it| *it != task);
        next.replaced = others.filter(|it| liveness(it) != Liveness::Closed).cloned().collect();
        if is_open {
            next.since = state.since;
        }
        Admission::Owns(next)
    }
}

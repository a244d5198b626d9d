//! Flow control: state that tasks share, and the rules that change it.
//!
//! Limits and singleton keys span partitions, so no commit can change them together with a task.
//! Each has its own record, and a protocol that tolerates a crash between the two commits.

mod limit;
pub mod once;
mod rate;
mod singleton;
mod task_permit;

use std::fmt;

use serde::{Deserialize, Serialize};

pub use self::limit::{Acquisition, Holder, Limit, LimitRequest, Upkeep, Waiter};
pub use self::rate::RateTerms;
pub use self::singleton::{
    Admission, Contender, Exclusion, Liveness, SingletonKey, SingletonState,
};
pub use self::task_permit::{Slot, TaskPermit};
use crate::canonical::digest;
use crate::ids::{PARTITIONS, Partition, StepId, TaskId};

/// The most urgent priority. The default is 0.
pub const PRIORITY_MAX: u8 = 9;
/// The maximum size of a limit, fairness or singleton key. Keys are part of index entries.
pub const KEY_BYTES_MAX: usize = 200;
/// The highest concurrency limit. A limit's record lists every step that holds it.
pub const CONCURRENCY_MAX: u32 = 2_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LimitKind {
    /// Limits the attempts that run, and the functions that are open, at the same time.
    Concurrency,
    /// Limits the attempts that start within a period.
    Rate,
}

impl LimitKind {
    /// Returns the name of the plan field.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Concurrency => "concurrency",
            Self::Rate => "rate",
        }
    }
}

/// Identifies a limit. A concurrency limit and a rate limit with the same key are unrelated.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LimitId {
    pub kind: LimitKind,
    /// The key that steps share.
    pub key: String,
}

impl LimitId {
    /// Returns the name of its record.
    pub fn field(&self) -> String {
        format!("limit/{}/{}", self.kind.as_str(), self.key)
    }

    /// Parses the name of a record.
    pub fn from_field(field: &str) -> Option<Self> {
        let (kind, key) = field.strip_prefix("limit/")?.split_once('/')?;
        let kinds = [LimitKind::Concurrency, LimitKind::Rate];
        Some(Self { kind: kinds.into_iter().find(|it| it.as_str() == kind)?, key: key.to_owned() })
    }

    /// Returns the partition of its record and indexes.
    pub fn partition(&self) -> Partition {
        partition_of(&self.field())
    }
}

impl fmt::Display for LimitId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} limit `{}`", self.kind.as_str(), self.key)
    }
}

/// What a limit allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Terms {
    /// This many running attempts.
    Max(u32),
    /// This rate of starts.
    Rate(RateTerms),
}

impl Terms {
    /// Returns the kind of limit that has such terms.
    pub fn kind(&self) -> LimitKind {
        match self {
            Self::Max(_) => LimitKind::Concurrency,
            Self::Rate(_) => LimitKind::Rate,
        }
    }
}

impl fmt::Display for Terms {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Max(max) => write!(f, "{max} at a time"),
            Self::Rate(RateTerms { limit, per, burst }) if burst < limit => {
                write!(f, "{limit} per {per}, burst {burst}")
            }
            Self::Rate(RateTerms { limit, per, .. }) => write!(f, "{limit} per {per}"),
        }
    }
}

/// Determines a step's turn among those that wait for a worker or a limit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rank {
    /// From 0 to [`PRIORITY_MAX`]. Higher goes first.
    #[serde(default)]
    pub priority: u8,
    /// Steps with different keys take turns.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fairness: Option<String>,
}

impl Rank {
    /// Returns true if neither a priority nor a fairness key is set.
    pub fn is_default(&self) -> bool {
        self.priority == 0 && self.fairness.is_none()
    }

    /// Returns the name of the step's fair queueing group. Names have a fixed length and sort by
    /// descending priority.
    pub fn group(&self) -> String {
        let key = self.fairness.as_deref().map_or(0, hash);
        format!("{}{key:016x}", PRIORITY_MAX.saturating_sub(self.priority))
    }
}

/// Identifies one try of an attempt to pass its limits.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Ticket {
    pub task: TaskId,
    pub step: StepId,
    pub attempt: u32,
    /// The step's [`turn`](crate::state::record::StepFlow::turn).
    pub turn: u32,
    /// For a function, the first generation of its chain. It leads to the slot's current holder
    /// after `task` has been deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub chain: Option<TaskId>,
}

impl Ticket {
    fn is_same_step(&self, other: &Self) -> bool {
        self.task == other.task && self.step == other.step
    }
}

/// What a step must pass before it can be claimed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PermitRequest {
    /// The attempt and its turn.
    pub ticket: Ticket,
    /// Its rank.
    pub rank: Rank,
    /// The limit that has woken it.
    pub resumed_by: Option<LimitId>,
    /// The limits of which its task already has a slot for it.
    pub held: Vec<LimitId>,
    /// Whether a function that waits for it may have a slot of one of its limits.
    pub may_borrow: bool,
    /// Its limits, or why they cannot be evaluated.
    pub limits: Result<Vec<LimitRequest>, String>,
}

/// Proves that an attempt has passed its limits. It is stored in the claim, or as a [`TaskPermit`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Permit {
    pub attempt: u32,
    /// The turn for which it is valid.
    pub turn: u32,
    /// The limits that it has passed.
    pub limits: Vec<LimitId>,
    /// Set if it has acquired its step's `once` key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub once: Option<Box<once::OncePermit>>,
}

impl Permit {
    /// Returns the limit of a kind.
    pub fn limit(&self, kind: LimitKind) -> Option<&LimitId> {
        self.limits.iter().find(|limit| limit.kind == kind)
    }
}

/// Validates a key after its templates are evaluated.
pub fn check_key(key: &str) -> Result<(), String> {
    if key.is_empty() || key.len() > KEY_BYTES_MAX || key.chars().any(char::is_control) {
        let found = crate::text::excerpt(key);
        return Err(format!(
            "expected a key of 1 to {KEY_BYTES_MAX} bytes without control characters, found \
             `{found}`"
        ));
    }
    Ok(())
}

/// Returns the partition that stores a shared record.
pub fn partition_of(field: &str) -> Partition {
    let number = u8::try_from(hash(field) % u64::from(PARTITIONS)).ok();
    number.and_then(Partition::new).expect("the remainder is a partition")
}

/// A hash that is the same in every process and release.
pub(crate) fn hash(text: &str) -> u64 {
    digest(&text.into())[..8].iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte))
}

#[cfg(test)]
mod tests;

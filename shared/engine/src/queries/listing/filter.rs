//! Task filters, and the limits on the work for one page.

use standfast_domain::ids::Principal;
use standfast_domain::state::hold::HoldReason;
use standfast_domain::state::record::{Header, TaskState};
use standfast_domain::time::Time;

use crate::ports::BATCH_MAX;
use crate::queries::records::TaskRecords;
use crate::queries::summary::summary_cost;

/// Candidates examined per page. A selective filter yields short pages.
pub(crate) const CANDIDATES_MAX: usize = 2_000;

/// Candidates read at a time, so that a page that fills early wastes few reads.
pub(crate) const CANDIDATES_PER_READ: usize = 250;

/// Step records read per page. A page ends early beyond that.
pub(crate) const STEPS_MAX: usize = 5_000;

/// Selects tasks. All conditions must hold.
#[derive(Clone, Debug, Default)]
pub struct TaskFilter {
    pub state: Option<TaskState>,
    pub kind: Option<String>,
    /// The current owner.
    pub owner: Option<Principal>,
    /// Required labels.
    pub labels: Vec<(String, String)>,
    /// The inclusive lower bound of the creation time.
    pub created_after: Option<Time>,
    /// The exclusive upper bound of the creation time.
    pub created_before: Option<Time>,
    /// Requires an open hold, and orders tasks by longest wait.
    pub holds: Option<HoldFilter>,
    /// Lowercase text that the ID, kind, goal or a label value must contain.
    pub text: Option<String>,
    /// Requires a failed or blocked step in a task that was not cancelled.
    pub only_failed: bool,
    /// Whether the caller reads no steps, so that their number need not limit a page.
    pub skips_steps: bool,
    /// Whether a chain matches with each of its generations, and not only with the current one.
    pub all_generations: bool,
}

/// Selects open holds.
#[derive(Clone, Debug)]
pub struct HoldFilter {
    /// The accepted reasons.
    pub reasons: Vec<HoldReason>,
    /// The minimum age in milliseconds.
    pub older_ms: u64,
    /// The time at which the age is measured. Defaults to now.
    pub as_of: Option<Time>,
}

impl TaskFilter {
    /// Returns whether the filter has no conditions.
    pub(super) fn is_empty(&self) -> bool {
        let Self { state, kind, owner, labels, holds, text, only_failed, .. } = self;
        state.is_none()
            && kind.is_none()
            && owner.is_none()
            && labels.is_empty()
            && self.created_after.or(self.created_before).is_none()
            && holds.is_none()
            && text.is_none()
            && !only_failed
    }

    /// Checks a task's current records against every condition except `holds`.
    pub(super) fn matches(&self, base: &TaskRecords) -> bool {
        let meta = &base.meta;
        (self.all_generations || base.header.is_current_generation())
            && self.state.is_none_or(|state| state == base.header.state)
            && self.kind.as_ref().is_none_or(|kind| kind == meta.kind.as_str())
            && self.owner.as_ref().is_none_or(|owner| owner.in_tenant_of(&meta.owner) == meta.owner)
            && self.labels.iter().all(|(name, value)| meta.labels.get(name) == Some(value))
            && self.created_after.is_none_or(|time| meta.created_at >= time)
            && self.created_before.is_none_or(|time| meta.created_at < time)
            && self.text.as_ref().is_none_or(|text| contains(base, text))
            && (!self.only_failed || may_have_failures(&base.header))
    }

    /// Returns how many step records it takes to process a matching task.
    pub(super) fn cost(&self, base: &TaskRecords) -> usize {
        if self.only_failed {
            base.header.steps as usize
        } else if self.skips_steps && self.holds.is_none() {
            0
        } else {
            summary_cost(base)
        }
    }
}

fn may_have_failures(header: &Header) -> bool {
    let is_stopped = matches!(header.state, TaskState::Cancelling | TaskState::Cancelled);
    header.failed + header.blocked > 0 && !is_stopped
}

fn contains(base: &TaskRecords, text: &str) -> bool {
    let (id, kind, goal) = (base.task.as_str(), base.meta.kind.as_str(), base.meta.goal.as_str());
    let labels = base.meta.labels.values().map(String::as_str);
    [id, kind, goal].into_iter().chain(labels).any(|part| part.to_lowercase().contains(text))
}

/// Returns how many entries the first round reads from each partition.
pub(crate) fn first_round_size(limit: usize) -> usize {
    (limit / 16 + 4).min(BATCH_MAX)
}

//! Schedules: when their runs are due, and what happens to missed and overlapping ones.
//!
//! A run is identified by its *slot*, the instant that the schedule names. Its idempotency key
//! contains the slot, so it starts once however many schedulers try.

mod declaration;
mod target;
mod timing;

use serde::{Deserialize, Serialize};

pub use self::declaration::{Declaration, Declarer, DeclaringWorker};
pub use self::target::Target;
pub use self::timing::{Calendar, Recurrence, Timing};
use crate::flow::{Exclusion, SingletonKey, hash};
use crate::ids::{Principal, TaskId};
use crate::time::{Span, Time};

/// A run that starts later than this was missed.
const LATE_AFTER: Span = Span::from_secs(10);
/// The most missed runs that [`CatchUp::All`] starts.
pub const CATCH_UP_MAX: usize = 100;

/// What happens when a run is due while the previous one is unfinished.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Overlap {
    /// The new run is dropped.
    Skip,
    /// The new run waits, and then counts as missed.
    Queue,
    /// The previous run is cancelled.
    Replace,
    /// Both run.
    Allow,
}

/// Which missed runs start once that is possible again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CatchUp {
    /// None.
    None,
    /// The most recent one.
    Latest,
    /// The most recent [`CATCH_UP_MAX`], oldest first.
    All,
}

/// A schedule as its author defined it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ScheduleSpec {
    /// When it runs.
    pub timing: Timing,
    pub overlap: Overlap,
    pub catch_up: CatchUp,
    /// The maximum delay that is added to each run.
    pub jitter: Span,
    /// What it starts.
    pub target: Target,
}

/// The caller whose permissions a schedule or trigger uses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Creator {
    pub principal: Principal,
    /// The ID of its token. `None` for the local user, who needs no token.
    pub token: Option<String>,
}

/// The outcome of a slot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RunOutcome {
    /// This task was started.
    Started(TaskId),
    /// It was skipped, because this task was unfinished.
    Skipped(TaskId),
    /// The submission was rejected for this reason.
    Failed(String),
}

/// The record of a schedule.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Schedule {
    pub name: String,
    pub spec: ScheduleSpec,
    /// Who last applied it.
    pub creator: Creator,
    pub paused: bool,
    /// The principal that can still manage it after an admin has applied it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<Principal>,
    /// The principal that its runs' keys belong to, once another one has applied it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_owner: Option<Principal>,
    /// Set if an app's code declares it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub declaration: Option<Declaration>,
    /// The first slot that has not been handled. `None` while paused, or after the last slot.
    pub next: Option<Time>,
    /// The last slot that was handled.
    pub last: Option<(Time, RunOutcome)>,
}

impl Schedule {
    /// Creates or updates a schedule. Unless its timing changes, a run that is due stays due.
    pub fn apply(
        previous: Option<Self>,
        name: String,
        spec: ScheduleSpec,
        creator: Creator,
        calendar: &Calendar,
        now: Time,
    ) -> Self {
        let next = calendar.after(now);
        let new = Self {
            name,
            spec,
            creator,
            paused: false,
            owner: None,
            key_owner: None,
            declaration: None,
            next,
            last: None,
        };
        let Some(previous) = previous else { return new };
        let is_unchanged = previous.paused
            || (previous.spec.timing == new.spec.timing && !previous.is_withdrawn());
        let next = if is_unchanged { previous.next } else { next };
        let other = |known: &Option<Principal>| {
            let first = known.as_ref().unwrap_or(&previous.creator.principal);
            Some(first.clone()).filter(|it| *it != new.creator.principal)
        };
        let (owner, key_owner) = (
            other(&previous.owner).filter(|it| *it != Principal::local()),
            other(&previous.key_owner),
        );
        Self { paused: previous.paused, owner, key_owner, next, last: previous.last, ..new }
    }

    /// Returns true if the local user has declared it in code that a worker now deploys, as after
    /// an import from `standfast dev`.
    pub fn is_adopted_by(&self, declared: &ScheduleSpec) -> bool {
        let runs_own_function = |spec: &ScheduleSpec| {
            spec.target
                .function()
                .is_some_and(|it| Self::declared_name(self.app(), it) == self.name)
        };
        self.creator.token.is_none()
            && self.owner.is_none()
            && runs_own_function(&self.spec)
            && runs_own_function(declared)
    }

    /// Pauses or resumes it. Slots within a pause are never caught up.
    pub fn set_paused(&mut self, paused: bool, calendar: &Calendar, now: Time) {
        if self.paused != paused {
            self.paused = paused;
            self.next = calendar.after(now).filter(|_| !paused);
        }
    }

    /// Returns when its next run is due.
    pub fn due(&self) -> Option<Time> {
        self.next.map(|slot| self.due_at(slot))
    }

    /// Adds jitter to a slot. Every scheduler computes the same delay.
    pub fn due_at(&self, slot: Time) -> Time {
        slot.after(Span(hash(&self.run_key(slot)) % self.spec.jitter.0.max(1)))
    }

    /// Skips the missed slots that the catch-up policy drops, and returns the one to start.
    pub fn catch_up(&mut self, calendar: &Calendar, now: Time) -> Option<Time> {
        let first = self.next.filter(|slot| self.due_at(*slot) <= now)?;
        let count = if self.spec.catch_up == CatchUp::All { CATCH_UP_MAX } else { 1 };
        let latest = calendar.before(now.after(Span(1)));
        let slots = std::iter::successors(latest, |slot| calendar.before(*slot));
        let due = slots.take_while(|slot| *slot >= first).filter(|slot| self.due_at(*slot) <= now);
        let slot = due.take(count).last().unwrap_or(first);
        if self.spec.catch_up == CatchUp::None && self.due_at(slot).after(LATE_AFTER) < now {
            self.next = calendar.after(slot);
            return None;
        }
        self.next = Some(slot);
        self.next
    }

    /// Records a slot's outcome, and advances unless the slot must wait.
    pub fn record(&mut self, slot: Time, outcome: RunOutcome, calendar: &Calendar) {
        if self.spec.overlap == Overlap::Queue && matches!(outcome, RunOutcome::Skipped(_)) {
            return;
        }
        self.next = calendar.after(slot);
        self.last = Some((slot, outcome));
    }

    /// Returns the idempotency key of a slot's run.
    pub fn run_key(&self, slot: Time) -> String {
        format!("schedule/{}/{}", self.name, slot.rfc3339())
    }

    /// Returns the singleton key that enforces the overlap policy.
    pub fn singleton(&self) -> Option<SingletonKey> {
        let exclusion = match self.spec.overlap {
            Overlap::Skip | Overlap::Queue => Exclusion::Skip,
            Overlap::Replace => Exclusion::Replace,
            Overlap::Allow => return None,
        };
        Some(SingletonKey::new(format!("schedule/{}", self.name), exclusion))
    }
}

#[cfg(test)]
mod tests;

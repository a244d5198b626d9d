//! The part of a lease that the attempts of descendant tasks use.

use serde::{Deserialize, Serialize};

use super::{Excess, Lease, LeaseState, Limit, WaitingStep};
use crate::amounts::{Amounts, FAILURES, IDLE_STEPS, REPEATS};
use crate::ids::{Meter, StepId, TaskId};

/// Returns true if descendants spend a meter from their ancestors' limits. The other meters count
/// within each task.
pub fn is_shared(meter: &str) -> bool {
    ![FAILURES, REPEATS, IDLE_STEPS].contains(&meter)
}

/// Usage by descendants that is not in the task's own log. Their commits update it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DescendantUsage {
    /// Reserved by their running attempts.
    #[serde(default, skip_serializing_if = "Amounts::is_empty")]
    pub reserved: Amounts,
    /// Spent by open child tasks. It moves to [`LeaseState::spent`] when they end.
    #[serde(default, skip_serializing_if = "Amounts::is_empty")]
    pub spent: Amounts,
    /// The fixed shares that they have set aside. A budget also has them in `reserved`.
    #[serde(default, skip_serializing_if = "Amounts::is_empty")]
    pub shares: Amounts,
}

impl DescendantUsage {
    /// Returns true if nothing is reserved or spent.
    pub fn is_empty(&self) -> bool {
        self.reserved.is_empty() && self.spent.is_empty() && self.shares.is_empty()
    }

    /// Releases a reservation and records the actual cost.
    pub fn settle(&mut self, reserved: &Amounts, spent: &Amounts) {
        self.reserved.subtract(reserved);
        for (meter, amount) in spent.iter().filter(|(meter, _)| is_shared(meter)) {
            self.spent.add(&Amounts::of(meter, amount));
        }
    }
}

/// A step that must wait for running attempts to release their reservations.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeferredStart {
    /// The task that owns the limit: the step's own, or an ancestor.
    pub budget: TaskId,
    pub waiting: WaitingStep,
}

/// An attempt that does not fit into a budget.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shortfall {
    /// The task that owns the limit.
    pub budget: TaskId,
    /// The task of the attempt: the same, or a descendant.
    pub task: TaskId,
    /// The step of the attempt.
    pub step: StepId,
    /// The limit and the amount needed.
    pub excess: Excess,
    /// Whether the attempt is running and asked for more.
    pub is_running: bool,
}

impl Shortfall {
    /// Describes the shortfall and the effect of `grant`.
    pub fn message(&self) -> String {
        let Self { budget, task, step, excess, is_running } = self;
        let child = if task == budget { String::new() } else { format!(" of child task {task}") };
        let verb = if *is_running { "cannot continue" } else { "cannot start" };
        excess.message(&format!("step `{step}`{child} {verb}"))
    }
}

impl LeaseState {
    /// Returns the amount that the task and its descendants have spent.
    pub fn total_spent(&self, meter: &str) -> u64 {
        self.spent.get(meter) + self.below.spent.get(meter)
    }

    /// Returns [`Self::total_spent`] for every meter.
    pub fn all_spent(&self) -> Amounts {
        let mut spent = self.spent.clone();
        spent.add(&self.below.spent);
        spent
    }

    /// Returns the amount that the task and its descendants have reserved.
    pub fn total_reserved(&self, meter: &str) -> u64 {
        self.reserved.get(meter) + self.reserved_below.get(meter) + self.below.reserved.get(meter)
    }

    /// Returns true if it limits something that descendants spend.
    pub fn has_budget(&self) -> bool {
        self.terms
            .limits
            .iter()
            .any(|(meter, it)| is_shared(meter.as_str()) && it.bound().is_some())
    }
}

impl Lease {
    /// Restricts a child task's lease to that of an ancestor. With a fixed `share`, the child gets
    /// limits and an expiry of its own; without one, the ancestor's apply directly.
    #[must_use]
    pub fn within(mut self, above: &Self, share: Option<&Amounts>) -> Self {
        for (meter, limit) in &above.limits {
            let most = match is_shared(meter.as_str()) {
                true => limit.bound().and(share).map(|share| share.get(meter.as_str())),
                false => Some(limit.limit.unwrap_or(u64::MAX)),
            };
            // An entry without a bound makes the child count the meter and report it when it ends.
            let unbounded = Limit { then: limit.then, ..Limit::default() };
            let own = self.limits.entry(meter.clone()).or_insert(unbounded);
            if let Some(most) = most {
                let limit = own.limit.map_or(most, |limit| limit.min(most));
                *own = Limit { limit: Some(limit), grants: limit, ..*own };
            }
        }
        self.tools = match (self.tools, &above.tools) {
            (Some(own), Some(above)) => Some(own.within(above)),
            (own, above) => own.or_else(|| above.clone()),
        };
        self.effects = match (self.effects, &above.effects) {
            (Some(own), Some(above)) => Some(own.intersection(above).copied().collect()),
            (own, above) => own.or_else(|| above.clone()),
        };
        self.data = match (self.data, &above.data) {
            (Some(own), Some(above)) => Some(own.within(above)),
            (own, above) => own.or_else(|| above.clone()),
        };
        self.standing = match (self.standing, &above.standing) {
            (Some(own), Some(above)) => Some(own.within(above)),
            (_, above) => above.clone(),
        };
        self.ends_at = self.ends_at.into_iter().chain(share.and(above.ends_at)).min();
        self
    }
}

/// Explains how to let steps run in parallel under a limit.
pub fn estimate_advice(meter: &Meter) -> String {
    format!(
        "a step without an estimate reserves all that is left of the `{meter}` limit; to run steps \
         in parallel, give each `cost: {{estimate: {{{meter}: AMOUNT}}}}` (0 if it is free)"
    )
}

//! A task's lease: its expiry, allowed tools and effects, limits, and spending.
//!
//! An attempt reserves its maximum cost before it starts and settles it once when it ends, so
//! concurrent attempts stay within the limits.
//!
//! ```text
//!   limit ────────────────────────────────────────┐
//!   │ spent ███████████ │ reserved ░░░░░░ │ free  │
//!                          ▲ claim          │
//!                          └── end: what was spent moves left, the rest is free again
//! ```

mod patterns;
mod shared;
mod tools;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::amounts::{
    ATTEMPTS, Amounts, FAILURES, IDLE_STEPS, ONE, REPEATS, SECONDS, is_counted, show_amount,
};
use crate::canonical::digest_hex;
use crate::effect_class::EffectClass;
use crate::ids::{Meter, Queue, StepId, TaskId};
use crate::time::{Span, Time};

pub use patterns::Patterns;
pub use shared::{DeferredStart, DescendantUsage, Shortfall, estimate_advice, is_shared};
pub use tools::{ToolPattern, ToolSet};

/// Identifies a call by its handler and the digest of its input.
pub fn call_digest(handler: &str, input_sha256: &str) -> String {
    const CHARS: usize = 16;
    digest_hex(&json!([handler, input_sha256]))[..CHARS].to_owned()
}

/// The maximum number of distinct calls tracked for the `repeats` limit. A loop cycles through few.
pub const CALLS_MAX: usize = 100;
/// The maximum length of the waiting list.
pub const WAITING_MAX: usize = 100;
/// Steps of descendants that are woken when nothing is running. One may belong to a task that was
/// paused or stopped in the meantime, and would not wake the next.
const DESCENDANTS_WOKEN: usize = 2;

/// What a task may do. Anything that it omits is unrestricted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    /// Its duration (`for`), counted from submission or renewal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub span: Option<Span>,
    /// When it expires; not set in a plan. A child task's lease expires no later than its parent's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ends_at: Option<Time>,
    /// Handlers that its steps may run, and queues (`queue:NAME`) that they may use.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tools: Option<ToolSet>,
    /// Classes of effects that its steps may have; `none` is always allowed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub effects: Option<BTreeSet<EffectClass>>,
    /// Spending limits, by meter.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub limits: BTreeMap<Meter, Limit>,
    /// The data sources that its steps may declare.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data: Option<Patterns>,
    /// The handlers that may get a standing approval. Unlike other terms, absent means none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub standing: Option<Patterns>,
}

/// A task's limit on one meter. Amounts are in millionths.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limit {
    /// The threshold above which an operator must confirm further spending.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ask: Option<u64>,
    /// The hard limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<u64>,
    /// What happens at the hard limit. By default the task pauses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub then: Option<LimitAction>,
    /// The amount that a `grant` adds, which is the original limit.
    #[serde(default)]
    pub grants: u64,
}

/// What happens when a limit is exhausted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LimitAction {
    /// Nothing new starts until an operator answers the hold.
    #[default]
    Pause,
    /// The task fails.
    Fail,
    /// The task is stopped (`halt`).
    Stop,
}

impl Limit {
    /// Creates a limit that pauses the task.
    pub fn of(limit: u64) -> Self {
        Self { ask: None, limit: Some(limit), then: None, grants: limit }
    }

    /// Returns the effective bound, and whether it is the `ask` threshold instead of the hard
    /// limit.
    pub(crate) fn bound(&self) -> Option<(u64, bool)> {
        match (self.ask, self.limit) {
            (Some(ask), Some(limit)) if ask >= limit => Some((limit, false)),
            (Some(ask), _) => Some((ask, true)),
            (None, Some(limit)) => Some((limit, false)),
            (None, None) => None,
        }
    }

    /// Returns this limit, overridden by the fields that `new` sets.
    pub fn changed_by(self, new: Self) -> Self {
        let grants = if new.limit.is_some() { new.grants } else { self.grants };
        let limit = new.limit.or(self.limit);
        Self { ask: new.ask.or(self.ask), limit, then: new.then.or(self.then), grants }
    }

    /// Returns the limit after a `grant`.
    pub fn granted(self, needed: u64) -> Self {
        match self.bound() {
            Some((_, true)) => Self { ask: None, ..self },
            _ => {
                let grants = if self.grants == 0 { ONE } else { self.grants };
                let more = self.limit.map(|limit| limit.saturating_add(grants));
                Self { limit: more.map(|limit| limit.max(needed)), ..self }
            }
        }
    }
}

/// The expected usage of an attempt, as far as it is known before it starts.
#[derive(Clone, Debug, Default)]
pub struct Need {
    /// The maximum cost that its plan declares. Zero means free, not unknown.
    pub estimate: BTreeMap<Meter, u64>,
    /// True if its handler may spend on meters that have no estimate.
    pub is_open: bool,
    /// Its maximum duration.
    pub span: Span,
}

/// A limit that an attempt would exceed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Excess {
    pub meter: Meter,
    pub limit: Limit,
    /// True if the bound is the `ask` threshold instead of the hard limit.
    pub asks: bool,
    /// Spent so far.
    pub spent: u64,
    /// The total limit required for the attempt to start.
    pub needed: u64,
}

/// Whether an attempt may start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Allowance {
    /// It may, and reserves this.
    Granted(Amounts),
    /// Not yet: running attempts have reserved the rest, and may not use all of it.
    Wait(Meter),
    /// It would exceed a limit.
    Exceeded(Box<Excess>),
}

/// A step that waits for budget that running attempts have reserved.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitingStep {
    /// The descendant that it belongs to; `None` for the task itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<TaskId>,
    pub step: StepId,
    pub queue: Queue,
    /// The attempt that may start.
    pub attempt: u32,
}

/// The current terms of a task's lease, and its usage.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseState {
    /// The current terms.
    #[serde(flatten)]
    pub terms: Lease,
    /// True once the lease has expired, or its expiry no longer matters.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_over: bool,
    #[serde(default, skip_serializing_if = "Amounts::is_empty")]
    pub spent: Amounts,
    /// Reserved by running attempts. Claims are not logged, so neither this nor `waiting` can be
    /// rebuilt from the log.
    #[serde(default, skip_serializing_if = "Amounts::is_empty")]
    pub reserved: Amounts,
    /// Steps that could not start because attempts had reserved the rest, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waiting: Vec<WaitingStep>,
    /// The queues of waiting steps that did not fit into `waiting`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub overflow: BTreeSet<Queue>,
    /// Usage by descendants that share the budget.
    #[serde(default, skip_serializing_if = "DescendantUsage::is_empty")]
    pub below: DescendantUsage,
    /// The fixed shares of child tasks that may outlive the task.
    #[serde(default, skip_serializing_if = "Amounts::is_empty")]
    pub reserved_below: Amounts,
    /// The number of times that each call was made, by its digest.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub calls: BTreeMap<String, u32>,
}

impl Lease {
    /// True if it restricts nothing.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Describes the violation if the lease does not allow effects of this class.
    pub fn effect_violation(&self, class: EffectClass) -> Option<String> {
        let allowed = self.effects.as_ref()?;
        (class != EffectClass::None && !allowed.contains(&class))
            .then(|| format!("an effect that is {class}, which its lease does not allow"))
    }

    /// Returns the name of the first term that is wider than in `other`, if any.
    pub fn beyond(&self, other: &Self) -> Option<String> {
        let later = match (self.ends_at, other.ends_at) {
            (_, None) => false,
            (None, Some(_)) => true,
            (Some(own), Some(most)) => own > most,
        };
        if later {
            return Some("for".to_owned());
        }
        if let Some(most) = &other.tools
            && self.tools.as_ref().is_none_or(|own| own.is_wider_than(most))
        {
            return Some("tools".to_owned());
        }
        if let Some(most) = &other.effects
            && self.effects.as_ref().is_none_or(|own| !own.is_subset(most))
        {
            return Some("effects".to_owned());
        }
        if let Some(most) = &other.data
            && self.data.as_ref().is_none_or(|own| own.is_wider_than(most))
        {
            return Some("data".to_owned());
        }
        let most = other.standing.clone().unwrap_or_default();
        if self.standing.as_ref().is_some_and(|own| own.is_wider_than(&most)) {
            return Some("standing".to_owned());
        }
        let looser = |(meter, most): (&Meter, &Limit)| {
            let own = self.limits.get(meter).copied().unwrap_or_default();
            let beyond = |own: Option<u64>, most: Option<u64>| {
                most.is_some_and(|most| own.is_none_or(|own| own > most))
            };
            let asks_later = beyond(own.ask.or(own.limit), most.ask);
            (asks_later || beyond(own.limit, most.limit)).then(|| format!("limits/{meter}"))
        };
        other.limits.iter().find_map(looser)
    }
}

impl LeaseState {
    /// Creates the state of a lease that starts at `now`.
    pub fn new(planned: &Lease, now: Time) -> Self {
        let span_end = planned.span.map(|span| now.after(span));
        let ends_at = span_end.into_iter().chain(planned.ends_at).min();
        let terms = Lease { ends_at, ..planned.clone() };
        Self { terms, ..Self::default() }
    }

    /// Returns when the expiry timer fires, unless the lease has already ended.
    pub fn strikes_at(&self) -> Option<Time> {
        self.terms.ends_at.filter(|_| !self.is_over)
    }

    /// Checks whether an attempt may start now.
    pub fn allowance(&self, need: &Need) -> Allowance {
        self.allowance_of(need, |_| true)
    }

    /// Like [`Self::allowance`], considering only some meters.
    pub fn allowance_of(&self, need: &Need, applies: impl Fn(&str) -> bool) -> Allowance {
        let mut reserved = Amounts::default();
        for (meter, limit) in self.terms.limits.iter().filter(|it| applies(it.0.as_str())) {
            let Some((bound, asks)) = limit.bound() else { continue };
            let name = meter.as_str();
            let spent = self.total_spent(name);
            let taken = spent + self.total_reserved(name);
            let exceeded = |needed| {
                let (meter, limit) = (meter.clone(), *limit);
                Allowance::Exceeded(Box::new(Excess { meter, limit, asks, spent, needed }))
            };
            let estimate = match name {
                ATTEMPTS => Some(ONE),
                FAILURES | IDLE_STEPS if spent >= bound => return exceeded(spent + ONE),
                FAILURES | IDLE_STEPS | REPEATS => continue,
                SECONDS => None,
                _ => match need.estimate.get(meter) {
                    Some(0) => continue,
                    Some(estimate) => Some(*estimate),
                    None if need.is_open => None,
                    None => continue,
                },
            };
            match estimate {
                Some(estimate) if spent + estimate > bound => return exceeded(taken + estimate),
                Some(estimate) if taken + estimate > bound => {
                    return Allowance::Wait(meter.clone());
                }
                Some(estimate) => reserved.set(name, estimate),
                // A grant covers what is needed, so a guess must not exceed a small limit.
                None if spent >= bound => return exceeded(taken + bound.clamp(1, ONE)),
                None if taken >= bound => return Allowance::Wait(meter.clone()),
                None => {
                    let most = if name == SECONDS { need.span.0 * 1_000 } else { u64::MAX };
                    reserved.set(name, most.min(bound - taken));
                }
            }
        }
        Allowance::Granted(reserved)
    }

    /// Returns the remaining amount of a limit, and the `Excess` to report if that is not enough.
    pub fn left(&self, meter: &Meter, limit: &Limit) -> Option<(u64, Excess)> {
        let (bound, asks) = limit.bound()?;
        let name = meter.as_str();
        let spent = self.total_spent(name);
        let taken = spent + self.total_reserved(name);
        let (meter, limit, needed) = (meter.clone(), *limit, taken);
        Some((bound.saturating_sub(taken), Excess { meter, limit, asks, spent, needed }))
    }

    /// Returns the part of an attempt's cost that exceeds its reservation, on limited meters.
    pub fn not_reserved(&self, reserved: &Amounts, cost: &Amounts) -> Amounts {
        let limited = self.terms.limits.keys().filter(|meter| !is_counted(meter.as_str()));
        let more =
            |meter: &Meter| cost.get(meter.as_str()).saturating_sub(reserved.get(meter.as_str()));
        limited.map(|meter| (meter.clone(), more(meter))).collect()
    }

    /// Returns the excess if spending `more` would exceed the meter's limit.
    pub fn excess(&self, meter: &str, more: u64) -> Option<Excess> {
        let (meter, limit) = self.terms.limits.iter().find(|(name, _)| name.as_str() == meter)?;
        let (left, excess) = self.left(meter, limit)?;
        (more > left).then(|| Excess { needed: excess.needed + more, ..excess })
    }

    /// Returns the excess if making this call once more would exceed the `repeats` limit.
    pub fn repeats_exceeded(&self, call: &str) -> Option<Excess> {
        let (meter, limit) =
            self.terms.limits.iter().find(|(meter, _)| meter.as_str() == REPEATS)?;
        let (bound, asks) = limit.bound()?;
        let spent = u64::from(self.calls.get(call).copied().unwrap_or(0)) * ONE;
        let (meter, limit, needed) = (meter.clone(), *limit, spent + ONE);
        (needed > bound).then_some(Excess { meter, limit, asks, spent, needed })
    }

    /// Counts a call, if the lease limits `repeats`. Above [`CALLS_MAX`] distinct calls, the least
    /// frequent one is evicted.
    pub fn count_call(&mut self, call: &str) {
        if !self.terms.limits.keys().any(|meter| meter.as_str() == REPEATS) {
            return;
        }
        *self.calls.entry(call.to_owned()).or_default() += 1;
        if self.calls.len() > CALLS_MAX {
            let others = self.calls.iter().filter(|(other, _)| *other != call);
            let rarest = others.min_by_key(|(_, count)| **count).map(|(other, _)| other.clone());
            rarest.map(|call| self.calls.remove(&call));
        }
    }

    /// Adds a step to the waiting list, or remembers its queue if the list is full.
    pub fn wait(&mut self, waiting: WaitingStep) {
        if self.waiting.contains(&waiting) {
            return;
        }
        self.stop_waiting(waiting.task.as_ref(), &waiting.step);
        if self.waiting.len() < WAITING_MAX {
            self.waiting.push(waiting);
        } else if self.overflow.len() < WAITING_MAX {
            self.overflow.insert(waiting.queue);
        }
    }

    /// Removes a step from the waiting list.
    pub fn stop_waiting(&mut self, task: Option<&TaskId>, step: &StepId) {
        self.waiting.retain(|other| (other.task.as_ref(), &other.step) != (task, step));
    }

    /// Wakes the next waiting step. Each step that starts wakes another. Clearing `overflow` makes
    /// the engine wake the ready steps of those queues.
    pub fn wake_next(&mut self) {
        let limits = self.terms.limits.iter();
        let reserved = limits.filter(|(meter, _)| self.total_reserved(meter.as_str()) > 0);
        let most = match reserved.filter_map(|(meter, it)| Some(self.left(meter, it)?.0)).min() {
            Some(0) => return, // the attempt that frees some of it wakes the next
            Some(_) => 1,
            None => DESCENDANTS_WOKEN,
        };
        let below = self.waiting.iter().take(most).filter(|it| it.task.is_some());
        let count = below.count().max(1).min(self.waiting.len());
        self.waiting.drain(..count);
        if self.waiting.is_empty() {
            self.overflow.clear();
        }
    }

    /// Releases an attempt's reservation and records its actual cost.
    pub fn settle(&mut self, reserved: &Amounts, spent: &Amounts) {
        self.reserved.subtract(reserved);
        self.spent.add(spent);
    }
}

impl Excess {
    /// True if `amount` would fit without the reservations of other attempts.
    pub fn would_fit(&self, amount: u64) -> bool {
        self.limit.bound().is_some_and(|(bound, _)| self.spent + amount <= bound)
    }

    fn shown_bound(&self) -> String {
        show_amount(self.limit.bound().map_or(0, |(bound, _)| bound))
    }

    fn effect_of_grant(&self) -> String {
        match (self.asks, self.limit.granted(self.needed).limit) {
            (true, Some(most)) => format!("`grant` allows up to {}", show_amount(most)),
            (true, None) => "`grant` removes the limit".to_owned(),
            (false, most) => {
                format!("`grant` raises the limit to {}", show_amount(most.unwrap_or(0)))
            }
        }
    }

    /// Like [`Self::message`], for the budget of a conversation.
    pub fn conversation_message(&self, step: &StepId) -> String {
        let (spent, meter) = (show_amount(self.spent), &self.meter);
        format!(
            "step `{step}` does not fit into the budget of its conversation, which has spent \
             {spent} of {} {meter}; {}",
            self.shown_bound(),
            self.effect_of_grant()
        )
    }

    /// Describes the usage and the effect of `grant`.
    pub fn message(&self, what: &str) -> String {
        let Self { meter, asks, spent, needed, .. } = self;
        let (spent, needed) = (show_amount(*spent), show_amount(*needed));
        let (bound, next) = (self.shown_bound(), self.effect_of_grant());
        let ends = if *asks { "its lease requires confirmation above" } else { "its lease allows" };
        match is_counted(meter.as_str()) {
            true => format!("{what}: {spent} {meter}, and {ends} {bound}; {next}"),
            false => format!(
                "{what}: it has spent {spent} {meter} and may need {needed} in total, but {ends} \
                 {bound}; {next}"
            ),
        }
    }
}

#[cfg(test)]
mod tests;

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

/// Names a call by what is called, and the digest of its input.
pub fn call_digest(handler: &str, input_sha256: &str) -> String {
    const CHARS: usize = 16;
    digest_hex(&json!([handler, input_sha256]))[..CHARS].to_owned()
}

/// Different calls whose repeats are counted at a time: a loop goes through few.
pub const CALLS_MAX: usize = 100;
/// Waiting steps that are noted.
pub const WAITING_MAX: usize = 100;
/// Steps of descendants that are woken when nothing is running. One may belong to a task that was
/// paused or stopped in the meantime, and would not wake the next.
const DESCENDANTS_WOKEN: usize = 2;

/// What a task may do. What it does not speak of, it leaves open.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    /// How long it holds (`for`), counted from the submission, or from when it was renewed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub span: Option<Span>,
    /// When it ends. A plan has none; of a task that another one runs, it is the other's at most.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ends_at: Option<Time>,
    /// Handlers that its steps may run, and `queue:NAME` for where they may wait.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tools: Option<ToolSet>,
    /// Classes of effects that its steps may have; `none` is always allowed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub effects: Option<BTreeSet<EffectClass>>,
    /// How much of what it may spend.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub limits: BTreeMap<Meter, Limit>,
    /// The data sources that its steps may declare.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data: Option<Patterns>,
    /// The handlers that may get a standing approval. Unlike other terms, absent means none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub standing: Option<Patterns>,
}

/// How much a task may spend of one thing, in millionths.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limit {
    /// Beyond this much, a person is asked first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ask: Option<u64>,
    /// So much, and no more.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<u64>,
    /// What happens then; if it is not said, the task pauses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub then: Option<LimitAction>,
    /// What a person's `grant` adds: as much as was given at first.
    #[serde(default)]
    pub grants: u64,
}

/// What a spent limit does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LimitAction {
    /// Nothing new starts until a person answers.
    #[default]
    Pause,
    /// The task fails.
    Fail,
    /// The task is stopped (`halt`).
    Stop,
}

impl Limit {
    /// Makes a limit that pauses the task.
    pub fn of(limit: u64) -> Self {
        Self { ask: None, limit: Some(limit), then: None, grants: limit }
    }

    /// Gives how much may be spent before something must happen, and whether that is a question.
    fn bound(&self) -> Option<(u64, bool)> {
        match (self.ask, self.limit) {
            (Some(ask), Some(limit)) if ask >= limit => Some((limit, false)),
            (Some(ask), _) => Some((ask, true)),
            (None, Some(limit)) => Some((limit, false)),
            (None, None) => None,
        }
    }

    /// Gives this limit with what another one says otherwise.
    pub fn changed_by(self, new: Self) -> Self {
        let grants = if new.limit.is_some() { new.grants } else { self.grants };
        let limit = new.limit.or(self.limit);
        Self { ask: new.ask.or(self.ask), limit, then: new.then.or(self.then), grants }
    }

    /// Gives the limit that a person's `grant` makes of this one.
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

/// What an attempt may spend, as far as that is known before it starts.
#[derive(Clone, Debug, Default)]
pub struct Need {
    /// What its plan says that it costs at most; zero is zero.
    pub estimate: BTreeMap<Meter, u64>,
    /// True if its handler may spend what nobody has estimated.
    pub is_open: bool,
    /// The longest time that it may take.
    pub span: Span,
}

/// A limit that an attempt would go beyond.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Excess {
    /// Of what.
    pub meter: Meter,
    /// The limit as it is.
    pub limit: Limit,
    /// True if a person is only to be asked.
    pub asks: bool,
    /// Spent so far.
    pub spent: u64,
    /// What must be allowed in all for the attempt to start.
    pub needed: u64,
}

/// Whether an attempt may start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Allowance {
    /// It may, and reserves this.
    Granted(Amounts),
    /// Not yet: attempts that run have reserved the rest, and may leave some of it.
    Wait(Meter),
    /// It may not.
    Exceeded(Box<Excess>),
}

/// A step that waits for what attempts have reserved.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitingStep {
    /// The descendant that it belongs to; `None` for the task itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<TaskId>,
    /// The step.
    pub step: StepId,
    /// Its queue.
    pub queue: Queue,
    /// The attempt that may start.
    pub attempt: u32,
}

/// A task's lease as it stands, and what was spent of it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseState {
    /// What the task may do now.
    #[serde(flatten)]
    pub terms: Lease,
    /// True once its end has struck, or does not matter any more.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_over: bool,
    /// What was spent.
    #[serde(default, skip_serializing_if = "Amounts::is_empty")]
    pub spent: Amounts,
    /// What attempts that run have reserved. The log does not give it, nor what waits: claims do
    /// not stand there.
    #[serde(default, skip_serializing_if = "Amounts::is_empty")]
    pub reserved: Amounts,
    /// Steps that could not start since attempts had reserved the rest, the first first.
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
    /// How often steps have made the same call, by its digest.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub calls: BTreeMap<String, u32>,
}

impl Lease {
    /// True if it leaves everything open.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Says whether effects of a class are not allowed.
    pub fn effect_violation(&self, class: EffectClass) -> Option<String> {
        let allowed = self.effects.as_ref()?;
        (class != EffectClass::None && !allowed.contains(&class))
            .then(|| format!("an effect that is {class}, which its lease does not allow"))
    }

    /// Says by name what of this goes beyond another lease, if anything.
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
    /// Makes the state of a lease that begins now.
    pub fn new(planned: &Lease, now: Time) -> Self {
        let span_end = planned.span.map(|span| now.after(span));
        let ends_at = span_end.into_iter().chain(planned.ends_at).min();
        let terms = Lease { ends_at, ..planned.clone() };
        Self { terms, ..Self::default() }
    }

    /// Gives when its end is to strike.
    pub fn strikes_at(&self) -> Option<Time> {
        self.terms.ends_at.filter(|_| !self.is_over)
    }

    /// Says whether an attempt may start now.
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
                None if spent >= bound => return exceeded(taken + ONE),
                None if taken >= bound => return Allowance::Wait(meter.clone()),
                None => {
                    let most = if name == SECONDS { need.span.0 * 1_000 } else { u64::MAX };
                    reserved.set(name, most.min(bound - taken));
                }
            }
        }
        Allowance::Granted(reserved)
    }

    /// Gives what is left of a limit, and what to say once that is too little.
    pub fn left(&self, meter: &Meter, limit: &Limit) -> Option<(u64, Excess)> {
        let (bound, asks) = limit.bound()?;
        let name = meter.as_str();
        let spent = self.total_spent(name);
        let taken = spent + self.total_reserved(name);
        let (meter, limit, needed) = (meter.clone(), *limit, taken);
        Some((bound.saturating_sub(taken), Excess { meter, limit, asks, spent, needed }))
    }

    /// Gives what of an attempt's cost is limited and goes beyond what it has reserved.
    pub fn not_reserved(&self, reserved: &Amounts, cost: &Amounts) -> Amounts {
        let limited = self.terms.limits.keys().filter(|meter| !is_counted(meter.as_str()));
        let more =
            |meter: &Meter| cost.get(meter.as_str()).saturating_sub(reserved.get(meter.as_str()));
        limited.map(|meter| (meter.clone(), more(meter))).collect()
    }

    /// Says whether more of something would go beyond its limit.
    pub fn excess(&self, meter: &str, more: u64) -> Option<Excess> {
        let (meter, limit) = self.terms.limits.iter().find(|(name, _)| name.as_str() == meter)?;
        let (left, excess) = self.left(meter, limit)?;
        (more > left).then(|| Excess { needed: excess.needed + more, ..excess })
    }

    /// Says whether a call was made too often, with this one.
    pub fn repeats_exceeded(&self, call: &str) -> Option<Excess> {
        let (meter, limit) =
            self.terms.limits.iter().find(|(meter, _)| meter.as_str() == REPEATS)?;
        let (bound, asks) = limit.bound()?;
        let spent = u64::from(self.calls.get(call).copied().unwrap_or(0)) * ONE;
        let (meter, limit, needed) = (meter.clone(), *limit, spent + ONE);
        (needed > bound).then_some(Excess { meter, limit, asks, spent, needed })
    }

    /// Counts a call, if somebody wants to know how often it is made. Of many different ones the
    /// rarest is forgotten.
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

    /// Lets the next step that waits try again. Each that starts lets another one try. Clearing
    /// `overflow` makes the engine wake the ready steps of those queues.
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

    /// Settles an attempt: what it has reserved is free again, and what it has spent counts.
    pub fn settle(&mut self, reserved: &Amounts, spent: &Amounts) {
        self.reserved.subtract(reserved);
        self.spent.add(spent);
    }
}

impl Excess {
    /// True if so much would fit if no attempt had reserved anything.
    pub fn would_fit(&self, amount: u64) -> bool {
        self.limit.bound().is_some_and(|(bound, _)| self.spent + amount <= bound)
    }

    /// Says in words what is spent, and what a person may do about it.
    pub fn message(&self, what: &str) -> String {
        let Self { meter, limit, asks, spent, needed } = self;
        let (spent, needed) = (show_amount(*spent), show_amount(*needed));
        let bound = show_amount(limit.bound().map_or(0, |(bound, _)| bound));
        let granted = limit.granted(self.needed);
        let next = match (asks, granted.limit) {
            (true, Some(most)) => format!("`grant` allows up to {}", show_amount(most)),
            (true, None) => "`grant` removes the limit".to_owned(),
            (false, most) => {
                format!("`grant` raises the limit to {}", show_amount(most.unwrap_or(0)))
            }
        };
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

//! The state of one concurrency or rate limit.
//!
//! ```text
//!  acquire ──▶ holder ──▶ claim ──▶ attempt or task ends ──▶ release
//!     │ ▲
//!     ▼ └──── woken: has precedence over new arrivals, but holds nothing
//!   waiter ─────▲
//! ```
//!
//! Waiters are index entries, so their number does not affect the size of the record. They are
//! ordered by weighted fair queueing: each group advances its own virtual time, and a higher
//! priority advances it more slowly.

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};

use super::rate::RateWindow;
use super::{LimitId, PRIORITY_MAX, Rank, Terms, Ticket, hash};
use crate::time::{Span, Time};

/// A waiter is woken this long before a rate allows its start, to hide the time of dispatch.
const WAKE_LEAD: Span = Span::from_millis(100);
/// The longest time for which a worker waits for a start that was granted.
const GRANT_DELAY_MAX: Span = Span::from_millis(200);
/// The shortest interval between two wake-ups of a rate limit's waiters.
const WAKE_INTERVAL_MIN: Span = Span::from_millis(20);
/// How often holders are compared with their claims, and how long a woken step has precedence.
const CHECK_INTERVAL: Span = Span::from_secs(5);
/// The longest interval between checks while nothing waits. A task may hold a slot for months.
const IDLE_CHECK_INTERVAL_MAX: Span = Span::from_secs(60 * 60);
/// A younger holder may still be about to store its claim.
const CLAIM_GRACE: Span = Span::from_secs(2);
/// The longest time for which a `Retry-After` delays other steps.
const BACKOFF_MAX: Span = Span::from_secs(60 * 60);
/// The most steps that are woken and have not arrived.
const WOKEN_MAX: usize = 200;
/// Groups whose virtual time is kept. Those with the shortest backlog are forgotten first.
const GROUPS_MAX: usize = 256;
/// The number of rate grants and new waiters to remember, so that workers racing for a step count
/// once.
const GRANTS_MAX: usize = 32;
/// Each priority gets this many times the turns of the one below.
const PRIORITY_FACTOR: u64 = 4;
/// The due time of a limit that has only an override. It never arrives, but keeps the limit in the
/// index.
const NEVER: Time = Time(999_999_999_999_999);

/// One limit of a step, with its templates evaluated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LimitRequest {
    pub id: LimitId,
    /// The terms that the step declares.
    pub terms: Terms,
    /// The step's share of a rate limit.
    pub weight: u32,
}

/// A step that wants to pass a limit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Waiter {
    /// Its virtual time, and a number that keeps steps of one time in order of arrival.
    pub position: (u64, u64),
    pub ticket: Ticket,
    /// The terms that it declares.
    pub terms: Terms,
    /// Its share of a rate limit.
    pub weight: u32,
}

impl Waiter {
    /// Returns its index entry. Entries sort by position.
    pub fn member(&self) -> String {
        let (time, number) = self.position;
        let json = serde_json::to_string(self).expect("plain data");
        format!("{time:016x}{number:016x}{json}")
    }

    /// Parses an index entry.
    pub fn parse(member: &str) -> Option<Self> {
        serde_json::from_str(member.get(32..)?).ok()
    }
}

/// A step that holds a concurrency slot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holder {
    pub ticket: Ticket,
    /// When it acquired the slot.
    pub since: Time,
}

/// The response to a step that wants to pass a limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Acquisition {
    /// It may start at this time, which is at most a moment away.
    Granted(Time),
    /// It must wait. The caller stores this entry with the limit.
    Queued(Waiter),
    /// It must wait, and another worker has just queued it.
    AlreadyQueued,
}

/// The steps that a periodic check must compare with their tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Upkeep {
    /// Holders that should have a claim, or an open task with their permit.
    pub holders: Vec<Ticket>,
    /// Woken steps that have not arrived in time.
    pub overdue: Vec<Ticket>,
}

/// The record of a limit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Limit {
    /// The terms that the last step declared.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub declared: Option<Terms>,
    /// An operator's terms, which replace those of all steps.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub overridden: Option<Terms>,
    /// The steps that hold a concurrency slot.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub holders: Vec<Holder>,
    /// The number of waiters in its index.
    pub waiting: u64,
    /// Nothing starts before this time, because a provider sent `Retry-After`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backoff_until: Option<Time>,
    /// When it must next be checked. `None`: it is unused, and its record is removed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub due: Option<Time>,
    /// Woken steps, and when they were woken.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    woken: Vec<(Waiter, Time)>,
    /// Additional waiters to wake. It grows while woken steps turn out to be cancelled or paused.
    surplus: usize,
    /// The virtual time of the last waiter that was woken.
    clock: u64,
    /// The number of steps that have had to wait.
    arrivals: u64,
    /// The virtual time of each group's last waiter.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    groups: BTreeMap<String, u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    window: Option<RateWindow>,
    /// The hashes and times of recent rate grants.
    #[serde(skip_serializing_if = "VecDeque::is_empty")]
    grants: VecDeque<(u64, Time)>,
    /// The hashes of the latest waiters that have not been woken.
    #[serde(skip_serializing_if = "VecDeque::is_empty")]
    latest: VecDeque<u64>,
}

impl Limit {
    /// Returns the terms that apply to the last step.
    pub fn terms(&self) -> Option<Terms> {
        self.overridden.or(self.declared)
    }

    /// Returns the number of running steps, or the weight that started in the current period.
    pub fn used(&self, now: Time) -> u64 {
        match (self.terms(), &self.window) {
            (Some(Terms::Rate(terms)), Some(window)) => window.used(now, &terms),
            _ => self.holders.len() as u64,
        }
    }

    /// If the rate has granted a start or backed off since `earlier`, returns a time that the
    /// writer's clock had certainly reached.
    pub fn rate_changed_since(&self, earlier: &Self) -> Option<Time> {
        let (_, start) = self.grants.back()?;
        (self.grants.back() != earlier.grants.back() || self.backoff_until > earlier.backoff_until)
            .then(|| Time(start.0.saturating_sub_unsigned(GRANT_DELAY_MAX.0)))
    }

    /// Lets a step pass, or queues it. `is_resumed` is true if this limit has woken the step.
    pub fn acquire(
        &mut self,
        ticket: &Ticket,
        rank: &Rank,
        is_resumed: bool,
        request: &LimitRequest,
        now: Time,
    ) -> Acquisition {
        if let Some(at) = self.earlier_grant(ticket, now) {
            return Acquisition::Granted(at);
        }
        if !self.latest.is_empty() && self.latest.contains(&grant_id(ticket)) {
            return Acquisition::AlreadyQueued;
        }
        self.declared = Some(request.terms);
        let has_arrived = |(woken, _): &(Waiter, Time)| {
            woken.ticket.is_same_step(ticket)
                && (woken.ticket.attempt, woken.ticket.turn) < (ticket.attempt, ticket.turn)
        };
        let woken = self.woken.extract_if(.., |it| has_arrived(it)).last().map(|it| it.0);
        let (terms, weight) = (request.terms, request.weight);
        let mut waiter = Waiter { position: (0, 0), ticket: ticket.clone(), terms, weight };
        self.surplus = 0;
        let may_pass = is_resumed || (self.waiting == 0 && self.forecast(now).fits(&waiter));
        if let Some(at) = may_pass.then(|| self.grant(&waiter, now)).flatten() {
            return Acquisition::Granted(at);
        }
        self.latest.push_back(grant_id(ticket));
        self.latest.drain(..self.latest.len().saturating_sub(GRANTS_MAX));
        self.arrivals += 1;
        self.waiting += 1;
        waiter.position = match (woken, is_resumed) {
            (Some(woken), true) => woken.position,
            (None, true) => (self.clock, self.arrivals),
            (_, false) => (self.next_turn(rank), self.arrivals),
        };
        Acquisition::Queued(waiter)
    }

    fn earlier_grant(&self, ticket: &Ticket, now: Time) -> Option<Time> {
        if self.holders.iter().any(|holder| holder.ticket == *ticket) {
            return Some(now);
        }
        let mut recent = self.grants.iter().filter(|(_, at)| at.after(GRANT_DELAY_MAX) >= now);
        let id = recent.clone().next().map(|_| grant_id(ticket))?;
        recent
            .find(|grant| grant.0 == id)
            .map(|(_, at)| now.max(*at).min(now.after(GRANT_DELAY_MAX)))
    }

    fn grant(&mut self, waiter: &Waiter, now: Time) -> Option<Time> {
        let ticket = &waiter.ticket;
        match self.overridden.unwrap_or(waiter.terms) {
            Terms::Max(max) => (self.holders.len() < max as usize).then(|| {
                self.holders.push(Holder { ticket: ticket.clone(), since: now });
                now
            }),
            Terms::Rate(terms) => {
                let from = self.opens_at(now);
                let window = self.window.get_or_insert_default();
                let at = window.earliest(from, &terms, waiter.weight);
                if at > now.after(GRANT_DELAY_MAX) {
                    return None;
                }
                window.record(at, &terms, waiter.weight);
                self.grants.push_back((grant_id(ticket), at));
                self.grants.drain(..self.grants.len().saturating_sub(GRANTS_MAX));
                Some(at)
            }
        }
    }

    fn opens_at(&self, now: Time) -> Time {
        self.backoff_until.map_or(now, |until| until.max(now))
    }

    /// Returns the virtual time of a new waiter.
    fn next_turn(&mut self, rank: &Rank) -> u64 {
        let (clock, group) = (self.clock, rank.group());
        let cost = PRIORITY_FACTOR.pow(PRIORITY_MAX.saturating_sub(rank.priority).into());
        self.groups.retain(|_, last| *last > clock);
        let turn = self.groups.get(&group).unwrap_or(&clock).saturating_add(cost);
        self.groups.insert(group, turn);
        if self.groups.len() > GROUPS_MAX {
            let shortest = self.groups.iter().min_by_key(|(_, last)| **last);
            let shortest = shortest.map(|(group, _)| group.clone());
            self.groups.retain(|group, _| Some(group) != shortest.as_ref());
        }
        turn
    }

    /// Frees the slots of an attempt that has ended, or of one ticket that can no longer be used.
    pub fn release(&mut self, ticket: &Ticket, has_ended: bool) {
        self.holders.retain(|Holder { ticket: held, .. }| match has_ended {
            true => !held.is_same_step(ticket) || held.attempt > ticket.attempt,
            false => held != ticket,
        });
    }

    /// Stops expecting a woken step. `is_gone` is true if it cannot start at all.
    pub fn forget(&mut self, ticket: &Ticket, is_gone: bool) {
        let before = self.woken.len();
        self.woken.retain(|(woken, _)| woken.ticket != *ticket);
        if is_gone && self.woken.len() < before {
            self.surplus = (self.surplus + 1).min(WOKEN_MAX);
        }
    }

    /// Delays all starts, as requested by a provider's `Retry-After`.
    pub fn back_off(&mut self, delay: Span, now: Time) {
        self.backoff_until = self.backoff_until.max(Some(now.after(delay.min(BACKOFF_MAX))));
    }

    /// Sets or removes an operator's terms. Either ends a backoff.
    pub fn set_override(&mut self, terms: Option<Terms>) {
        (self.overridden, self.backoff_until) = (terms, None);
        self.window.iter_mut().for_each(RateWindow::refill);
    }

    /// Returns the earliest time at which a rate could admit one of its waiting steps.
    pub fn next_admission(&self, now: Time) -> Option<Time> {
        let Some(Terms::Rate(terms)) = self.terms().filter(|_| self.waiting > 0) else {
            return None;
        };
        let opens = self.window.clone().unwrap_or_default().earliest(self.opens_at(now), &terms, 1);
        Some(opens).max(self.due)
    }

    /// Starts a periodic check, if one is due.
    pub fn upkeep(&mut self, now: Time) -> Upkeep {
        if self.due.is_some_and(|due| due > now) {
            return Upkeep::default();
        }
        self.due = None;
        let holders = self.holders.iter().filter(|it| it.since.after(CLAIM_GRACE) <= now);
        let overdue = self.woken.iter().filter(|(_, at)| at.after(CHECK_INTERVAL) <= now);
        Upkeep {
            holders: holders.map(|holder| holder.ticket.clone()).collect(),
            overdue: overdue.map(|(woken, _)| woken.ticket.clone()).collect(),
        }
    }

    /// Returns how many waiters from the head of the index to pass to [`Limit::wake`].
    pub fn wakeable(&self) -> usize {
        let remaining = match self.terms() {
            Some(Terms::Max(max)) => {
                let taken = self.holders.len() + self.woken.len();
                (max as usize + self.surplus + 1).saturating_sub(taken).max(1)
            }
            Some(Terms::Rate(_)) | None => WOKEN_MAX,
        };
        remaining.min(WOKEN_MAX).min(usize::try_from(self.waiting).unwrap_or(usize::MAX))
    }

    /// Wakes as many of the first waiters as can start, and returns that number. It also sets
    /// `due`, so it must end every change.
    pub fn wake(&mut self, first: &[Waiter], now: Time) -> usize {
        let mut count = 0;
        let mut next = None;
        if !first.is_empty() {
            let mut forecast = self.forecast(now);
            forecast.surplus = self.surplus;
            let remaining = WOKEN_MAX.saturating_sub(self.woken.len());
            count = first.iter().take(remaining).take_while(|waiter| forecast.fits(waiter)).count();
            next = forecast.next;
        }
        for waiter in &first[..count] {
            self.clock = self.clock.max(waiter.position.0);
            self.woken.push((waiter.clone(), now));
            let id = grant_id(&waiter.ticket);
            self.latest.retain(|other| *other != id);
        }
        self.waiting = self.waiting.saturating_sub(count as u64);
        if self.waiting == 0 {
            self.groups.clear();
            self.latest.clear();
        } else if count == first.len() {
            next = Some(now); // waiters beyond `first` may fit too
        }
        self.reschedule(next.map(|at| at.max(now.after(WAKE_INTERVAL_MIN))), now);
        count
    }

    /// Sets `due`. Only a check postpones it, so a busy limit rarely changes its index entry.
    fn reschedule(&mut self, wake_at: Option<Time>, now: Time) {
        self.backoff_until = self.backoff_until.filter(|until| *until > now);
        let is_wanted = !self.woken.is_empty() || self.waiting > 0;
        let youngest = self.holders.iter().map(|holder| now.since(holder.since)).min();
        let expires = self.window.as_ref().and_then(RateWindow::empty_at).max(self.backoff_until);
        let check = match youngest {
            _ if is_wanted => Some(now.after(CHECK_INTERVAL)),
            Some(age) => Some(now.after(age.clamp(CHECK_INTERVAL, IDLE_CHECK_INTERVAL_MAX))),
            None => expires.filter(|at| *at > now).or(self.overridden.map(|_| NEVER)),
        };
        let kept = self.due.filter(|due| *due != NEVER);
        self.due = [kept, check, wake_at].into_iter().flatten().min();
    }

    /// Returns the state after all woken steps have started.
    fn forecast(&self, now: Time) -> Forecast {
        let mut forecast = Forecast {
            overridden: self.overridden,
            running: self.holders.len(),
            window: self.window.clone().unwrap_or_default(),
            from: self.opens_at(now),
            until: now.after(WAKE_LEAD),
            surplus: 0,
            next: None,
        };
        self.woken.iter().for_each(|(woken, _)| forecast.add(woken));
        forecast
    }
}

fn grant_id(Ticket { task, step, attempt, turn, .. }: &Ticket) -> u64 {
    hash(&format!("{task}/{step}/{attempt}/{turn}")) >> 16
}

/// Predicts whether further steps can start.
struct Forecast {
    overridden: Option<Terms>,
    running: usize,
    window: RateWindow,
    from: Time,
    /// The latest start for which a step is woken now.
    until: Time,
    surplus: usize,
    /// When to wake the first step that did not fit, if time alone lets it start.
    next: Option<Time>,
}

impl Forecast {
    fn add(&mut self, waiter: &Waiter) {
        self.running += 1;
        if let Terms::Rate(terms) = self.overridden.unwrap_or(waiter.terms) {
            let at = self.window.earliest(self.from, &terms, waiter.weight);
            self.window.record(at, &terms, waiter.weight);
        }
    }

    /// Returns whether a step can start, and counts it if so.
    fn fits(&mut self, waiter: &Waiter) -> bool {
        let fits = match self.overridden.unwrap_or(waiter.terms) {
            Terms::Max(max) => self.running < max as usize + self.surplus,
            Terms::Rate(terms) => {
                let at = self.window.earliest(self.from, &terms, waiter.weight);
                self.next = Some(Time(at.0.saturating_sub_unsigned(WAKE_LEAD.0)));
                at <= self.until
            }
        };
        if fits {
            self.add(waiter);
        }
        fits
    }
}

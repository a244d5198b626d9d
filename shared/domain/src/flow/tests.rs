//! Drives limits and singleton keys with a virtual clock.

use std::collections::{BTreeSet, VecDeque};

use super::*;
use crate::time::{Span, Time};

const START: Time = Time(1_800_000_000_000);

fn task(number: u32) -> TaskId {
    TaskId::random(u128::from(number).to_be_bytes())
}

fn ticket(number: u32) -> Ticket {
    let step = StepId::new("call").unwrap();
    Ticket { task: task(number), step, attempt: 1, turn: 0, chain: None }
}

/// A limit with its index of waiters.
struct Gate {
    limit: Limit,
    terms: Terms,
    index: BTreeSet<String>,
    woken: VecDeque<Waiter>,
    /// The steps that passed, with their start times and weights.
    started: Vec<(Ticket, Time, u32)>,
    now: Time,
}

impl Gate {
    fn new(terms: Terms) -> Self {
        let (index, woken, started) = Default::default();
        Self { limit: Limit::default(), terms, index, woken, started, now: START }
    }

    fn acquire(&mut self, ticket: Ticket, rank: &Rank, weight: u32, is_resumed: bool) {
        let id = LimitId { kind: self.terms.kind(), key: "provider".to_owned() };
        let request = LimitRequest { id, terms: self.terms, weight };
        match self.limit.acquire(&ticket, rank, is_resumed, &request, self.now) {
            Acquisition::Granted(at) => self.started.push((ticket, at, weight)),
            Acquisition::Queued(waiter) => assert!(self.index.insert(waiter.member())),
            Acquisition::AlreadyQueued => {}
        }
        self.wake();
    }

    fn arrive(&mut self, number: u32, rank: &Rank) {
        self.acquire(ticket(number), rank, 1, false);
    }

    fn wake(&mut self) {
        let members = self.index.iter().take(self.limit.wakeable());
        let first: Vec<Waiter> = members.map(|member| Waiter::parse(member).unwrap()).collect();
        for waiter in &first[..self.limit.wake(&first, self.now)] {
            self.index.remove(&waiter.member());
            self.woken.push_back(waiter.clone());
        }
    }

    /// Lets the woken steps try again, as workers do.
    fn resume(&mut self) {
        while let Some(Waiter { ticket, weight, .. }) = self.woken.pop_front() {
            let next = Ticket { turn: ticket.turn + 1, ..ticket };
            self.acquire(next, &Rank::default(), weight, true);
        }
    }

    /// Advances to each time at which the limit is due, until nothing waits.
    fn drain(&mut self) {
        while self.limit.waiting > 0 {
            self.now = self.now.max(self.limit.due.expect("a limit with waiters is due"));
            self.limit.upkeep(self.now);
            self.wake();
            self.resume();
        }
    }

    /// Ends the oldest running step, and lets the next one start.
    fn finish_one(&mut self) {
        let ticket = self.limit.holders[0].ticket.clone();
        self.limit.release(&ticket, true);
        self.wake();
        self.resume();
    }

    fn position(&self, number: u32) -> Option<usize> {
        self.started.iter().position(|(ticket, ..)| ticket.task == task(number))
    }

    /// Returns the greatest weight that started within any period of this length.
    fn peak(&self, period: Span) -> u32 {
        let within = |from: Time| {
            let starts = self.started.iter().filter(|it| from <= it.1 && it.1 < from.after(period));
            starts.map(|it| it.2).sum()
        };
        self.started.iter().map(|it| within(it.1)).max().unwrap_or(0)
    }
}

fn rate(limit: u32, per: Span, burst: u32) -> Terms {
    Terms::Rate(RateTerms { limit, per, burst })
}

fn rank(priority: u8, fairness: Option<&str>) -> Rank {
    Rank { priority, fairness: fairness.map(str::to_owned) }
}

#[test]
fn a_concurrency_limit_starts_waiters_in_order_and_then_removes_its_record() {
    let mut gate = Gate::new(Terms::Max(3));
    (0..50).for_each(|number| gate.arrive(number, &Rank::default()));
    while !gate.limit.holders.is_empty() {
        assert!(gate.limit.holders.len() <= 3);
        gate.finish_one();
    }
    assert!((0..50).all(|number| gate.position(number) == Some(number as usize)));
    gate.now = gate.limit.due.unwrap();
    gate.limit.upkeep(gate.now);
    gate.wake();
    assert_eq!(gate.limit.due, None);
}

#[test]
fn acquire_is_idempotent() {
    for terms in [Terms::Max(1), rate(1, Span::from_secs(60), 1)] {
        let mut gate = Gate::new(terms);
        [1, 1, 2, 2, 1, 2].into_iter().for_each(|number| gate.arrive(number, &Rank::default()));
        assert_eq!((gate.limit.used(START), gate.limit.waiting), (1, 1), "{terms}");
    }
}

#[test]
fn a_grant_from_a_clock_that_is_ahead_does_not_stall_a_worker() {
    let mut gate = Gate::new(rate(1, Span::from_secs(1), 1));
    for now in [START.after(Span::from_secs(60)), START] {
        gate.now = now;
        gate.arrive(1, &Rank::default());
    }
    assert!(gate.started[1].1.since(START) < Span::from_secs(1));
}

#[test]
fn a_late_release_does_not_free_the_slot_of_the_next_attempt() {
    let mut gate = Gate::new(Terms::Max(1));
    gate.acquire(Ticket { attempt: 2, ..ticket(1) }, &Rank::default(), 1, false);
    gate.limit.release(&ticket(1), true);
    assert_eq!(gate.limit.holders.len(), 1);
}

#[test]
fn a_new_step_does_not_overtake_a_woken_one() {
    let mut gate = Gate::new(Terms::Max(1));
    (0..2).for_each(|number| gate.arrive(number, &Rank::default()));
    gate.limit.release(&ticket(0), true);
    gate.wake();
    gate.arrive(2, &Rank::default());
    gate.resume();
    assert_eq!((gate.position(1), gate.position(2)), (Some(1), None));
}

#[test]
fn a_rate_is_never_exceeded_and_reaches_95_percent() {
    let cases = [(100, 1, 100, 1), (10, 1, 1, 1), (5, 60, 5, 1), (30_000, 60, 30_000, 900)];
    for (limit, seconds, burst, weight_max) in cases {
        let per = Span::from_secs(seconds);
        let mut gate = Gate::new(rate(limit, per, burst));
        for number in 0..500 {
            let weight = 1 + number * 7_919 % weight_max;
            gate.acquire(ticket(number), &Rank::default(), weight, false);
        }
        gate.drain();
        assert_eq!(gate.started.len(), 500);
        assert!(gate.peak(per) <= limit, "{} exceeds {}", gate.peak(per), gate.terms);
        // The load ends within the last period.
        let periods = gate.started[499].1.since(START).0 / per.0;
        let loaded = gate.started.iter().filter(|it| it.1.since(START).0 < periods * per.0);
        let total: u64 = loaded.map(|it| u64::from(it.2)).sum();
        assert!(total * 100 >= u64::from(limit) * periods * 95, "{total} in {periods} periods");
    }
}

#[test]
fn a_burst_below_the_limit_spreads_the_starts() {
    let mut gate = Gate::new(rate(60, Span::from_secs(60), 5));
    (0..100).for_each(|number| gate.arrive(number, &Rank::default()));
    gate.drain();
    assert_eq!(gate.peak(Span::from_millis(900)), 5);
}

#[test]
fn a_weight_above_the_limit_starts_alone() {
    let per = Span::from_secs(60);
    let mut gate = Gate::new(rate(100, per, 100));
    for (number, weight) in [(0, 1), (1, 500), (2, 1)] {
        gate.acquire(ticket(number), &Rank::default(), weight, false);
    }
    gate.drain();
    assert_eq!((gate.started.len(), gate.peak(per)), (3, 500));
}

#[test]
fn retry_after_delays_every_step_of_a_key() {
    let mut gate = Gate::new(rate(100, Span::from_secs(1), 100));
    gate.limit.back_off(Span::from_secs(30), START);
    gate.arrive(1, &Rank::default());
    gate.drain();
    assert_eq!(gate.started[0].1, START.after(Span::from_secs(30)));
}

#[test]
fn an_override_applies_to_steps_that_already_wait() {
    let mut gate = Gate::new(Terms::Max(1));
    (0..10).for_each(|number| gate.arrive(number, &Rank::default()));
    gate.limit.set_override(Some(Terms::Max(4)));
    gate.wake();
    gate.resume();
    assert_eq!(gate.limit.holders.len(), 4);
    gate.limit.set_override(None);
    (0..3).for_each(|_| gate.finish_one());
    assert_eq!((gate.limit.holders.len(), gate.started.len()), (1, 4));
}

#[test]
fn a_backlog_does_not_delay_another_fairness_key() {
    let mut gate = Gate::new(Terms::Max(1));
    (0..2_000).for_each(|number| gate.arrive(number, &rank(0, Some("large"))));
    (2_000..2_010).for_each(|number| gate.arrive(number, &rank(0, Some("small"))));
    (0..21).for_each(|_| gate.finish_one());
    assert!((2_000..2_010).all(|number| gate.position(number).is_some()));
}

#[test]
fn a_higher_priority_goes_first_without_starving_a_lower_one() {
    let mut gate = Gate::new(Terms::Max(1));
    (0..100).for_each(|number| gate.arrive(number, &rank(0, None)));
    (100..200).for_each(|number| gate.arrive(number, &rank(2, None)));
    (0..51).for_each(|_| gate.finish_one());
    let low = (1..100).filter(|number| gate.position(*number).is_some()).count();
    assert_eq!((gate.position(100), low), (Some(1), 3));
}

#[test]
fn the_record_does_not_grow_with_the_number_of_waiters() {
    let mut gate = Gate::new(Terms::Max(1));
    let mut size_after = |numbers: std::ops::Range<u32>| {
        numbers.for_each(|number| gate.arrive(number, &rank(0, Some(&number.to_string()))));
        serde_json::to_string(&gate.limit).unwrap().len()
    };
    assert!(size_after(0..300) + 50 > size_after(300..1_500));
}

fn contender(number: u32) -> Contender {
    Contender { task: task(number), created_at: START.after(Span(number.into())) }
}

fn admit(
    state: Option<&SingletonState>,
    number: u32,
    exclusion: Exclusion,
    liveness: Liveness,
) -> Admission {
    SingletonState::admit(state, &contender(number), exclusion, |_| liveness)
}

fn owned_by(number: u32) -> SingletonState {
    let owner = contender(number);
    SingletonState { since: owner.created_at, owner, replaced: Vec::new() }
}

#[test]
fn skip_and_join_keep_an_open_owner() {
    for exclusion in [Exclusion::Skip, Exclusion::Join] {
        let state = owned_by(1);
        assert_eq!(admit(None, 1, exclusion, Liveness::Open), Admission::Owns(state.clone()));
        assert_eq!(
            admit(Some(&state), 1, exclusion, Liveness::Open),
            Admission::Owns(state.clone())
        );
        assert_eq!(admit(Some(&state), 2, exclusion, Liveness::Open), Admission::Lost(task(1)));
        assert_eq!(
            admit(Some(&state), 2, exclusion, Liveness::Closed),
            Admission::Owns(owned_by(2))
        );
    }
}

#[test]
fn replace_keeps_the_newest_task_in_any_order_of_arrival() {
    let Admission::Owns(state) = admit(Some(&owned_by(1)), 3, Exclusion::Replace, Liveness::Open)
    else {
        panic!("lost")
    };
    assert_eq!((&state.owner, &state.replaced[..]), (&contender(3), &[contender(1)][..]));
    assert_eq!(state.since, contender(1).created_at);
    for late in [1, 2] {
        assert_eq!(
            admit(Some(&state), late, Exclusion::Replace, Liveness::Open),
            Admission::Lost(task(3))
        );
    }
}

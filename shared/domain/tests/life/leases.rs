//! Leases: no attempt starts beyond its lease, and each reservation is settled once.

use std::collections::BTreeMap;

use crate::model::drive::failure;
use crate::model::harness::{CommandResult, DomainHarness};
use crate::model::plans::{effect, id, plan, step, submission};
use crate::scenarios::{ROOM, done, expire};
use standfast_domain::amounts::{ATTEMPTS, Amounts, FAILURES, IDLE_STEPS, ONE, REPEATS, USD};
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::{HandlerName, Meter};
use standfast_domain::plan::{EffectClass, StepPlan, Uses};
use standfast_domain::rules::{Command, LeaseAction, LeaseRequest, TimerKind};
use standfast_domain::state::ceiling::Ceiling;
use standfast_domain::state::hold::{Answer, HoldReason};
use standfast_domain::state::lease::{Lease, LeaseState, Limit, LimitAction, ToolPattern};
use standfast_domain::state::outcome::FailureClass;
use standfast_domain::state::record::{Key, Record, TaskState};
use standfast_domain::state::view::Attempt;
use standfast_domain::time::Span;

fn meter(name: &str) -> Meter {
    Meter::new(name).expect("a name")
}

fn limits(all: &[(&str, Limit)]) -> Lease {
    let limits = all.iter().map(|(name, limit)| (meter(name), *limit)).collect();
    Lease { limits, ..Lease::default() }
}

fn start(lease: Lease, steps: Vec<StepPlan>) -> DomainHarness {
    let plan = standfast_domain::plan::Plan { lease, ..plan(steps, Vec::new()) };
    DomainHarness::new(submission(plan), 0, ROOM)
}

/// A step with a cost estimate.
fn costing(name: &str, usd_micros: u64) -> StepPlan {
    let estimate = BTreeMap::from([(meter(USD), usd_micros)]);
    StepPlan { estimate, ..step(name, &[]) }
}

fn lease(world: &mut DomainHarness) -> LeaseState {
    match world.store.load(&Key::Lease).0 {
        Some(Record::Lease(lease)) => *lease,
        other => panic!("no lease: {other:?}"),
    }
}

/// Returns the hold reasons of the steps, then those of the task.
fn held_for(world: &mut DomainHarness) -> Vec<HoldReason> {
    let own = match world.store.load(&Key::Gate).0 {
        Some(Record::Gate(gate)) => gate.holds,
        _ => Vec::new(),
    };
    let steps = world.held().into_iter().map(|(_, reason)| reason);
    steps.chain(own.iter().map(|hold| hold.reason)).collect()
}

fn complete(world: &mut DomainHarness, at: Attempt, usd_micros: u64) -> CommandResult {
    let (outcome, added) = (Box::new(done()), Vec::new());
    let mut cost = Amounts::default();
    cost.report(standfast_domain::ids::Meter::new(USD).expect("a valid meter"), usd_micros);
    world.run(1, Command::CompleteAttempt { at, outcome, added, cost })
}

fn reserve(world: &mut DomainHarness, at: &Attempt, usd_micros: u64) -> bool {
    let cost = Amounts::of(USD, usd_micros);
    let said = world.run(0, Command::ReserveCost { at: at.clone(), cost });
    assert!(said.is_ok(), "{said:?}");
    world.claim_of(at.step.as_str()).is_some_and(|claim| claim.reserved.get(USD) >= usd_micros)
}

#[test]
fn an_attempt_can_reserve_more_while_budget_remains() {
    let steps = vec![costing("a", 100_000), costing("b", 200_000)];
    let mut world = start(limits(&[(USD, Limit::of(500_000))]), steps);
    assert_eq!(world.claim(0, "a", "w1"), Ok(true));
    assert_eq!(world.claim(0, "b", "w2"), Ok(true));
    let (a, b) = (world.attempt_of("a"), world.attempt_of("b"));
    assert!(reserve(&mut world, &a, 300_000));
    assert!(!reserve(&mut world, &a, 400_000), "b may spend the rest");
    assert_eq!(held_for(&mut world), [], "b may release some budget");
    assert_eq!(complete(&mut world, b, 0), Ok(true));
    assert!(reserve(&mut world, &a, 500_000));
    assert!(!reserve(&mut world, &a, 500_001));
    assert_eq!(held_for(&mut world), [HoldReason::Limit]);
    assert_eq!(complete(&mut world, a, 450_000), Ok(true));
    assert_eq!(held_for(&mut world), [], "the hold ends with the attempt");
    assert_eq!(lease(&mut world).spent.get(USD), 450_000);
}

#[test]
fn only_parallel_steps_that_fit_the_budget_run() {
    let steps: Vec<StepPlan> = (0..20).map(|n| costing(&format!("s{n}"), 400_000)).collect();
    let mut world = start(limits(&[(USD, Limit::of(500_000))]), steps);
    assert_eq!(world.claim(0, "s0", "w1"), Ok(true));
    for n in 1..20 {
        let _ = world.claim(n % 2, &format!("s{n}"), "w2");
        assert_eq!(world.claim_of(&format!("s{n}")), None);
    }
    assert_eq!(held_for(&mut world), [], "the running step may cost less");
    let at = world.attempt_of("s0");
    assert_eq!(complete(&mut world, at, 400_000), Ok(true));
    let _ = world.claim(0, "s7", "w2");
    assert_eq!(held_for(&mut world), [HoldReason::Limit]);
    let lease = lease(&mut world);
    assert_eq!((lease.spent.get(USD), lease.reserved.is_empty()), (400_000, true));
    assert_eq!(world.answer(None, Answer::Grant), Ok(true));
    assert_eq!(world.claim(0, "s7", "w2"), Ok(true));
}

#[test]
fn a_step_waiting_for_budget_is_woken_when_a_reservation_is_released() {
    let mut world = start(
        limits(&[(USD, Limit::of(500_000))]),
        vec![costing("a", 400_000), costing("b", 400_000)],
    );
    assert_eq!(world.claim(0, "a", "w1"), Ok(true));
    let _ = world.claim(0, "b", "w1");
    assert_eq!(lease(&mut world).waiting.len(), 1);
    let at = world.attempt_of("a");
    assert_eq!(complete(&mut world, at, 50_000), Ok(true));
    assert_eq!(lease(&mut world).waiting, []);
    assert_eq!(world.claim(0, "b", "w1"), Ok(true));
    let at = world.attempt_of("b");
    assert_eq!(complete(&mut world, at, 400_000), Ok(true));
    assert_eq!(world.header().state, TaskState::Completed);
    assert_eq!(lease(&mut world).spent.get(USD), 450_000);
}

#[test]
fn a_lost_attempt_is_charged_its_estimate_until_its_worker_reports() {
    let mut world = start(limits(&[(USD, Limit::of(ONE))]), vec![costing("a", 400_000)]);
    assert_eq!(world.claim(0, "a", "w1"), Ok(true));
    let at = world.attempt_of("a");
    expire(&mut world, "a", true);
    assert_eq!(lease(&mut world).spent.get(USD), 400_000);
    assert_eq!(complete(&mut world, at, 100_000), Ok(true));
    assert_eq!(
        (lease(&mut world).spent.get(USD), world.header().cost_usd_micros),
        (100_000, 100_000)
    );
}

#[test]
fn a_step_with_a_forbidden_handler_is_held_until_it_is_granted() {
    let tools = Some(ToolPattern::parse("work*").into_iter().collect());
    let other = Uses::Handler(HandlerName::new("shell").unwrap());
    let steps = vec![StepPlan { uses: other, ..step("a", &[]) }];
    let mut world = start(Lease { tools, ..Lease::default() }, steps);
    assert_eq!(held_for(&mut world), [HoldReason::Lease]);
    assert_eq!(world.answer(Some("a"), Answer::Grant), Ok(true));
    world.work("a", done());
    assert_eq!(world.header().state, TaskState::Completed);
}

#[test]
fn an_intent_beyond_the_lease_is_refused() {
    let lease = Lease { effects: Some([EffectClass::Idempotent].into()), ..Lease::default() };
    let mut world = start(lease, vec![step("a", &[])]);
    assert_eq!(world.claim(0, "a", "w1"), Ok(true));
    let at = world.attempt_of("a");
    let refused = world.intend(0, &at, "mail", EffectClass::Irreversible);
    assert!(matches!(refused, Err(CommandRejection::EffectRejected { .. })), "{refused:?}");
    assert_eq!(world.intend(0, &at, "put", EffectClass::Idempotent), Ok(true));
}

#[test]
fn an_expired_lease_accepts_receipts_but_not_results() {
    let lease = Lease { span: Some(Span::from_secs(60)), ..Lease::default() };
    let mut world = start(lease, vec![step("a", &[]), step("b", &[])]);
    assert_eq!(world.claim(0, "a", "w1"), Ok(true));
    let at = world.attempt_of("a");
    assert_eq!(world.intend(0, &at, "mail", EffectClass::Irreversible), Ok(true));
    assert_eq!(world.fire(None, TimerKind::Lease), Ok(false), "not due yet");
    world.pass(60);
    assert_eq!(world.fire(None, TimerKind::Lease), Ok(true));
    assert_eq!(held_for(&mut world), [HoldReason::LeaseExpired]);
    assert!(world.claim(1, "b", "w2").is_err());
    assert_eq!(world.confirm(0, &at, "mail"), Ok(true));
    assert_eq!(complete(&mut world, at, 5), Ok(true));
    assert_ne!(world.status_name("a"), "succeeded");
    assert_eq!(world.header().effects_confirmed, 1);
    assert_eq!(world.answer(None, Answer::Grant), Ok(true), "renewed for the same duration");
    world.work("a", done());
    world.work("b", done());
    assert_eq!(world.header().state, TaskState::Completed);
}

#[test]
fn a_success_after_the_lease_expires_stores_its_receipt() {
    let lease = Lease { span: Some(Span::from_secs(60)), ..Lease::default() };
    let mut world = start(lease, vec![effect(EffectClass::Irreversible, step("a", &[]))]);
    assert_eq!(world.claim(0, "a", "w1"), Ok(true));
    let at = world.attempt_of("a");
    assert_eq!(world.intend(0, &at, "main", EffectClass::Irreversible), Ok(true));
    world.pass(60);
    assert_eq!(complete(&mut world, at, 5), Ok(true));
    assert_ne!(world.status_name("a"), "succeeded");
    let receipt = world.store.load(&Key::Receipt(id("a"), "main".to_owned(), 1)).0;
    assert!(matches!(receipt, Some(Record::Payload(_))), "{receipt:?}");
}

fn change(world: &mut DomainHarness, action: LeaseAction, terms: Lease) -> CommandResult {
    let (ceiling, reason) = (Ceiling::default(), None);
    world.run(0, Command::ChangeLease(Box::new(LeaseRequest { action, terms, ceiling, reason })))
}

#[test]
fn a_lease_is_narrowed_revoked_and_renewed() {
    let mut world = start(Lease::default(), vec![step("a", &[])]);
    let ten = limits(&[(ATTEMPTS, Limit::of(10 * ONE))]);
    assert_eq!(change(&mut world, LeaseAction::Narrow, ten.clone()), Ok(true));
    assert_eq!(change(&mut world, LeaseAction::Narrow, ten), Ok(false), "idempotent");
    let wider = limits(&[(ATTEMPTS, Limit::of(20 * ONE))]);
    let refused = change(&mut world, LeaseAction::Narrow, wider.clone());
    assert!(matches!(refused, Err(CommandRejection::LeaseRefused(_))), "{refused:?}");
    assert_eq!(world.claim(0, "a", "w1"), Ok(true));
    assert_eq!(change(&mut world, LeaseAction::Revoke, Lease::default()), Ok(true));
    assert_eq!(change(&mut world, LeaseAction::Revoke, Lease::default()), Ok(false));
    let refused = change(&mut world, LeaseAction::Renew, wider.clone());
    assert!(
        matches!(refused, Err(CommandRejection::LeaseRefused(_))),
        "needs a duration: {refused:?}"
    );
    let longer = Lease { span: Some(Span::from_secs(60)), ..wider };
    assert_eq!(change(&mut world, LeaseAction::Renew, longer), Ok(true));
    assert_eq!(held_for(&mut world), []);
    let at = world.attempt_of("a");
    assert_eq!(
        complete(&mut world, at, 0),
        Ok(true),
        "the attempt kept running and was not yet fenced"
    );
    assert_eq!(world.header().state, TaskState::Completed);
}

#[test]
fn limits_may_fail_or_stop_the_task() {
    for (then, state) in
        [(LimitAction::Fail, TaskState::Failed), (LimitAction::Stop, TaskState::Cancelled)]
    {
        let limit = Limit { then: Some(then), ..Limit::of(ONE) };
        let mut world = start(limits(&[(ATTEMPTS, limit)]), vec![step("a", &[]), step("b", &[])]);
        world.work("a", done());
        let _ = world.claim(0, "b", "w1");
        world.settle(0);
        assert_eq!(world.header().state, state);
    }
}

#[test]
fn failures_and_steps_without_a_checkpoint_are_counted() {
    let mut world =
        start(limits(&[(FAILURES, Limit::of(ONE))]), vec![step("a", &[]), step("b", &[])]);
    world.work("a", failure(FailureClass::Permanent));
    let _ = world.claim(0, "b", "w1");
    assert!(held_for(&mut world).contains(&HoldReason::Limit));

    let marked = StepPlan { checkpoint: Some("half".to_owned()), ..step("b", &["a"]) };
    let steps = vec![step("a", &[]), marked, step("c", &["b"]), step("d", &["c"])];
    let mut world = start(limits(&[(IDLE_STEPS, Limit::of(ONE + ONE))]), steps);
    ["a", "b", "c", "d"].into_iter().for_each(|step| world.work(step, done()));
    assert_eq!(world.header().state, TaskState::Completed, "a checkpoint resets the count");
}

#[test]
fn a_step_that_exceeds_the_repeat_limit_is_held() {
    let steps = ["a", "b", "c"].map(|name| step(name, &[])).to_vec();
    let mut world = start(limits(&[(REPEATS, Limit::of(ONE + ONE))]), steps);
    assert_eq!(world.held(), [(id("c"), HoldReason::Limit)]);
    assert_eq!(world.answer(Some("c"), Answer::Grant), Ok(true));
    ["a", "b", "c"].into_iter().for_each(|step| world.work(step, done()));
    assert_eq!(world.header().state, TaskState::Completed);
}

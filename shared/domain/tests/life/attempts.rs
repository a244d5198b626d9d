//! Attempts: queue and heartbeat timeouts, details passed to the next attempt, and the handling of
//! each failure class.

use standfast_domain::error::CommandRejection;
use standfast_domain::ids::StepId;
use standfast_domain::plan::{
    Deadline, DeadlineAction, OnFailure, Retry, StepPlan, TimeSpec, Timeouts,
};
use standfast_domain::rules::{Command, TimerKind};
use standfast_domain::state::event::Change;
use standfast_domain::state::hold::{Answer, HoldReason};
use standfast_domain::state::index::{CLAIMS, TIMERS, TimerEntry};
use standfast_domain::state::outcome::{Failure, FailureClass, Outcome};
use standfast_domain::state::record::{
    Claim, Key, OVERRUN, Record, StepState, StepStatus, TaskState,
};
use standfast_domain::time::{Span, Time};

use crate::model::drive::{failure, success};
use crate::model::harness::DomainHarness;
use crate::model::plans::{id, plan, redo, step, submission};

const ROOM: usize = 250;
const CLASSES: [FailureClass; 6] = [
    FailureClass::Retryable,
    FailureClass::Permanent,
    FailureClass::RateLimited,
    FailureClass::Timeout,
    FailureClass::Lost,
    FailureClass::Cancelled,
];

fn start_task(steps: Vec<StepPlan>) -> DomainHarness {
    DomainHarness::new(submission(plan(steps, Vec::new())), 0, ROOM)
}

/// A step with a queue timeout of 60 s and a heartbeat timeout of 20 s.
fn timed_step(name: &str) -> StepPlan {
    let (queue, heartbeat) = (Some(Span::from_secs(60)), Some(Span::from_secs(20)));
    let timeout = Timeouts { queue, heartbeat, ..Timeouts::default() };
    let retry = Retry { max_attempts: 3, ..Retry::default() };
    StepPlan { timeout, retry, ..step(name, &[]) }
}

fn state(world: &mut DomainHarness, step: &str) -> StepState {
    match world.store.load(&Key::Step(id(step))).0 {
        Some(Record::Step(state)) => state,
        _ => panic!("`{step}` has no state"),
    }
}

fn claim(world: &mut DomainHarness, step: &str) -> Claim {
    world.claim_of(step).unwrap_or_else(|| panic!("`{step}` is not claimed"))
}

fn queue_timers(world: &DomainHarness) -> Vec<(Time, Option<StepId>)> {
    let members = world.store.members(TIMERS);
    let entries = members.iter().filter_map(|member| TimerEntry::parse(member));
    let own = entries.filter(|entry| entry.kind == TimerKind::Queue);
    own.map(|entry| (entry.due, entry.step)).collect()
}

fn queue_over(world: &mut DomainHarness, step: &str, why: &str) -> bool {
    let (kind, why) = (TimerKind::Queue, Some(why.to_owned()));
    world.run(0, Command::FireTimer { step: Some(id(step)), kind, why }).expect("never rejected")
}

fn expire(world: &mut DomainHarness, step: &str) -> bool {
    let attempt = world.attempt_of(step).attempt;
    let command = Command::ExpireClaim { step: id(step), attempt, proven: false };
    world.run(1, command).expect("never rejected")
}

#[test]
fn a_queue_timeout_fails_the_step_permanently_with_a_reason() {
    let mut world = start_task(vec![timed_step("a")]);
    let due = world.now.after(Span::from_secs(60));
    assert_eq!(queue_timers(&world), [(due, Some(id("a")))]);
    world.pass(59);
    assert!(!queue_over(&mut world, "a", "too early"));
    world.pass(1);
    assert!(queue_over(&mut world, "a", "no live worker has handler `exec`"));
    let state = state(&mut world, "a");
    let StepStatus::Held { hold } = &state.status else { panic!("{state:?}") };
    let right = "no worker started the step within its queue timeout of 1m: no live worker \
                 has handler `exec`";
    assert_eq!((hold.reason, hold.message.as_str()), (HoldReason::Failures, right));
    assert_eq!((state.charged, state.attempts), (0, 0), "no attempt was made");
    assert!(queue_timers(&world).is_empty());
    assert_eq!(world.answer(Some("a"), Answer::Retry), Ok(true));
    assert_eq!(queue_timers(&world).len(), 1, "the queue timeout restarts");
    world.drive();
}

#[test]
fn on_failure_applies_to_a_queue_timeout() {
    let step_a = StepPlan { on_failure: Some(OnFailure::Continue), ..timed_step("a") };
    let mut world = start_task(vec![step_a, step("b", &["a"])]);
    world.pass(60);
    assert!(queue_over(&mut world, "a", "because"));
    assert_eq!((world.status_name("a"), world.status_name("b")), ("failed", "ready"));
    let told = state(&mut world, "a").failure.expect("the failure is stored");
    assert!(told.message.ends_with(": because"), "{told:?}");
    world.drive();
}

#[test]
fn a_queue_timeout_keeps_the_previous_attempts_failure() {
    let step_a = StepPlan { on_failure: Some(OnFailure::Continue), ..timed_step("a") };
    let mut world = start_task(vec![step_a]);
    assert_eq!(world.claim(0, "a", "w1"), Ok(true));
    let at = world.attempt_of("a");
    world.complete(0, at, failure(FailureClass::Retryable)).expect("the worker holds the claim");
    world.pass(60);
    world.fire(Some("a"), TimerKind::Retry).expect("the timer is due");
    let before = state(&mut world, "a").failure;
    world.pass(60);
    assert!(queue_over(&mut world, "a", "because"));
    assert_eq!(world.status_name("a"), "failed");
    assert!(before.is_some());
    assert_eq!(state(&mut world, "a").failure, before);
    world.drive();
}

#[test]
fn the_queue_timeout_restarts_whenever_the_step_becomes_ready() {
    let mut world = start_task(vec![timed_step("a")]);
    world.pass(50);
    assert_eq!(world.claim(0, "a", "w1"), Ok(true));
    assert!(queue_timers(&world).is_empty(), "gone once claimed");
    let at = world.attempt_of("a");
    world.pass(50);
    assert!(!queue_over(&mut world, "a", "it runs"));
    assert_eq!(world.run(0, Command::HandBack { at, why: String::new() }), Ok(true));
    assert_eq!(queue_timers(&world), [(world.now.after(Span::from_secs(60)), Some(id("a")))]);
    world.drive();
}

#[test]
fn a_claim_in_another_process_beats_the_queue_timeout() {
    let mut world = start_task(vec![timed_step("a")]);
    assert_eq!(world.fire(Some("a"), TimerKind::Queue), Ok(false)); // process 0 caches "no claim"
    world.pass(60);
    assert_eq!(world.claim(1, "a", "w1"), Ok(true));
    assert!(!queue_over(&mut world, "a", "not so"));
    world.drive();
}

#[test]
fn a_task_hold_suspends_the_queue_timeout() {
    let mut submitted = submission(plan(vec![timed_step("a")], Vec::new()));
    let when = TimeSpec::In(Span::from_secs(30));
    submitted.plan.deadline = Some(Deadline { when, then: DeadlineAction::Pause });
    let mut world = DomainHarness::new(submitted, 0, ROOM);
    world.pass(30);
    assert_eq!(world.fire(None, TimerKind::Deadline), Ok(true));
    world.pass(30);
    assert!(queue_over(&mut world, "a", "held"), "restarts after the hold");
    assert_eq!((world.status_name("a"), queue_timers(&world)), ("ready", Vec::new()));
    world.pass(100_000);
    assert_eq!(world.answer(None, Answer::Retry), Ok(true));
    assert_eq!(queue_timers(&world), [(world.now.after(Span::from_secs(60)), Some(id("a")))]);
    world.pass(60);
    assert!(queue_over(&mut world, "a", "no worker"));
    assert_eq!(world.status_name("a"), "held");
    world.drive();
}

#[test]
fn a_step_of_an_ending_task_has_no_queue_timeout() {
    let mut world = start_task(vec![timed_step("a"), step("b", &[])]);
    assert_eq!(world.claim(1, "b", "w1"), Ok(true));
    assert_eq!(world.stop_in(0), Ok(true)); // process 1's cache is now stale
    world.pass(60);
    assert!(!queue_over(&mut world, "a", "stopped"));
    world.drive();
    assert!(queue_timers(&world).is_empty());
}

#[test]
fn a_handler_that_reports_progress_keeps_its_attempt() {
    let mut world = start_task(vec![timed_step("a")]);
    assert_eq!(world.claim(0, "a", "w1"), Ok(true));
    let at = world.attempt_of("a");
    for n in 0..20 {
        world.pass(10);
        assert_eq!(world.renew(0, &at, Some(&format!("{n}"))), Ok(true));
    }
    let claim = claim(&mut world, "a");
    assert_eq!(claim.expires_at, world.now.after(Span::from_secs(30)));
    assert_eq!(
        (claim.last_alive_at(), claim.heartbeat_interval()),
        (world.now, Span::from_secs(10))
    );
    world.drive();
}

#[test]
fn a_heartbeat_timeout_expires_the_claim_despite_renewals() {
    let mut world = start_task(vec![timed_step("a")]);
    assert_eq!(world.claim(0, "a", "w1"), Ok(true));
    let at = world.attempt_of("a");
    world.pass(5);
    let heard = world.now;
    assert_eq!(world.renew(0, &at, Some("half")), Ok(true));
    let end = heard.after(Span::from_secs(20)).after(OVERRUN);
    while world.now < end {
        world.pass(5);
        assert_eq!(world.renew(0, &at, None), Ok(true));
        let expires_at = claim(&mut world, "a").expires_at;
        assert_eq!(expires_at, world.now.after(Span::from_secs(30)).min(end));
    }
    assert_eq!(world.store.members(CLAIMS).len(), 1);
    assert!(expire(&mut world, "a"));
    let state = state(&mut world, "a");
    let failure = state.failure.clone().expect("the attempt failed");
    assert_eq!(failure.class, FailureClass::Timeout);
    let right = "the handler reported no progress for 20s, and worker w1 did not stop it";
    assert_eq!(failure.message, right);
    assert_eq!((state.charged, world.status_name("a")), (1, "retrying"), "timeouts are retried");
    assert!(matches!(world.renew(0, &at, None), Err(CommandRejection::Fenced { .. })));
    world.drive();
}

#[test]
fn a_renewal_advances_the_expiry_even_if_the_clock_has_not_moved() {
    let mut world = start_task(vec![step("a", &[])]);
    assert_eq!(world.claim(0, "a", "w1"), Ok(true));
    let at = world.attempt_of("a");
    for _ in 0..3 {
        let (before, entries) = (claim(&mut world, "a").expires_at, world.store.members(CLAIMS));
        assert_eq!(world.renew(0, &at, None), Ok(true));
        assert!(claim(&mut world, "a").expires_at > before);
        assert_ne!(world.store.members(CLAIMS), entries, "the index entry changes");
    }
}

#[test]
fn an_attempt_times_out_even_if_its_worker_does_not_end_it() {
    let mut world = start_task(vec![step("a", &[])]);
    assert_eq!(world.claim(0, "a", "w1"), Ok(true));
    let at = world.attempt_of("a");
    world.pass(30 * 60 + 15);
    assert_eq!(world.renew(0, &at, Some("going on and on")), Ok(true));
    world.pass(15);
    assert!(expire(&mut world, "a"));
    let failure = state(&mut world, "a").failure.expect("the attempt failed");
    let right = "the attempt timed out, and worker w1 did not stop it";
    assert_eq!((failure.class, failure.message.as_str()), (FailureClass::Timeout, right));
}

#[test]
fn an_expired_claim_is_retried_with_backoff() {
    let mut world = start_task(vec![timed_step("a")]);
    let mut waits = Vec::new();
    for n in 1..=3 {
        assert_eq!(world.claim(0, "a", "w1"), Ok(true));
        world.pass(30);
        assert!(expire(&mut world, "a"));
        let state = state(&mut world, "a");
        assert_eq!((state.charged, state.attempt), (n, n + 1), "counted before another starts");
        if let StepStatus::Retrying { at } = state.status {
            waits.push(at.since(world.now));
            world.now = at;
            assert_eq!(world.fire(Some("a"), TimerKind::Retry), Ok(true));
        }
    }
    let jitter = |secs: u64| Span::from_secs(secs)..=Span(secs * 1_100);
    assert_eq!(waits.len(), 2);
    assert!(jitter(1).contains(&waits[0]) && jitter(2).contains(&waits[1]), "{waits:?}");
    assert_eq!(world.held(), [(id("a"), HoldReason::WorkerDied)]);
    world.drive();
}

#[test]
fn heartbeat_details_are_passed_to_the_next_attempt() {
    let mut world = start_task(vec![timed_step("a")]);
    assert_eq!(world.claim(0, "a", "w1"), Ok(true));
    let at = world.attempt_of("a");
    assert_eq!(world.renew(0, &at, Some("row 400")), Ok(true));
    assert_eq!(world.renew(0, &at, None), Ok(true));
    assert_eq!(world.run(0, Command::HandBack { at, why: String::new() }), Ok(true));
    assert_eq!(state(&mut world, "a").details.as_deref(), Some("row 400"), "handed back");
    assert_eq!(world.claim(0, "a", "w2"), Ok(true));
    world.pass(30);
    assert!(expire(&mut world, "a"));
    assert_eq!(state(&mut world, "a").details.as_deref(), Some("row 400"), "no new details");
    world.pass(60);
    assert_eq!(world.fire(Some("a"), TimerKind::Retry), Ok(true));
    assert_eq!(world.claim(0, "a", "w3"), Ok(true));
    let at = world.attempt_of("a");
    assert_eq!(world.renew(1, &at, Some("row 900")), Ok(true));
    assert_eq!(world.complete(0, at, failure(FailureClass::Permanent)), Ok(true));
    assert_eq!(state(&mut world, "a").details.as_deref(), Some("row 900"), "failed");
    assert_eq!(world.answer(Some("a"), Answer::Retry), Ok(true));
    assert_eq!(state(&mut world, "a").details.as_deref(), Some("row 900"), "answered");
    world.work("a", success(Vec::new()));
    assert_eq!(state(&mut world, "a").details, None, "done");
    world.drive();
}

#[test]
fn a_new_round_clears_heartbeat_details() {
    let mut world = start_task(vec![step("a", &[]), redo("b", &["a"], "a", 2)]);
    world.work("a", success(Vec::new()));
    assert_eq!(world.claim(0, "b", "w1"), Ok(true));
    let at = world.attempt_of("b");
    assert_eq!(world.renew(0, &at, Some("half")), Ok(true));
    assert_eq!(world.complete(0, at, failure(FailureClass::Permanent)), Ok(true));
    assert_eq!((world.status_name("a"), world.status_name("b")), ("ready", "pending"));
    assert_eq!(state(&mut world, "b").details, None);
    world.drive();
}

#[test]
fn every_failure_class_but_permanent_is_retried() {
    for class in CLASSES {
        let step_a =
            StepPlan { retry: Retry { max_attempts: 2, ..Retry::default() }, ..timed_step("a") };
        let mut world = start_task(vec![step_a]);
        let told = Failure { retry_after: Some(Span::from_secs(40)), ..Failure::new(class, "no") };
        world.work("a", Outcome::Failed(told.clone()));
        let again = class != FailureClass::Permanent;
        assert_eq!(world.status_name("a"), if again { "retrying" } else { "held" }, "{class:?}");
        if again {
            let StepStatus::Retrying { at } = state(&mut world, "a").status else { panic!() };
            assert_eq!(at.since(world.now), Span::from_secs(40), "{class:?}: uses `retry_after`");
            world.now = at;
            assert_eq!(world.fire(Some("a"), TimerKind::Retry), Ok(true));
            world.work("a", Outcome::Failed(told));
        }
        let reason = match class {
            FailureClass::Lost => HoldReason::WorkerDied,
            _ => HoldReason::Failures,
        };
        assert_eq!(world.held(), [(id("a"), reason)], "{class:?}");
        let charged = state(&mut world, "a").charged;
        assert_eq!(charged, if again { 2 } else { 1 }, "{class:?}: each is charged");
    }
}

#[test]
fn each_class_of_failure_after_a_stop_is_a_cancelled_attempt() {
    for class in CLASSES {
        let mut world = start_task(vec![timed_step("a")]);
        assert_eq!(world.claim(0, "a", "w1"), Ok(true));
        let at = world.attempt_of("a");
        assert_eq!(world.stop(), Ok(true));
        assert_eq!(world.complete(0, at, failure(class)), Ok(true));
        let ended = world.history_checker.history.iter().find_map(|change| match change {
            Change::AttemptFailed { class, charged, .. } => Some((*class, *charged)),
            _ => None,
        });
        assert_eq!(ended, Some((FailureClass::Cancelled, false)), "{class:?}");
        world.drive();
        assert_eq!(world.header().state, TaskState::Cancelled);
    }
}

fn stop_attempt(
    world: &mut DomainHarness,
    step: &str,
    attempt: u32,
) -> Result<bool, CommandRejection> {
    let reason = Some("it hangs".to_owned());
    world.run(1, Command::StopAttempt { step: id(step), attempt, reason })
}

fn rejection_reason(said: Result<bool, CommandRejection>) -> String {
    match said {
        Err(CommandRejection::NotStoppable { why, .. }) => why,
        other => panic!("expected a rejection, found {other:?}"),
    }
}

#[test]
fn a_stopped_attempt_is_not_charged_and_the_next_may_start_at_once() {
    let retry = Retry { max_attempts: 1, ..Retry::default() };
    let mut world = start_task(vec![StepPlan { retry, ..timed_step("a") }]);
    assert_eq!(rejection_reason(stop_attempt(&mut world, "a", 1)), "it has not started");
    assert_eq!(world.claim(0, "a", "w1"), Ok(true));
    let at = world.attempt_of("a");
    assert_eq!(stop_attempt(&mut world, "a", 1), Ok(true));
    assert_eq!(stop_attempt(&mut world, "a", 1), Ok(false), "idempotent");
    let now = state(&mut world, "a");
    assert_eq!((world.status_name("a"), now.attempt, now.charged), ("ready", 2, 0));
    let late = world.complete(0, at, failure(FailureClass::Retryable));
    assert!(late.is_ok(), "a late outcome is recorded: {late:?}");

    assert_eq!(world.claim(0, "a", "w2"), Ok(true));
    assert_eq!(rejection_reason(stop_attempt(&mut world, "a", 1)), "the current attempt is 2");
    let at = world.attempt_of("a");
    assert_eq!(world.complete(0, at, success(Vec::new())), Ok(true));
    let settled = stop_attempt(&mut world, "a", 2);
    assert!(
        matches!(
            settled,
            Err(CommandRejection::TaskEnded(_) | CommandRejection::NotStoppable { .. })
        ),
        "{settled:?}"
    );
    let unknown = stop_attempt(&mut world, "nobody", 1);
    assert!(
        matches!(unknown, Err(CommandRejection::StepNotFound(_) | CommandRejection::TaskEnded(_))),
        "{unknown:?}"
    );
}

#[test]
fn a_stopped_attempt_of_an_ending_task_is_not_retried() {
    let mut world = start_task(vec![timed_step("a")]);
    assert_eq!(world.claim(1, "a", "w1"), Ok(true));
    assert_eq!(world.stop_in(0), Ok(true)); // process 1's cache is now stale
    assert_eq!(stop_attempt(&mut world, "a", 1), Ok(true));
    world.drive();
    assert_eq!(world.header().state, TaskState::Cancelled);
}

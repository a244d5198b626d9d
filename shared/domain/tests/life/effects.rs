//! Side effects: each is sent once, or reported as uncertain.

use crate::model::drive::{failure, speaker, success};
use crate::model::harness::{DomainHarness, seeded_number};
use crate::model::plans::{effect, id, plan, redo, step, submission};
use standfast_domain::error::CommandRejection;
use standfast_domain::plan::{Retry, StepPlan};
use standfast_domain::rules::{Command, TimerKind};
use standfast_domain::state::event::Change;
use standfast_domain::state::hold::{Answer, HoldReason};
use standfast_domain::state::outcome::{EffectResult, Failure, FailureClass, Outcome};
use standfast_domain::state::record::{
    EffectClass, EffectStatus, NotAppliedReason, StopMode, TaskState,
};
use standfast_domain::state::view::Attempt;
use standfast_domain::time::Span;

pub const MAIN: &str = "main";

pub fn start_task(class: EffectClass) -> DomainHarness {
    let pay = effect(class, StepPlan { retry: retry_limit(5), ..step("pay", &[]) });
    let steps = vec![pay, step("close", &["pay"])];
    DomainHarness::new(submission(plan(steps, Vec::new())), 0, 250)
}

fn retry_limit(max_attempts: u32) -> Retry {
    Retry { max_attempts, ..Retry::default() }
}

/// Starts an attempt and records its intent.
fn sending(world: &mut DomainHarness, class: EffectClass) -> Attempt {
    assert_eq!(world.claim(0, "pay", "w1"), Ok(true));
    let at = world.attempt_of("pay");
    assert_eq!(world.intend(0, &at, MAIN, class), Ok(true));
    at
}

/// Expires the attempt's claim, as if its worker had stopped responding.
fn fall_silent(world: &mut DomainHarness, at: &Attempt) {
    world.pass(60);
    let (step, attempt) = (at.step.clone(), at.attempt);
    assert_eq!(world.run(1, Command::ExpireClaim { step, attempt, proven: false }), Ok(true));
}

fn effect_status(world: &mut DomainHarness) -> EffectStatus {
    world.effect("pay", MAIN).expect("the effect is recorded").status
}

fn not_applied(how: NotAppliedReason) -> Outcome {
    let failure = Failure::new(FailureClass::Retryable, "no route to host");
    Outcome::Failed(Failure { effect: EffectResult::NotApplied(how), ..failure })
}

#[test]
fn a_lost_irreversible_effect_is_never_resent_automatically() {
    let mut world = start_task(EffectClass::Irreversible);
    let at = sending(&mut world, EffectClass::Irreversible);
    fall_silent(&mut world, &at);
    assert_eq!(world.held(), [(id("pay"), HoldReason::UncertainEffect)]);
    assert_eq!((world.header().state, world.header().effects_unresolved), (TaskState::Blocked, 1));
    assert!(matches!(effect_status(&mut world), EffectStatus::Uncertain { .. }));
}

#[test]
fn a_worker_cannot_weaken_the_declared_effect_class() {
    for (at, planned) in EffectClass::ALL.into_iter().enumerate() {
        for (told_at, told) in EffectClass::ALL.into_iter().enumerate() {
            let mut world = start_task(planned);
            assert_eq!(world.claim(0, "pay", "w1"), Ok(true));
            let attempt = world.attempt_of("pay");
            let said = world.intend(0, &attempt, MAIN, told);
            match told_at < at {
                true => assert!(
                    matches!(said, Err(CommandRejection::EffectRejected { .. })),
                    "{said:?}"
                ),
                false => assert_eq!(said, Ok(true), "{planned} reported as {told}"),
            }
        }
    }
}

#[test]
fn answering_happened_continues_without_resending() {
    let mut world = start_task(EffectClass::Irreversible);
    let at = sending(&mut world, EffectClass::Irreversible);
    fall_silent(&mut world, &at);
    assert_eq!(world.answer(Some("pay"), Answer::Happened), Ok(true));
    assert_eq!((world.header().effects_unresolved, world.header().effects_confirmed), (0, 1));
    world.claim(0, "pay", "w2").expect("the step is ready");
    let again = world.attempt_of("pay");
    assert_eq!(world.intend(0, &again, MAIN, EffectClass::Irreversible), Ok(false));
    assert!(matches!(effect_status(&mut world), EffectStatus::Confirmed { .. }));
    world.complete(0, again, success(Vec::new())).expect("the stored receipt is reused");
    assert_eq!(world.header().effects_confirmed, 1);
    world.drive();
}

#[test]
fn answering_not_happened_resends_the_effect() {
    let mut world = start_task(EffectClass::Irreversible);
    let at = sending(&mut world, EffectClass::Irreversible);
    fall_silent(&mut world, &at);
    assert_eq!(world.answer(Some("pay"), Answer::NotHappened), Ok(true));
    let again = sending(&mut world, EffectClass::Irreversible);
    assert_eq!(again.attempt, at.attempt + 1);
    world.complete(0, again, success(Vec::new())).expect("the effect was sent");
    assert!(matches!(
        effect_status(&mut world),
        EffectStatus::Confirmed { output_round: Some(1), .. }
    ));
    world.drive();
}

#[test]
fn not_happened_is_rejected_while_the_request_may_be_in_flight() {
    let mut world = start_task(EffectClass::Irreversible);
    let at = sending(&mut world, EffectClass::Irreversible);
    let (step, attempt) = (at.step.clone(), at.attempt);
    world.run(1, Command::ExpireClaim { step, attempt, proven: true }).expect("the claim expires");
    let early = world.answer(Some("pay"), Answer::NotHappened);
    assert!(matches!(early, Err(CommandRejection::AnswerNotApplicable { .. })), "{early:?}");
    world.pass(15);
    assert_eq!(world.answer(Some("pay"), Answer::NotHappened), Ok(true));
}

#[test]
fn a_late_receipt_ends_the_hold() {
    let mut world = start_task(EffectClass::Irreversible);
    let at = sending(&mut world, EffectClass::Irreversible);
    fall_silent(&mut world, &at);
    let late = world.complete(0, at.clone(), success(Vec::new()));
    assert_eq!(late, Ok(true), "the late result is recorded");
    assert!(matches!(world.history_checker.history.last(), Some(Change::LateResultRefused { .. })));
    assert_eq!(world.confirm(0, &at, MAIN), Ok(true));
    assert_eq!(world.status_name("pay"), "ready");
    assert_eq!(world.confirm(1, &at, MAIN), Ok(false), "receipts are idempotent");
    world.drive();
}

#[test]
fn a_late_result_is_recorded_once_and_then_fenced() {
    let mut world = start_task(EffectClass::None);
    world.claim(0, "pay", "w1").expect("the step is ready");
    let at = world.attempt_of("pay");
    fall_silent(&mut world, &at);
    assert_eq!(world.complete(0, at.clone(), success(Vec::new())), Ok(true));
    assert_eq!(world.status_name("pay"), "retrying");
    let cost = world.header().cost_usd_micros;
    assert_eq!(cost, 1, "the late cost is charged");
    let again = world.complete(0, at.clone(), success(Vec::new()));
    assert_eq!(again, Err(CommandRejection::Fenced { step: id("pay"), attempt: at.attempt }));
    assert_eq!(world.header().cost_usd_micros, cost);
    world.drive();
}

#[test]
fn an_attempt_that_its_worker_ended_is_not_charged_again() {
    let mut world = start_task(EffectClass::None);
    world.claim(0, "pay", "w1").expect("the step is ready");
    let at = world.attempt_of("pay");
    assert_eq!(world.complete(0, at.clone(), failure(FailureClass::Retryable)), Ok(true));
    let cost = world.header().cost_usd_micros;
    let fenced = Err(CommandRejection::Fenced { step: id("pay"), attempt: at.attempt });
    assert_eq!(world.complete(0, at.clone(), success(Vec::new())), fenced);
    assert_eq!(world.complete(0, at, failure(FailureClass::Permanent)), fenced);
    assert_eq!(world.header().cost_usd_micros, cost);
    world.drive();
}

#[test]
fn a_late_result_from_another_epoch_is_fenced() {
    let mut world = start_task(EffectClass::None);
    world.claim(0, "pay", "w1").expect("the step is ready");
    let at = world.attempt_of("pay");
    fall_silent(&mut world, &at);
    let other = Attempt { epoch: at.epoch + 1, ..at.clone() };
    let fenced = Err(CommandRejection::Fenced { step: id("pay"), attempt: at.attempt });
    assert_eq!(world.complete(0, other, success(Vec::new())), fenced);
    assert_eq!(world.complete(0, at, success(Vec::new())), Ok(true));
    world.drive();
}

#[test]
fn a_receipt_is_accepted_after_a_stop() {
    let mut world = start_task(EffectClass::Irreversible);
    let at = sending(&mut world, EffectClass::Irreversible);
    world.stop().expect("a task can be stopped");
    fall_silent(&mut world, &at);
    world.settle(0);
    assert_eq!(world.header().state, TaskState::Cancelled);
    assert_eq!(world.header().effects_unresolved, 1, "the effect is uncertain");
    assert_eq!(world.confirm(0, &at, MAIN), Ok(true));
    assert_eq!((world.header().effects_unresolved, world.header().effects_confirmed), (0, 1));
    assert_eq!(world.header().state, TaskState::Cancelled);
    world.drive();
}

#[test]
fn an_operator_can_resolve_an_effect_of_a_stopped_task() {
    let mut world = start_task(EffectClass::Irreversible);
    let at = sending(&mut world, EffectClass::Irreversible);
    world.stop().expect("a task can be stopped");
    fall_silent(&mut world, &at);
    world.settle(0);
    assert_eq!(world.answer(Some("pay"), Answer::NotHappened), Ok(true));
    assert_eq!(world.header().effects_unresolved, 0);
    assert_eq!(world.status_name("pay"), "ready", "and it never starts again");
    world.claim(0, "pay", "w1").expect_err("the task has ended");
    world.drive();
}

#[test]
fn a_stop_never_makes_a_confirmed_effect_uncertain() {
    for class in [EffectClass::Idempotent, EffectClass::Irreversible] {
        let mut world = start_task(class);
        world.claim(0, "pay", "w1").expect("the step is ready");
        let at = world.attempt_of("pay");
        if class == EffectClass::Irreversible {
            world.intend(0, &at, MAIN, class).expect("the intent is accepted");
        }
        world.stop().expect("a task can be stopped");
        world.complete(0, at, success(Vec::new())).expect("the effect was still sent");
        assert!(matches!(effect_status(&mut world), EffectStatus::Confirmed { .. }), "{class}");
        world.settle(0);
        let header = world.header();
        assert_eq!((header.state, header.effects_unresolved), (TaskState::Cancelled, 0), "{class}");
        world.drive();
    }
}

#[test]
fn a_rejected_success_still_confirms_its_effect() {
    let mut world = start_task(EffectClass::Irreversible);
    let at = sending(&mut world, EffectClass::Irreversible);
    let needs_what_is_not_there = success(vec![step("x", &["nowhere"])]);
    world.complete(0, at, needs_what_is_not_there).expect("the report is accepted");
    assert!(matches!(effect_status(&mut world), EffectStatus::Confirmed { .. }));
    assert_eq!(world.held(), [(id("pay"), HoldReason::Failures)]);
    world.drive();
}

#[test]
fn after_a_stop_nothing_more_is_sent() {
    let mut world = start_task(EffectClass::Irreversible);
    world.claim(1, "pay", "w1").expect("the step is ready");
    let at = world.attempt_of("pay");
    world.stop_in(0).expect("a task can be stopped"); // process 1's cache is now stale
    assert_eq!(world.intend(1, &at, MAIN, EffectClass::Irreversible), Ok(true));
    assert_eq!(world.claim_of("pay"), None, "the attempt ended immediately");
    assert_eq!(world.effect("pay", MAIN), None);
    world.settle(0);
    assert_eq!(world.header().state, TaskState::Cancelled);
}

#[test]
fn an_effect_that_was_not_sent_is_retried_normally() {
    let mut world = start_task(EffectClass::Irreversible);
    let at = sending(&mut world, EffectClass::Irreversible);
    let said = world.complete(0, at, not_applied(NotAppliedReason::NotSent));
    assert_eq!((said, world.status_name("pay")), (Ok(true), "retrying"));
    assert!(matches!(effect_status(&mut world), EffectStatus::NotApplied { .. }));
    world.drive();
}

#[test]
fn an_unknown_effect_outcome_holds_an_irreversible_step() {
    let mut world = start_task(EffectClass::Irreversible);
    let at = sending(&mut world, EffectClass::Irreversible);
    world.complete(0, at, failure(FailureClass::Retryable)).expect("the report is accepted");
    assert_eq!(world.held(), [(id("pay"), HoldReason::UncertainEffect)]);
}

#[test]
fn an_attempt_handed_back_while_it_sends_is_not_started_again() {
    let mut world = start_task(EffectClass::Irreversible);
    let at = sending(&mut world, EffectClass::Irreversible);
    world
        .run(0, Command::HandBack { at, why: "draining".to_owned() })
        .expect("the report is accepted");
    assert_eq!(world.held(), [(id("pay"), HoldReason::UncertainEffect)]);
}

#[test]
fn a_stopped_attempts_in_flight_effect_becomes_uncertain() {
    let mut world = start_task(EffectClass::Irreversible);
    let at = sending(&mut world, EffectClass::Irreversible);
    let (step, attempt) = (at.step.clone(), at.attempt);
    let stop = Command::StopAttempt { step, attempt, reason: None };
    assert_eq!(world.run(0, stop.clone()), Ok(true));
    assert_eq!(world.held(), [(id("pay"), HoldReason::UncertainEffect)]);
    assert_eq!(world.run(1, stop), Ok(false), "idempotent");
}

#[test]
fn a_stopped_attempt_that_may_send_is_retried_only_after_its_claim_expires() {
    let mut world = start_task(EffectClass::Idempotent);
    world.claim(0, "pay", "w1").expect("the step is ready");
    let at = world.attempt_of("pay");
    let claim = world.claim_of("pay").expect("it runs");
    world.pass(1);
    let stop = Command::StopAttempt { step: at.step, attempt: at.attempt, reason: None };
    assert_eq!(world.run(0, stop), Ok(true));
    let due = world.history_checker.history.iter().find_map(|change| match change {
        Change::RetryScheduled { due, .. } => Some(*due),
        _ => None,
    });
    assert_eq!(due, Some(claim.expires_at));
    world.drive();
    assert_eq!(world.header().state, TaskState::Completed);
}

#[test]
fn an_attempt_that_may_send_cannot_be_stopped_while_its_task_is_ending() {
    for class in [EffectClass::Idempotent, EffectClass::Irreversible] {
        let mut world = start_task(class);
        world.claim(0, "pay", "w1").expect("the step is ready");
        let at = world.attempt_of("pay");
        if class == EffectClass::Irreversible {
            assert_eq!(world.intend(0, &at, MAIN, class), Ok(true));
        }
        let stop = Command::Stop { reason: None, mode: StopMode::Drain };
        assert_eq!(world.run(0, stop), Ok(true));
        let alone = Command::StopAttempt { step: at.step, attempt: at.attempt, reason: None };
        let refused = world.run(1, alone.clone());
        assert!(
            matches!(refused, Err(CommandRejection::NotStoppable { .. })),
            "{class}: {refused:?}"
        );
        assert!(!matches!(world.history_checker.history.last(), Some(Change::EpochRaised { .. })));
        world.pass(60);
        assert_eq!(world.run(1, alone), Ok(true), "{class}: nothing is sent after its claim");
        world.drive();
        assert_eq!(world.header().state, TaskState::Cancelled);
    }
}

#[test]
fn an_idempotent_effect_is_resent_and_confirmed_once() {
    let mut world = start_task(EffectClass::Idempotent);
    world.claim(0, "pay", "w1").expect("the step is ready");
    let at = world.attempt_of("pay");
    fall_silent(&mut world, &at);
    assert!(matches!(effect_status(&mut world), EffectStatus::Uncertain { .. }));
    assert_eq!(world.header().effects_unresolved, 0, "nothing is blocked");
    world.drive();
    assert!(matches!(effect_status(&mut world), EffectStatus::Confirmed { .. }));
    assert_eq!(world.header().effects_confirmed, 1);
}

#[test]
fn an_idempotent_effect_in_flight_at_a_stop_is_an_item_of_the_stop() {
    for sent in [true, false] {
        let mut world = start_task(EffectClass::Idempotent);
        world.claim(0, "pay", "w1").expect("the step is ready");
        let first = world.attempt_of("pay");
        fall_silent(&mut world, &first);
        assert_eq!(world.retract(0, &first, MAIN), Ok(true), "the first had sent nothing");
        world.pass(60);
        world.fire(Some("pay"), TimerKind::Retry).expect("the timer is due");
        world.claim(0, "pay", "w2").expect("the step is ready");
        let second = world.attempt_of("pay");
        let stop = Command::Stop { reason: None, mode: StopMode::Drain };
        assert_eq!(world.run(0, stop), Ok(true));
        let came = if sent { success(Vec::new()) } else { failure(FailureClass::Retryable) };
        world.complete(0, second, came).expect("a drain accepts the outcome");
        let effect = world.effect("pay", MAIN).expect("the effect is recorded");
        assert_eq!(matches!(effect.status, EffectStatus::Confirmed { .. }), sent);
        assert!(effect.after_stop && !effect.intended_after_stop, "{effect:?}");
        world.drive();
    }
}

#[test]
fn a_checkable_effect_is_checked_before_it_is_resent() {
    let mut world = start_task(EffectClass::Checkable);
    let at = sending(&mut world, EffectClass::Checkable);
    fall_silent(&mut world, &at);
    assert_eq!(world.status_name("pay"), "retrying");
    world.pass(60);
    world.fire(Some("pay"), TimerKind::Retry).expect("the timer is due");
    world.claim(0, "pay", "w2").expect("the step is ready");
    let again = world.attempt_of("pay");
    assert_eq!(world.intend(0, &again, MAIN, EffectClass::Checkable), Ok(false), "check first");
    assert!(matches!(effect_status(&mut world), EffectStatus::Uncertain { .. }));
    assert_eq!(world.retract(0, &again, MAIN), Ok(true), "it did not happen");
    assert_eq!(world.intend(0, &again, MAIN, EffectClass::Checkable), Ok(true));
    world.complete(0, again, success(Vec::new())).expect("the resend succeeds");
    world.drive();
}

#[test]
fn an_attempt_cannot_retract_the_request_of_an_earlier_one() {
    let mut world = start_task(EffectClass::Checkable);
    let at = sending(&mut world, EffectClass::Checkable);
    fall_silent(&mut world, &at);
    world.pass(60);
    world.fire(Some("pay"), TimerKind::Retry).expect("the timer is due");
    world.claim(0, "pay", "w2").expect("the step is ready");
    let again = world.attempt_of("pay");
    for how in [NotAppliedReason::NotSent, NotAppliedReason::Refused] {
        let said = world.run(0, Command::RetractEffect { by: speaker(&again, MAIN), how });
        assert!(matches!(said, Err(CommandRejection::EffectRejected { .. })), "{how:?}: {said:?}");
    }
    assert!(matches!(effect_status(&mut world), EffectStatus::Uncertain { .. }));
    world.drive();
}

#[test]
fn an_unsent_repeat_leaves_the_first_request_uncertain() {
    let mut world = start_task(EffectClass::None);
    world.claim(0, "pay", "w1").expect("the step is ready");
    let at = world.attempt_of("pay");
    assert_eq!(world.intend(0, &at, "mail", EffectClass::Idempotent), Ok(true));
    fall_silent(&mut world, &at);
    world.pass(60);
    world.fire(Some("pay"), TimerKind::Retry).expect("the timer is due");
    world.claim(0, "pay", "w2").expect("the step is ready");
    let again = world.attempt_of("pay");
    assert_eq!(world.intend(0, &again, "mail", EffectClass::Idempotent), Ok(true), "once more");
    let how = NotAppliedReason::NotSent;
    let said = world.run(0, Command::RetractEffect { by: speaker(&again, "mail"), how });
    assert!(matches!(said, Err(CommandRejection::EffectRejected { .. })), "{said:?}");
    assert!(world.effect("pay", "mail").is_some_and(|effect| effect.is_open()));
    world.drive();
}

#[test]
fn a_checkable_effect_without_attempts_left_is_held() {
    let pay = effect(EffectClass::Checkable, step("pay", &[]));
    let mut world = DomainHarness::new(submission(plan(vec![pay], Vec::new())), 0, 250);
    let at = sending(&mut world, EffectClass::Checkable);
    fall_silent(&mut world, &at);
    assert_eq!(world.held(), [(id("pay"), HoldReason::UncertainEffect)]);
    world.drive();
}

#[test]
fn a_checkable_effect_is_held_after_the_total_timeout() {
    let mut pay = StepPlan { retry: retry_limit(5), ..step("pay", &[]) };
    pay.timeout.total = Some(Span::from_secs(50));
    let pay = effect(EffectClass::Checkable, pay);
    let mut world =
        DomainHarness::new(submission(plan(vec![step("first", &[])], vec![pay])), 0, 250);
    world.work("first", success(Vec::new()));
    let at = sending(&mut world, EffectClass::Checkable);
    fall_silent(&mut world, &at);
    world.fire(Some("pay"), TimerKind::GiveUp).expect("the timer is due");
    assert_eq!(world.held(), [(id("pay"), HoldReason::UncertainEffect)]);
    assert_eq!(world.answer(Some("pay"), Answer::Happened), Ok(true));
    assert_eq!((world.header().effects_unresolved, world.status_name("pay")), (0, "ready"));
    world.drive();
}

#[test]
fn a_redone_step_keeps_the_receipt_of_the_same_request() {
    let pay = effect(EffectClass::Irreversible, step("pay", &[]));
    let steps = vec![pay, redo("test", &["pay"], "pay", 1)];
    let mut world = DomainHarness::new(submission(plan(steps, Vec::new())), 0, 250);
    let at = sending(&mut world, EffectClass::Irreversible);
    world.complete(0, at, success(Vec::new())).expect("the effect is confirmed");
    world.work("test", failure(FailureClass::Permanent));
    world.claim(0, "pay", "w1").expect("the round is open");
    let again = world.attempt_of("pay");
    assert_eq!(world.intend(0, &again, MAIN, EffectClass::Irreversible), Ok(false), "kept");
    world.complete(0, again, success(Vec::new())).expect("the receipt is reused");
    assert_eq!(world.header().effects_confirmed, 1);
    world.drive();
}

/// A task whose step `pay` evaluates to different requests in its first and second rounds.
fn changed_request(class: EffectClass) -> DomainHarness {
    let pay = effect(class, step("pay", &[]));
    let steps = vec![pay, redo("test", &["pay"], "pay", 1)];
    let mut submitted = submission(plan(steps, Vec::new()));
    submitted.templated.insert(id("pay"));
    let drawn = |seed: u64, round: &str| seeded_number(seed, &["pay", round]);
    let fits = |seed: &u64| {
        let (one, two) = (drawn(*seed, "1"), drawn(*seed, "2"));
        seed % 5 != 1 && one % 8 > 1 && two % 8 > 1 && one % 2 != two % 2
    };
    DomainHarness::new(submitted, (0..).find(fits).expect("a matching seed"), 250)
}

#[test]
fn a_changed_request_after_a_confirmed_effect_is_held() {
    for (class, answer, landed) in [
        (EffectClass::Irreversible, Answer::Keep, 1),
        (EffectClass::Irreversible, Answer::SendAlso, 2),
        (EffectClass::Idempotent, Answer::Keep, 1),
        (EffectClass::Idempotent, Answer::SendAlso, 2),
    ] {
        let mut world = changed_request(class);
        let first = class == EffectClass::Irreversible;
        world.claim(0, "pay", "w1").expect("the step is ready");
        let at = world.attempt_of("pay");
        if first {
            world.intend(0, &at, MAIN, class).expect("the intent is accepted");
        }
        world.complete(0, at, success(Vec::new())).expect("the effect is confirmed");
        world.work("test", failure(FailureClass::Permanent));
        assert_eq!(world.held(), [(id("pay"), HoldReason::EffectChanged)]);
        assert_eq!(world.answer(Some("pay"), answer), Ok(true));
        let sends = answer == Answer::SendAlso;
        if first || sends {
            world.claim(0, "pay", "w1").expect("the step is ready");
            let at = world.attempt_of("pay");
            if first {
                assert_eq!(world.intend(0, &at, MAIN, class), Ok(sends), "{class} {answer}");
            }
            world.complete(0, at, success(Vec::new())).expect("the effect is confirmed");
        } else {
            assert_eq!(world.status_name("pay"), "succeeded", "its handler would send");
        }
        assert_eq!(world.header().effects_confirmed, landed, "{class} {answer}");
        world.drive();
    }
}

#[test]
fn a_changed_request_waits_for_the_outcome_of_the_first() {
    let pay = redo("pay", &["draft"], "draft", 1);
    let steps = vec![step("draft", &[]), effect(EffectClass::Idempotent, pay)];
    let mut submitted = submission(plan(steps, Vec::new()));
    submitted.templated.insert(id("pay"));
    let drawn = |seed: u64, round: &str| seeded_number(seed, &["pay", round]);
    let fits = |seed: &u64| {
        let (one, two) = (drawn(*seed, "1"), drawn(*seed, "2"));
        seed % 5 != 1 && one % 8 > 1 && two % 8 > 1 && one % 2 != two % 2
    };
    let seed = (0..).find(fits).expect("a matching seed");
    for (answer, next) in [(Answer::NotHappened, "ready"), (Answer::Happened, "held")] {
        let mut world = DomainHarness::new(submitted.clone(), seed, 250);
        world.work("draft", success(Vec::new()));
        world.work("pay", failure(FailureClass::Permanent)); // the effect's outcome is unknown
        world.work("draft", success(Vec::new()));
        assert_eq!(world.held(), [(id("pay"), HoldReason::UncertainEffect)]);
        assert_eq!(world.answer(Some("pay"), answer), Ok(true));
        assert_eq!(world.status_name("pay"), next, "after {answer}");
        let changed = world.held().iter().all(|(_, why)| *why == HoldReason::EffectChanged);
        assert!(changed, "after {answer}");
        world.drive();
    }
}

#[test]
fn an_effect_retracted_before_a_hand_back_is_not_uncertain() {
    let mut world = start_task(EffectClass::Irreversible);
    let at = sending(&mut world, EffectClass::Irreversible);
    assert_eq!(world.retract(0, &at, MAIN), Ok(true));
    world
        .run(0, Command::HandBack { at, why: "draining".to_owned() })
        .expect("the report is accepted");
    assert_eq!(world.status_name("pay"), "ready");
    world.drive();
}

#[test]
fn a_success_with_an_open_named_effect_is_held() {
    let mut world = start_task(EffectClass::None);
    world.claim(0, "pay", "w1").expect("the step is ready");
    let at = world.attempt_of("pay");
    world.intend(0, &at, "mail", EffectClass::Irreversible).expect("the intent is accepted");
    world.complete(0, at, success(Vec::new())).expect("the report is accepted");
    assert_eq!(world.held(), [(id("pay"), HoldReason::UncertainEffect)]);
    world.drive();
}

#[test]
fn several_uncertain_effects_are_resolved_one_by_one() {
    let mut world = start_task(EffectClass::None);
    world.claim(0, "pay", "w1").expect("the step is ready");
    let at = world.attempt_of("pay");
    for name in ["mail", "page"] {
        world.intend(0, &at, name, EffectClass::Irreversible).expect("the intent is accepted");
    }
    fall_silent(&mut world, &at);
    let unnamed = world.answer(Some("pay"), Answer::Happened);
    assert!(matches!(unnamed, Err(CommandRejection::AnswerNotApplicable { .. })), "{unnamed:?}");
    assert_eq!(world.confirm(0, &at, "mail"), Ok(true));
    assert_eq!(world.held(), [(id("pay"), HoldReason::UncertainEffect)]);
    assert_eq!(world.answer(Some("pay"), Answer::Happened), Ok(true));
    assert_eq!(world.status_name("pay"), "ready");
    world.drive();
}

#[test]
fn a_receipt_must_match_the_intents_worker_and_name() {
    let mut world = start_task(EffectClass::Irreversible);
    let at = sending(&mut world, EffectClass::Irreversible);
    let other = Attempt { worker: "w9".to_owned().try_into().expect("a name"), ..at.clone() };
    assert!(matches!(world.confirm(0, &other, MAIN), Err(CommandRejection::EffectRejected { .. })));
    assert!(matches!(world.confirm(0, &at, "other"), Err(CommandRejection::EffectRejected { .. })));
    assert_eq!(world.confirm(0, &at, MAIN), Ok(true));
}

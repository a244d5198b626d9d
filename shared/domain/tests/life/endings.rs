//! Task holds and endings: pauses and how they are resolved, stops and deadlines.

use crate::model::harness::DomainHarness;
use crate::model::plans::{id, plan, step, submission};
use crate::scenarios::{ROOM, broken, done, expire, start_task, with};
use standfast_domain::error::CommandRejection;
use standfast_domain::plan::{Deadline, DeadlineAction, OnFailure, TimeSpec};
use standfast_domain::rules::{Command, TimerKind};
use standfast_domain::state::hold::Answer;
use standfast_domain::state::index::TIMERS;
use standfast_domain::state::record::{Key, Record, TaskOutcome, TaskState};
use standfast_domain::time::Span;

#[test]
fn a_held_step_of_an_ending_task_accepts_only_stop() {
    let mut world = start_task(vec![step("a", &[]), step("b", &[])]);
    world.work("a", broken());
    assert_eq!(world.claim(0, "b", "w1"), Ok(true));
    assert_eq!(world.stop(), Ok(true));
    for answer in [Answer::Retry, Answer::Skip] {
        let said = world.answer(Some("a"), answer);
        assert!(matches!(said, Err(CommandRejection::AnswerNotApplicable { .. })), "{said:?}");
    }
    assert_eq!(world.answer(Some("a"), Answer::Stop), Ok(false));
    world.drive();
    assert_eq!(world.header().state, TaskState::Cancelled);
}

#[test]
fn answering_a_step_does_not_lift_the_deadlines_pause() {
    let mut submitted = submission(plan(vec![step("a", &[])], Vec::new()));
    let when = TimeSpec::In(Span::from_secs(5));
    submitted.plan.deadline = Some(Deadline { when, then: DeadlineAction::Pause });
    let mut world = DomainHarness::new(submitted, 0, ROOM);
    world.work("a", broken());
    world.pass(6);
    assert_eq!(world.fire(None, TimerKind::Deadline), Ok(true));
    assert_eq!(world.answer(Some("a"), Answer::Retry), Ok(true));
    assert_eq!(world.header().task_holds, 1);
    world.drive();
}

#[test]
fn step_and_deadline_pauses_are_resolved_separately() {
    let pausing = with(OnFailure::Pause, step("a", &[]));
    let mut submitted = submission(plan(vec![pausing], Vec::new()));
    let when = TimeSpec::In(Span::from_secs(5));
    submitted.plan.deadline = Some(Deadline { when, then: DeadlineAction::Pause });
    let held_by = |world: &mut DomainHarness| match world.store.load(&Key::Gate).0 {
        Some(Record::Gate(gate)) => gate.holds.into_iter().map(|hold| hold.by).collect(),
        _ => Vec::new(),
    };
    for at_step in [true, false] {
        let mut world = DomainHarness::new(submitted.clone(), 0, ROOM);
        assert_eq!(world.claim(0, "a", "w1"), Ok(true));
        world.pass(6);
        assert_eq!(world.fire(None, TimerKind::Deadline), Ok(true));
        let at = world.attempt_of("a");
        assert_eq!(world.complete(0, at, broken()), Ok(true));
        assert_eq!(held_by(&mut world), [None, Some(id("a"))]);
        let answered = at_step.then_some("a");
        assert_eq!(world.answer(answered, Answer::Retry), Ok(true));
        assert_eq!(held_by(&mut world), [(!at_step).then(|| id("a"))]);
        assert_eq!(world.header().state, TaskState::Blocked);
        assert_eq!(world.answer((!at_step).then_some("a"), Answer::Retry), Ok(true));
        assert_eq!(world.header().task_holds, 0);
        world.drive();
    }
}

#[test]
fn an_answer_to_one_pausing_step_leaves_the_pause_of_another() {
    let pausing = |name| with(OnFailure::Pause, step(name, &[]));
    let mut world = start_task(vec![pausing("a"), pausing("b")]);
    assert_eq!(world.claim(0, "b", "w1"), Ok(true));
    world.work("a", broken());
    let b = world.attempt_of("b");
    assert_eq!(world.complete(0, b, broken()), Ok(true));
    assert_eq!(world.answer(Some("a"), Answer::Skip), Ok(true));
    assert_eq!((world.header().task_holds, world.header().state), (1, TaskState::Blocked));
    assert_eq!(world.answer(Some("b"), Answer::Retry), Ok(true));
    assert_eq!((world.header().task_holds, world.status_name("b")), (0, "ready"));
    world.drive();
}

#[test]
fn several_steps_that_pause_their_task_are_answered_one_by_one() {
    let pausing = |name| with(OnFailure::Pause, step(name, &[]));
    let mut world = start_task(vec![pausing("a"), pausing("b"), step("c", &[])]);
    assert_eq!(world.claim(0, "b", "w1"), Ok(true));
    assert_eq!(world.claim(0, "c", "w2"), Ok(true));
    world.work("a", broken());
    let (b, c) = (world.attempt_of("b"), world.attempt_of("c"));
    assert_eq!(world.complete(0, c, done()), Ok(true)); // a running branch finishes
    assert_eq!(world.complete(0, b, broken()), Ok(true));
    assert_eq!(world.answer(None, Answer::Retry), Ok(true));
    assert_eq!(world.held().len(), 2);
    assert_eq!(world.answer(Some("a"), Answer::Retry), Ok(true));
    assert_eq!(world.answer(Some("b"), Answer::Skip), Ok(true));
    world.work("a", done());
    world.drive();
    assert_eq!(world.header().state, TaskState::Completed);
}

#[test]
fn a_paused_task_that_fails_still_runs_its_finally_steps() {
    let steps = vec![with(OnFailure::Pause, step("a", &[])), with(OnFailure::Fail, step("b", &[]))];
    let mut world = DomainHarness::new(submission(plan(steps, vec![step("f", &[])])), 0, ROOM);
    assert_eq!(world.claim(0, "b", "w1"), Ok(true));
    world.work("a", broken());
    assert_eq!(world.header().state, TaskState::Blocked);
    let at = world.attempt_of("b");
    assert_eq!(world.complete(0, at, broken()), Ok(true));
    world.sweep_all();
    world.work("f", done());
    assert_eq!(world.header().state, TaskState::Failed);
    world.drive();
}

#[test]
fn a_skipped_check_leaves_no_hold_behind() {
    let mut submitted = submission(plan(vec![step("a", &[])], vec![step("f", &[])]));
    let when = TimeSpec::In(Span::from_secs(5));
    submitted.plan.deadline = Some(Deadline { when, then: DeadlineAction::Pause });
    let mut world = DomainHarness::new(submitted, 1, ROOM); // this seed fails `complete_when`
    world.work("a", done());
    world.pass(6);
    assert_eq!(world.fire(None, TimerKind::Deadline), Ok(true));
    assert_eq!(world.header().task_holds, 2);
    assert_eq!(world.answer(None, Answer::Skip), Ok(true));
    world.work("f", done());
    assert_eq!(world.header().state, TaskState::Completed);
}

#[test]
fn a_stop_turns_a_failing_task_into_a_cancelled_one() {
    let mut world = start_task(vec![with(OnFailure::Fail, step("a", &[])), step("b", &[])]);
    assert_eq!(world.claim(0, "b", "w1"), Ok(true));
    world.work("a", broken());
    assert_eq!(world.stop(), Ok(true));
    world.drive();
    assert_eq!(world.header().state, TaskState::Cancelled);
}

#[test]
fn a_repeated_stop_during_finally_changes_nothing() {
    let mut world =
        DomainHarness::new(submission(plan(vec![step("a", &[])], vec![step("f", &[])])), 0, ROOM);
    assert_eq!(world.stop(), Ok(true));
    world.sweep_all();
    assert_eq!(world.stop(), Ok(false));
    world.work("f", done());
    assert_eq!(world.header().state, TaskState::Cancelled);
}

#[test]
fn a_stop_is_rejected_once_the_outcome_is_decided() {
    for (outcome, ending) in [(done(), TaskOutcome::Completed), (broken(), TaskOutcome::Failed)] {
        let steps = vec![with(OnFailure::Fail, step("a", &[]))];
        let mut world = DomainHarness::new(submission(plan(steps, vec![step("f", &[])])), 0, ROOM);
        world.work("a", outcome);
        world.sweep_all();
        for _ in 0..2 {
            assert_eq!(world.stop(), Err(CommandRejection::OutcomeDecided(ending)));
        }
        world.work("f", done());
        assert!(matches!(world.stop(), Err(CommandRejection::TaskEnded(_))));
        world.drive();
    }
}

#[test]
fn a_deadline_does_not_apply_once_the_outcome_is_decided() {
    let due = |world: &DomainHarness| world.store.members(TIMERS).len();
    for (fails, then) in [(false, false), (true, false), (false, true)] {
        let steps = vec![with(OnFailure::Fail, step("a", &[])), step("b", &[])];
        let mut submitted = submission(plan(steps, vec![step("f", &[])]));
        let when = TimeSpec::In(Span::from_secs(5));
        submitted.plan.deadline = Some(Deadline { when, then: DeadlineAction::Fail });
        let mut world = DomainHarness::new(submitted, 0, ROOM);
        assert_eq!(world.claim(0, "b", "w2"), Ok(true));
        assert_eq!(due(&world), 1);
        let at = world.attempt_of("b");
        match then {
            true => assert_eq!(world.stop(), Ok(true)),
            false => world.work("a", if fails { broken() } else { done() }),
        }
        if fails || then {
            assert_eq!(due(&world), 0, "the task is closing");
        }
        assert_eq!(world.complete(0, at, done()), Ok(true));
        world.sweep_all();
        assert_eq!(due(&world), 0, "`finally` runs");
        world.pass(6);
        assert_eq!(world.fire(None, TimerKind::Deadline), Ok(false));
        world.work("f", done());
        assert!(world.header().state.is_final());
        world.drive();
    }
}

#[test]
fn handed_back_and_expired_attempts_do_not_restart_after_a_stop() {
    for stops in [0, 1] {
        let mut world = start_task(vec![step("a", &[]), step("b", &[])]);
        assert_eq!(world.claim(1, "b", "w2"), Ok(true));
        assert_eq!(world.claim(0, "a", "w1"), Ok(true));
        assert_eq!(world.stop_in(stops), Ok(true)); // the other process's cache is stale
        let at = world.attempt_of("a");
        let hand_back = Command::HandBack { at, why: String::new() };
        if stops == 0 {
            expire(&mut world, "b", true);
        }
        assert_eq!(world.run(0, hand_back), Ok(true));
        if stops == 1 {
            assert_eq!(world.header().state, TaskState::Cancelling);
            expire(&mut world, "b", true);
        }
        world.sweep_all();
        assert_eq!(world.header().state, TaskState::Cancelled);
        world.drive();
    }
}

#[test]
fn a_task_does_not_end_while_another_process_holds_a_claim() {
    let mut world = start_task(vec![step("a", &[])]);
    assert_eq!(world.claim(0, "a", "w1"), Ok(true));
    let at = world.attempt_of("a");
    assert_eq!(world.run(0, Command::HandBack { at, why: String::new() }), Ok(true));
    assert_eq!(world.claim(1, "a", "w2"), Ok(true)); // process 0 has cached the absent claim
    assert_eq!(world.stop(), Ok(true));
    world.settle(0);
    assert_eq!(world.header().state, TaskState::Cancelling);
    world.drive();
}

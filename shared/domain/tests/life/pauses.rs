//! Pauses: nothing new starts, and the task's relative timers are suspended.

use crate::model::harness::{DomainHarness, seeded_number};
use crate::model::plans::{id, plan, step, submission};
use crate::scenarios::{ROOM, broken, done, start_task, with};
use serde_json::json;
use standfast_domain::error::CommandRejection;
use standfast_domain::plan::{
    Deadline, DeadlineAction, OnFailure, StepPlan, TimeSpec, Timeouts, Uses,
};
use standfast_domain::rules::TimerKind;
use standfast_domain::state::event::Change;
use standfast_domain::state::hold::{Answer, HoldReason};
use standfast_domain::state::index::{TIMERS, TimerEntry};
use standfast_domain::state::record::{Key, Record, TaskState};
use standfast_domain::time::{Span, Time};

fn deadline(when: TimeSpec, then: DeadlineAction) -> DomainHarness {
    let mut submitted = submission(plan(vec![step("a", &[])], Vec::new()));
    submitted.plan.deadline = Some(Deadline { when, then });
    DomainHarness::new(submitted, 0, ROOM)
}

fn due(world: &DomainHarness, kind: TimerKind) -> Option<Time> {
    let members = world.store.members(TIMERS);
    let mut timers = members.iter().filter_map(|member| TimerEntry::parse(member));
    timers.find(|timer| timer.kind == kind).map(|timer| timer.due)
}

/// A task whose step has a total timeout of 10 s.
fn total() -> DomainHarness {
    let timeout = Timeouts { total: Some(Span::from_secs(10)), ..Timeouts::default() };
    start_task(vec![StepPlan { timeout, ..step("a", &[]) }])
}

#[test]
fn a_pause_blocks_new_attempts_and_lets_running_ones_continue() {
    let mut world = start_task(vec![step("a", &[]), step("b", &["a"])]);
    assert_eq!(world.claim(0, "a", "w1"), Ok(true));
    assert_eq!(world.pause(), Ok(true));
    assert_eq!(world.header().state, TaskState::Blocked);
    let at = world.attempt_of("a");
    assert_eq!(world.complete(0, at, done()), Ok(true));
    assert_eq!(world.status_name("b"), "ready");
    let said = world.claim(0, "b", "w1");
    assert!(matches!(said, Err(CommandRejection::NotClaimable { .. })), "{said:?}");
    assert_eq!(world.resume(), Ok(true));
    assert_eq!(world.claim(0, "b", "w1"), Ok(true));
    world.drive();
}

#[test]
fn pause_and_resume_are_idempotent() {
    let mut world = start_task(vec![step("a", &[])]);
    assert_eq!(world.resume(), Ok(false));
    assert_eq!(world.pause(), Ok(true));
    assert_eq!(world.pause(), Ok(false));
    assert_eq!(world.header().task_holds, 1);
    assert_eq!(world.resume(), Ok(true));
    assert_eq!(world.resume(), Ok(false));
    world.drive();
}

#[test]
fn answering_retry_resumes_a_paused_task() {
    let mut world = start_task(vec![step("a", &[])]);
    assert_eq!(world.pause(), Ok(true));
    assert_eq!(world.answer(None, Answer::Retry), Ok(true));
    assert_eq!((world.header().task_holds, world.header().paused), (0, false));
    world.drive();
}

#[test]
fn resuming_leaves_a_step_held_whose_failure_had_paused_the_task() {
    let mut world = start_task(vec![with(OnFailure::Pause, step("a", &[])), step("b", &[])]);
    world.work("a", broken());
    assert_eq!(world.resume(), Ok(true));
    assert_eq!(world.held(), [(id("a"), HoldReason::Failures)]);
    world.work("b", done());
    world.drive();
}

#[test]
fn an_ending_or_ended_task_cannot_be_paused() {
    let mut world =
        DomainHarness::new(submission(plan(vec![step("a", &[])], vec![step("f", &[])])), 0, ROOM);
    assert_eq!(world.stop(), Ok(true));
    assert_eq!(world.pause(), Err(CommandRejection::TaskEnding(TaskState::Cancelling)));
    world.sweep_all();
    assert_eq!(world.resume(), Err(CommandRejection::TaskEnding(TaskState::Cancelling)));
    world.work("f", done());
    assert_eq!(world.pause(), Err(CommandRejection::TaskEnded(TaskState::Cancelled)));
}

#[test]
fn a_stop_ends_a_pause() {
    let mut world = start_task(vec![step("a", &[])]);
    assert_eq!(world.pause(), Ok(true));
    assert_eq!(world.stop(), Ok(true));
    world.drive();
    assert_eq!((world.header().state, world.header().paused), (TaskState::Cancelled, false));
}

#[test]
fn a_pause_suspends_a_relative_deadline() {
    let mut world = deadline(TimeSpec::In(Span::from_secs(60)), DeadlineAction::Fail);
    let first = due(&world, TimerKind::Deadline).expect("it has a deadline");
    world.pass(50);
    assert_eq!(world.pause(), Ok(true));
    assert_eq!(due(&world, TimerKind::Deadline), None);
    world.pass(100);
    assert_eq!(world.fire(None, TimerKind::Deadline), Ok(false), "it is paused");
    assert_eq!(world.resume(), Ok(true));
    assert_eq!(due(&world, TimerKind::Deadline), Some(first.after(Span::from_secs(100))));
    world.pass(9);
    assert_eq!(world.fire(None, TimerKind::Deadline), Ok(false), "one second is left");
    world.pass(1);
    assert_eq!(world.fire(None, TimerKind::Deadline), Ok(true));
    world.drive();
    assert_eq!(world.header().state, TaskState::Failed);
}

#[test]
fn an_absolute_deadline_is_not_postponed_and_fires_on_resume() {
    let at = Time(1_000_000).after(Span::from_secs(60));
    let mut world = deadline(TimeSpec::At(at), DeadlineAction::Stop);
    assert_eq!(world.pause(), Ok(true));
    world.pass(100);
    assert_eq!(world.fire(None, TimerKind::Deadline), Ok(false), "it is paused");
    assert_eq!(world.resume(), Ok(true));
    assert_eq!(due(&world, TimerKind::Deadline), Some(at));
    assert_eq!(world.fire(None, TimerKind::Deadline), Ok(true));
    world.drive();
    assert_eq!(world.header().state, TaskState::Cancelled);
}

#[test]
fn a_pause_suspends_the_total_timeout() {
    let mut world = total();
    world.pass(4);
    assert_eq!(world.pause(), Ok(true));
    world.pass(100);
    assert_eq!(world.fire(Some("a"), TimerKind::GiveUp), Ok(true), "the timer is suspended");
    assert!(matches!(world.history_checker.history.last(), Some(Change::TimerSuspended { .. })));
    assert_eq!(world.status_name("a"), "ready");
    assert_eq!(world.resume(), Ok(true));
    world.pass(5);
    assert_eq!(world.claim(0, "a", "w1"), Ok(true), "a second is left");
    let claim = world.claim_of("a").expect("the step is claimed");
    assert_eq!(claim.ends_at.since(world.now), Span::from_secs(1));
    world.drive();
}

#[test]
fn the_total_timeout_fires_after_its_remaining_time() {
    let mut world = total();
    world.pass(4);
    assert_eq!(world.pause(), Ok(true));
    world.pass(100);
    assert_eq!(world.resume(), Ok(true));
    world.pass(5);
    assert_eq!(world.fire(Some("a"), TimerKind::GiveUp), Ok(true));
    assert_eq!(world.status_name("a"), "ready");
    assert_eq!(due(&world, TimerKind::GiveUp), Some(world.now.after(Span::from_secs(1))));
    world.pass(1);
    assert_eq!(world.fire(Some("a"), TimerKind::GiveUp), Ok(true));
    assert_eq!(world.held(), [(id("a"), HoldReason::Failures)]);
    world.drive();
}

#[test]
fn a_timer_that_comes_due_in_a_long_pause_costs_one_commit_and_is_not_late() {
    let mut world = total();
    world.pass(9);
    assert_eq!(world.pause(), Ok(true));
    world.pass(60);
    assert_eq!(world.fire(Some("a"), TimerKind::GiveUp), Ok(true));
    assert_eq!(due(&world, TimerKind::GiveUp), None);
    assert_eq!(world.fire(Some("a"), TimerKind::GiveUp), Ok(false), "a stale index entry");
    world.pass(7 * 24 * 60 * 60);
    assert_eq!(world.resume(), Ok(true));
    assert_eq!(due(&world, TimerKind::GiveUp), Some(world.now.after(Span::from_secs(1))));
    world.drive();
}

#[test]
fn resuming_reschedules_many_timers_over_several_commits() {
    let timeout = Timeouts { total: Some(Span::from_secs(10)), ..Timeouts::default() };
    let names: Vec<String> = (0..230).map(|n| format!("s{n}")).collect();
    let mut world =
        start_task(names.iter().map(|name| StepPlan { timeout, ..step(name, &[]) }).collect());
    world.sweep_all();
    assert_eq!(world.pause(), Ok(true));
    world.pass(100);
    for name in &names {
        assert_eq!(world.fire(Some(name), TimerKind::GiveUp), Ok(true));
    }
    assert_eq!(world.header().suspended_timers, 230);
    assert_eq!(world.resume(), Ok(true));
    world.sweep_all();
    assert_eq!((world.header().suspended_timers, world.store.members(TIMERS).len()), (0, 230));
    world.drive();
}

/// A task with a timer step that waits `for` a duration or `until` a time.
fn waiting(with: serde_json::Value) -> DomainHarness {
    let wait = StepPlan { uses: Uses::Timer, with, ..step("a", &[]) };
    let long = |seed: &u64| seeded_number(*seed, &["a", "1"]) % 30 > 15;
    let seed = (0..).find(|seed| long(seed) && seed % 5 != 1).expect("a seed with a long wait");
    DomainHarness::new(submission(plan(vec![wait], Vec::new())), seed, ROOM)
}

#[test]
fn a_pause_suspends_for_timers_but_not_until_timers() {
    for (with, still) in [(json!({ "for": "20s" }), true), (json!({ "until": "x" }), false)] {
        let mut world = waiting(with);
        let first = due(&world, TimerKind::Hold).expect("the timer is set");
        world.pass(3);
        assert_eq!(world.pause(), Ok(true));
        world.pass(1000);
        assert_eq!(world.fire(Some("a"), TimerKind::Hold), Ok(true));
        assert_eq!(world.status_name("a") == "held", still);
        assert_eq!(world.resume(), Ok(true));
        if still {
            let left = first.after(Span::from_secs(1000));
            assert_eq!(due(&world, TimerKind::Hold), Some(left));
            world.now = left;
            assert_eq!(world.fire(Some("a"), TimerKind::Hold), Ok(true));
            assert_eq!(world.status_name("a"), "succeeded");
        }
        world.drive();
    }
}

#[test]
fn a_verification_hold_does_not_suspend_timers() {
    let mut submitted = submission(plan(vec![step("a", &[])], Vec::new()));
    let when = TimeSpec::In(Span::from_secs(60));
    submitted.plan.deadline = Some(Deadline { when, then: DeadlineAction::Stop });
    let mut world = DomainHarness::new(submitted, 1, ROOM); // this seed fails `complete_when`
    world.work("a", done());
    assert_eq!(world.header().task_holds, 1);
    assert!(due(&world, TimerKind::Deadline).is_some());
    match world.store.load(&Key::Gate).0 {
        Some(Record::Gate(gate)) => assert_eq!(gate.paused_at, None),
        other => panic!("{other:?}"),
    }
    world.drive();
}

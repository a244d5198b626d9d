//! Stop modes, and undoing confirmed effects.

use crate::model::drive::success;
use crate::model::harness::DomainHarness;
use crate::model::plans::{effect, id, plan, step, submission, undo};
use crate::scenarios::{ROOM, broken, done, expire, start_task};
use standfast_domain::amounts::Amounts;
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::StepId;
use standfast_domain::plan::{Deadline, DeadlineAction, Retry, StepPlan, TimeSpec};
use standfast_domain::rules::{Command, TimerKind, UNDO_ALLOWANCE};
use standfast_domain::state::event::Change;
use standfast_domain::state::hold::{Answer, HoldReason};
use standfast_domain::state::outcome::FailureClass;
use standfast_domain::state::record::{
    EffectClass, EffectStatus, Phase, StopMode, TaskOutcome, TaskState,
};
use standfast_domain::time::Span;

const MAIN: &str = "main";

/// A step with an irreversible effect and an undo.
fn sends(name: &str, needs: &[&str]) -> StepPlan {
    undo(effect(EffectClass::Irreversible, step(name, needs)))
}

fn chain(names: &[&str]) -> Vec<StepPlan> {
    let need = |n: usize| names[n.saturating_sub(1)..n].to_vec();
    names.iter().enumerate().map(|(n, name)| sends(name, &need(n))).collect()
}

/// Runs a step and confirms its effect.
fn confirm_effect(world: &mut DomainHarness, name: &str) {
    assert_eq!(world.claim(0, name, "w1"), Ok(true), "`{name}` is claimed");
    let at = world.attempt_of(name);
    assert_eq!(world.intend(0, &at, MAIN, EffectClass::Irreversible), Ok(true));
    assert_eq!(world.complete(0, at, done()), Ok(true));
}

/// A task whose steps `names` have confirmed their effects in order, with one step left to run.
fn task_with_confirmed(names: &[&str]) -> DomainHarness {
    let mut steps = chain(names);
    steps.push(step("rest", &names[names.len() - 1..]));
    let mut world = start_task(steps);
    names.iter().for_each(|name| confirm_effect(&mut world, name));
    world
}

/// Lists the undos that were added, in order.
fn undone(world: &DomainHarness) -> Vec<String> {
    let added = world.history_checker.history.iter().filter_map(|change| match change {
        Change::UndoAdded { step, .. } => Some(step.to_string()),
        _ => None,
    });
    added.collect()
}

/// Lists the undos that a worker may claim.
fn undoing(world: &DomainHarness) -> Vec<StepId> {
    world.ready().into_iter().filter(|step| step.undo_target().is_some()).collect()
}

fn stop(world: &mut DomainHarness, mode: StopMode) {
    assert_eq!(world.stop_as(mode), Ok(true));
    world.sweep_all();
}

fn uncertain(world: &mut DomainHarness, name: &str) {
    assert_eq!(world.claim(0, name, "w1"), Ok(true));
    let at = world.attempt_of(name);
    assert_eq!(world.intend(0, &at, MAIN, EffectClass::Irreversible), Ok(true));
    world.pass(60);
    let (step, attempt) = (at.step, at.attempt);
    assert_eq!(world.run(1, Command::ExpireClaim { step, attempt, proven: false }), Ok(true));
}

fn happened(world: &mut DomainHarness, name: &str) {
    assert_eq!(world.answer(Some(name), Answer::Happened), Ok(true));
}

#[test]
fn a_drain_lets_attempts_finish_but_starts_no_dependents() {
    let mut world = start_task(vec![sends("a", &[]), step("b", &["a"])]);
    assert_eq!(world.claim(0, "a", "w1"), Ok(true));
    let at = world.attempt_of("a");
    stop(&mut world, StopMode::Drain);
    assert_eq!(world.intend(0, &at, MAIN, EffectClass::Irreversible), Ok(true));
    assert_eq!(world.complete(0, at, done()), Ok(true));
    assert_eq!(world.status_name("a"), "succeeded");
    world.drive();
    assert_eq!((world.status_name("b"), world.header().effects_confirmed), ("pending", 1));
    assert_eq!(world.header().state, TaskState::Cancelled);
}

#[test]
fn a_drained_attempt_that_fails_is_cancelled_and_never_tried_again() {
    let again = Retry { max_attempts: 3, ..Retry::default() };
    let mut world = start_task(vec![StepPlan { retry: again, ..step("a", &[]) }]);
    assert_eq!(world.claim(0, "a", "w1"), Ok(true));
    stop(&mut world, StopMode::Drain);
    let at = world.attempt_of("a");
    assert_eq!(world.complete(0, at, broken()), Ok(true));
    let class = world.history_checker.history.iter().rev().find_map(|change| match change {
        Change::AttemptFailed { class, .. } => Some(*class),
        _ => None,
    });
    assert_eq!(class, Some(FailureClass::Cancelled));
    world.drive();
    assert_eq!(world.header().attempts, 1);
}

#[test]
fn a_halt_rejects_an_intent_and_ends_the_attempt_immediately() {
    let mut world = start_task(vec![sends("a", &[])]);
    assert_eq!(world.claim(0, "a", "w1"), Ok(true));
    let at = world.attempt_of("a");
    assert_eq!(world.stop_as(StopMode::Undo), Ok(true));
    assert_eq!(world.intend(0, &at, MAIN, EffectClass::Irreversible), Ok(true));
    assert_eq!(world.claim_of("a"), None);
    world.drive();
    assert_eq!(undone(&world), Vec::<String>::new());
}

#[test]
fn confirmed_effects_are_undone_sequentially_in_reverse_order() {
    let mut world = task_with_confirmed(&["a", "b", "c"]);
    stop(&mut world, StopMode::Undo);
    for (run, others) in [("c~undo-3", 0), ("b~undo-2", 1), ("a~undo-1", 2)] {
        assert_eq!(undoing(&world), [id(run)]);
        assert_eq!(world.header().state, TaskState::Cancelling);
        assert_eq!(undone(&world).len(), others + 1);
        world.work(run, done());
    }
    world.sweep_all();
    assert_eq!(world.header().state, TaskState::Cancelled);
    assert_eq!((world.header().undos, world.header().undo_top), (3, 0));
    world.drive();
}

#[test]
fn an_undo_runs_in_the_new_epoch_and_before_the_finally_steps() {
    let steps = vec![sends("a", &[]), step("b", &["a"])];
    let mut world = DomainHarness::new(submission(plan(steps, vec![step("f", &[])])), 0, ROOM);
    confirm_effect(&mut world, "a");
    stop(&mut world, StopMode::Undo);
    assert_eq!((world.status_name("f"), undoing(&world)), ("pending", vec![id("a~undo-1")]));
    assert_eq!(world.claim(0, "a~undo-1", "w1"), Ok(true));
    assert_eq!(world.claim_of("a~undo-1").expect("it was claimed").epoch, 2);
    let at = world.attempt_of("a~undo-1");
    assert_eq!(world.complete(0, at, done()), Ok(true));
    assert_eq!(world.status_name("f"), "ready");
    world.work("f", done());
    assert_eq!(world.header().state, TaskState::Cancelled);
}

#[test]
fn a_halt_and_a_drain_undo_nothing() {
    for mode in [StopMode::Halt, StopMode::Drain] {
        let mut world = task_with_confirmed(&["a"]);
        stop(&mut world, mode);
        assert_eq!(world.header().state, TaskState::Cancelled);
        assert_eq!((undone(&world).len(), world.header().effects_confirmed), (0, 1));
    }
}

#[test]
fn effects_without_an_undo_are_left_in_place() {
    let bare = effect(EffectClass::Irreversible, step("b", &["a"]));
    let mut world = start_task(vec![sends("a", &[]), bare, step("c", &["b"])]);
    confirm_effect(&mut world, "a");
    confirm_effect(&mut world, "b");
    stop(&mut world, StopMode::Undo);
    world.drive();
    assert_eq!(undone(&world), ["a~undo-1"]);
    assert_eq!((world.header().effects_confirmed, world.header().confirmations), (2, 1));
}

#[test]
fn a_failed_undo_blocks_the_others_until_an_operator_resolves_it() {
    for answer in [Answer::Skip, Answer::Retry] {
        let mut world = task_with_confirmed(&["a", "b", "c", "d", "e"]);
        stop(&mut world, StopMode::Undo);
        world.work("e~undo-5", done());
        world.work("d~undo-4", done());
        world.work("c~undo-3", broken());
        assert_eq!(world.held(), [(id("c~undo-3"), HoldReason::UndoFailed)]);
        assert_eq!(world.header().state, TaskState::Cancelling);
        assert_eq!((undoing(&world), undone(&world).len()), (Vec::<StepId>::new(), 3));
        assert_eq!(world.answer(Some("c~undo-3"), answer), Ok(true));
        if answer == Answer::Retry {
            world.work("c~undo-3", done());
        }
        world.work("b~undo-2", done());
        world.work("a~undo-1", done());
        world.sweep_all();
        assert_eq!(world.header().state, TaskState::Cancelled);
        world.drive();
    }
}

#[test]
fn an_undo_gets_three_attempts_within_the_allowance() {
    let again = Retry { max_attempts: 3, backoff: Span::from_secs(1), ..Retry::default() };
    let mut plan_of_a = sends("a", &[]);
    plan_of_a.undo.as_mut().expect("the step has an undo").retry = again;
    let mut world = start_task(vec![plan_of_a, step("b", &["a"])]);
    confirm_effect(&mut world, "a");
    stop(&mut world, StopMode::Undo);
    for attempt in 1..=3 {
        assert_eq!(world.attempt_number("a~undo-1"), attempt);
        world.work("a~undo-1", crate::model::drive::failure(FailureClass::Retryable));
        world.pass(5);
        let _ = world.fire(Some("a~undo-1"), TimerKind::Retry).expect("timers are never rejected");
    }
    assert_eq!(world.held(), [(id("a~undo-1"), HoldReason::UndoFailed)]);
    world.drive();
}

#[test]
fn an_exhausted_undo_allowance_holds_until_a_retry_resets_it() {
    let mut world = task_with_confirmed(&["a", "b"]);
    stop(&mut world, StopMode::Undo);
    world.now = world.now.after(UNDO_ALLOWANCE);
    assert_eq!(world.fire(Some("b~undo-2"), TimerKind::GiveUp), Ok(true));
    assert_eq!(world.held(), [(id("b~undo-2"), HoldReason::UndoFailed)]);
    world.pass(100_000);
    assert_eq!(world.answer(Some("b~undo-2"), Answer::Retry), Ok(true));
    world.work("b~undo-2", done());
    world.pass(UNDO_ALLOWANCE.0 / 1000 - 1);
    assert_eq!(world.claim(0, "a~undo-1", "w1"), Ok(true), "one second of allowance is left");
    let claim = world.claim_of("a~undo-1").expect("the step is claimed");
    assert_eq!(claim.ends_at.since(world.now), Span::from_secs(1));
    world.drive();
}

#[test]
fn a_passed_deadline_does_not_block_undos() {
    let mut submitted = submission(plan(vec![sends("a", &[]), step("b", &["a"])], Vec::new()));
    let when = TimeSpec::In(Span::from_secs(60));
    submitted.plan.deadline = Some(Deadline { when, then: DeadlineAction::Pause });
    let mut world = DomainHarness::new(submitted, 0, ROOM);
    confirm_effect(&mut world, "a");
    world.pass(61);
    assert_eq!(world.fire(None, TimerKind::Deadline), Ok(true));
    stop(&mut world, StopMode::Undo);
    world.work("a~undo-1", done());
    world.drive();
    assert_eq!(world.header().state, TaskState::Cancelled);
}

#[test]
fn an_undo_whose_claim_expires_after_sending_is_uncertain() {
    for (answer, sends_again) in [(Answer::Happened, false), (Answer::NotHappened, true)] {
        let mut first = sends("a", &[]);
        first.undo.as_mut().expect("the step has an undo").effect = first.effect.clone();
        let mut world = start_task(vec![first, step("b", &["a"])]);
        confirm_effect(&mut world, "a");
        stop(&mut world, StopMode::Undo);
        uncertain(&mut world, "a~undo-1");
        assert_eq!(world.held(), [(id("a~undo-1"), HoldReason::UncertainEffect)]);
        assert_eq!(world.header().state, TaskState::Cancelling);
        assert!(matches!(
            world.answer(Some("a~undo-1"), Answer::Stop),
            Err(CommandRejection::AnswerNotApplicable { .. })
        ));
        assert_eq!(world.answer(Some("a~undo-1"), answer), Ok(true));
        assert_eq!(world.claim(0, "a~undo-1", "w2"), Ok(true));
        let at = world.attempt_of("a~undo-1");
        let intends = world.intend(0, &at, MAIN, EffectClass::Irreversible);
        assert_eq!(intends, Ok(sends_again), "a stored receipt prevents a resend");
        assert_eq!(world.complete(0, at, done()), Ok(true));
        world.drive();
        assert_eq!(undone(&world), ["a~undo-1"]);
    }
}

#[test]
fn an_undo_whose_worker_dies_is_taken_over() {
    let mut first = sends("a", &[]);
    first.undo.as_mut().expect("the step has an undo").retry.max_attempts = 2;
    let mut world = start_task(vec![first, step("b", &["a"])]);
    confirm_effect(&mut world, "a");
    stop(&mut world, StopMode::Undo);
    assert_eq!(world.claim(0, "a~undo-1", "w1"), Ok(true));
    let old = world.attempt_of("a~undo-1");
    expire(&mut world, "a~undo-1", true);
    world.pass(5);
    world.fire(Some("a~undo-1"), TimerKind::Retry).expect("timers are never rejected");
    world.work("a~undo-1", done());
    assert!(matches!(world.complete(0, old, done()), Err(CommandRejection::Fenced { .. })));
    world.drive();
}

#[test]
fn an_uncertain_effect_does_not_block_a_stop() {
    for mode in StopMode::ALL {
        let mut world = start_task(vec![sends("a", &[]), step("b", &["a"])]);
        uncertain(&mut world, "a");
        stop(&mut world, mode);
        assert_eq!(world.header().state, TaskState::Cancelled);
        assert_eq!(world.header().effects_unresolved, 1);
        happened(&mut world, "a");
        assert_eq!((world.header().effects_unresolved, world.header().effects_confirmed), (0, 1));
        assert_eq!(undone(&world), Vec::<String>::new(), "confirmed after the task ended");
        world.drive();
    }
}

#[test]
fn an_effect_confirmed_during_the_undos_is_undone_next() {
    let mut world = start_task(vec![sends("a", &[]), sends("b", &["a"]), sends("c", &["a"])]);
    confirm_effect(&mut world, "a");
    confirm_effect(&mut world, "b");
    uncertain(&mut world, "c");
    stop(&mut world, StopMode::Undo);
    assert_eq!(world.claim(0, "b~undo-2", "w1"), Ok(true));
    happened(&mut world, "c");
    let at = world.attempt_of("b~undo-2");
    assert_eq!(undone(&world).len(), 1, "undos run sequentially");
    assert_eq!(world.complete(0, at, done()), Ok(true));
    world.work("c~undo-3", done());
    world.work("a~undo-1", done());
    world.drive();
    assert_eq!(undone(&world), ["b~undo-2", "c~undo-3", "a~undo-1"]);
}

#[test]
fn an_effect_confirmed_during_finally_is_undone_afterwards() {
    let steps = vec![sends("a", &[]), step("b", &["a"])];
    let mut world = DomainHarness::new(submission(plan(steps, vec![step("f", &[])])), 0, ROOM);
    uncertain(&mut world, "a");
    stop(&mut world, StopMode::Undo);
    assert_eq!(world.claim(0, "f", "w1"), Ok(true));
    happened(&mut world, "a");
    let at = world.attempt_of("f");
    assert_eq!(world.complete(0, at, done()), Ok(true));
    world.work("a~undo-1", done());
    assert_eq!(world.header().state, TaskState::Cancelled);
    assert_eq!(world.header().finally_open, 0);
    world.drive();
}

#[test]
fn an_effect_confirmed_after_the_stop_is_undone() {
    let mut world = start_task(vec![sends("a", &[]), step("b", &["a"])]);
    assert_eq!(world.claim(0, "a", "w1"), Ok(true));
    let at = world.attempt_of("a");
    assert_eq!(world.intend(0, &at, MAIN, EffectClass::Irreversible), Ok(true));
    assert_eq!(world.stop_as(StopMode::Undo), Ok(true));
    assert_eq!(world.complete(0, at, done()), Ok(true));
    let standing = world.effect("a", MAIN).expect("it was intended").status;
    assert!(matches!(standing, EffectStatus::Confirmed { .. }), "{standing:?}");
    world.sweep_all();
    world.work("a~undo-1", done());
    world.drive();
}

#[test]
fn a_stronger_stop_replaces_a_weaker_one_while_attempts_run() {
    let mut world = task_with_confirmed(&["a"]);
    assert_eq!(world.claim(0, "rest", "w1"), Ok(true));
    let at = world.attempt_of("rest");
    for (mode, said) in [
        (StopMode::Drain, true),
        (StopMode::Drain, false),
        (StopMode::Halt, true),
        (StopMode::Drain, false),
        (StopMode::Undo, true),
        (StopMode::Halt, false),
    ] {
        assert_eq!(world.stop_as(mode), Ok(said), "{mode}");
    }
    assert_eq!(world.complete(0, at, done()), Ok(true));
    assert_ne!(world.status_name("rest"), "succeeded", "the attempt was cancelled");
    world.sweep_all();
    world.work("a~undo-1", done());
    world.drive();
}

#[test]
fn a_stronger_stop_is_rejected_once_the_outcome_is_decided() {
    let steps = vec![sends("a", &[]), step("b", &["a"])];
    let mut world = DomainHarness::new(submission(plan(steps, vec![step("f", &[])])), 0, ROOM);
    confirm_effect(&mut world, "a");
    stop(&mut world, StopMode::Drain);
    let late = CommandRejection::OutcomeDecided(TaskOutcome::Cancelled);
    assert_eq!(world.stop_as(StopMode::Undo), Err(late));
    assert_eq!(world.stop_as(StopMode::Drain), Ok(false));
    world.work("f", done());
    assert_eq!(
        world.stop_as(StopMode::Halt),
        Err(CommandRejection::TaskEnded(TaskState::Cancelled))
    );
    assert_eq!(world.stop_as(StopMode::Drain), Ok(false));
    assert_eq!(world.stop_as(StopMode::Undo), Ok(true), "an ended task can still be undone");
    world.drive();
    assert_eq!(world.status_name("a~undo-1"), "succeeded");
}

#[test]
fn steps_added_during_a_drain_do_not_start() {
    let mut world = start_task(vec![step("a", &[])]);
    assert_eq!(world.claim(0, "a", "w1"), Ok(true));
    stop(&mut world, StopMode::Drain);
    let at = world.attempt_of("a");
    let (outcome, added) = (Box::new(success(vec![step("x", &[])])), vec![Default::default()]);
    let command = Command::CompleteAttempt { at, outcome, added, cost: Amounts::default() };
    assert_eq!(world.run(0, command), Ok(true));
    world.drive();
    assert_eq!((world.status_name("a"), world.status_name("x")), ("succeeded", "pending"));
}

#[test]
fn messages_timers_and_late_results_of_a_stopped_task_do_nothing() {
    let again = Retry { max_attempts: 3, ..Retry::default() };
    let mut world = start_task(vec![StepPlan { retry: again, ..step("a", &[]) }, step("b", &[])]);
    world.work("a", crate::model::drive::failure(FailureClass::Retryable));
    assert_eq!(world.claim(1, "b", "w2"), Ok(true));
    let late = world.attempt_of("b");
    assert_eq!(world.stop_in(0), Ok(true)); // process 1's cache is now stale
    expire(&mut world, "b", true);
    world.sweep_all();
    assert_eq!(world.header().state, TaskState::Cancelled);
    world.pass(100);
    assert_eq!(world.fire(Some("a"), TimerKind::Retry), Ok(false));
    assert!(matches!(world.claim(0, "a", "w1"), Err(CommandRejection::NotClaimable { .. })));
    assert_eq!(world.complete(0, late, done()), Ok(true), "the result is only recorded as late");
    assert!(matches!(world.history_checker.history.last(), Some(Change::LateResultRefused { .. })));
    assert_eq!(world.header().state, TaskState::Cancelled);
}

#[test]
fn an_effect_that_was_confirmed_twice_is_undone_twice() {
    let mut submitted = submission(plan(
        vec![sends("a", &[]), crate::model::plans::redo("b", &["a"], "a", 1), step("c", &["b"])],
        Vec::new(),
    ));
    submitted.templated.insert(id("a"));
    let rounds = |seed: &u64| {
        let drawn = |round: &str| crate::model::harness::seeded_number(*seed, &["a", round]);
        drawn("1") % 8 > 1 && drawn("2") % 8 > 1 && drawn("1") % 2 != drawn("2") % 2
    };
    let seed = (0..).find(|seed| rounds(seed) && seed % 5 != 1).expect("a matching seed");
    let mut world = DomainHarness::new(submitted, seed, ROOM);
    confirm_effect(&mut world, "a");
    world.work("b", broken());
    assert_eq!(world.held(), [(id("a"), HoldReason::EffectChanged)]);
    assert_eq!(world.answer(Some("a"), Answer::SendAlso), Ok(true));
    confirm_effect(&mut world, "a");
    stop(&mut world, StopMode::Undo);
    world.drive();
    assert_eq!(undone(&world), ["a~undo-2", "a~undo-1"]);
    assert!(matches!(world.header().phase, Phase::Ended { .. }));
}

#[test]
fn undoing_an_ended_task_does_not_return_its_holds_to_the_inbox() {
    let mut world = start_task(vec![sends("a", &[]), step("other", &[])]);
    confirm_effect(&mut world, "a");
    world.work("other", broken());
    assert_eq!(world.store.members("asked").len(), 1);
    assert_eq!(world.stop(), Ok(true));
    world.sweep_all();
    assert_eq!(world.header().state, TaskState::Cancelled);

    assert_eq!(world.stop_as(StopMode::Undo), Ok(true));
    world.sweep_all();
    assert_eq!(world.ready(), [id("a~undo-1")]);
    assert_eq!(world.store.members("asked"), [""; 0]);
}

//! Operator changes to a running task: taking over a step, and amending inputs and deadlines.

use serde_json::{Value, json};
use standfast_domain::error::CommandRejection;
use standfast_domain::rules::{AmendRequest, Command, TimerKind, Verdict};
use standfast_domain::state::hold::{Answer, HoldReason};
use standfast_domain::state::outcome::FailureClass;
use standfast_domain::state::record::{EffectClass, Key, Record, TaskState};
use standfast_domain::time::Span;

use crate::effects::{MAIN, start_task as start_paying};
use crate::model::approval_requests::say;
use crate::model::drive::failure;
use crate::model::harness::{CommandResult, DomainHarness};
use crate::model::plans::{id, step};
use crate::scenarios::{done, start_task};

fn take(world: &mut DomainHarness, step: &str) -> CommandResult {
    world.run(0, Command::TakeStep { step: id(step), reason: None })
}

fn respond(world: &mut DomainHarness, step: &str) -> CommandResult {
    say(world, step, "user:local", Verdict::Respond(json!({ "by": "hand" })))
}

fn held_for(world: &DomainHarness) -> Vec<HoldReason> {
    world.held().into_iter().map(|(_, reason)| reason).collect()
}

#[test]
fn an_operator_can_take_over_a_running_step() {
    let mut world = start_task(vec![step("a", &[]), step("b", &["a"])]);
    assert_eq!(world.claim(0, "a", "w1"), Ok(true));
    let at = world.attempt_of("a");
    assert_eq!(take(&mut world, "a"), Ok(true));
    assert_eq!(take(&mut world, "a"), Ok(false), "idempotent");
    assert_eq!(held_for(&world), [HoldReason::Taken]);
    assert_eq!(world.header().state, TaskState::Blocked);
    world.complete(0, at, done()).expect("the late cost is recorded");
    assert_eq!(held_for(&world), [HoldReason::Taken], "its result is not used");
    assert_eq!(respond(&mut world, "a"), Ok(true));
    world.work("b", done());
    world.sweep_all();
    assert_eq!(world.header().state, TaskState::Completed);
}

#[test]
fn a_taken_step_can_be_returned_to_workers() {
    let mut world = start_task(vec![step("a", &[])]);
    assert_eq!(take(&mut world, "a"), Ok(true));
    let refused = world.claim(0, "a", "w1");
    assert!(matches!(refused, Err(CommandRejection::NotClaimable { .. })), "{refused:?}");
    assert_eq!(world.answer(Some("a"), Answer::Retry), Ok(true));
    world.work("a", done());
    world.drive();
}

#[test]
fn a_permanently_failed_step_can_be_completed_manually() {
    let mut world = start_task(vec![step("a", &[]), step("b", &["a"])]);
    world.work("a", failure(FailureClass::Permanent));
    assert_eq!(held_for(&world), [HoldReason::Failures]);
    assert_eq!(respond(&mut world, "a"), Ok(true));
    assert_eq!(world.status_name("b"), "ready");
    let refused = respond(&mut world, "a");
    assert!(refused.is_err(), "{refused:?}");
    world.drive();
}

#[test]
fn pending_settled_and_stopped_steps_cannot_be_taken() {
    let mut world = start_task(vec![step("a", &[]), step("b", &["a"])]);
    let refused = take(&mut world, "b");
    assert!(matches!(refused, Err(CommandRejection::StepNotSteerable { .. })), "{refused:?}");
    world.work("a", done());
    let refused = take(&mut world, "a");
    assert!(matches!(refused, Err(CommandRejection::StepNotSteerable { .. })), "{refused:?}");
    assert_eq!(world.stop(), Ok(true));
    assert!(take(&mut world, "b").is_err());
    world.drive();
}

fn amend(world: &mut DomainHarness, step: &str, input: Value) -> CommandResult {
    let inputs = [(id(step), input)].into();
    world.run(0, Command::Amend(Box::new(AmendRequest { inputs, ..AmendRequest::default() })))
}

#[test]
fn only_a_pending_steps_input_can_be_amended() {
    let mut world = start_task(vec![step("a", &[]), step("b", &["a"])]);
    assert_eq!(amend(&mut world, "b", json!({ "n": 1 })), Ok(true));
    assert_eq!(amend(&mut world, "b", json!({ "n": 2 })), Ok(true));
    let kept = world.store.load(&Key::ModifiedInput(id("b"), 2)).0;
    assert_eq!(kept, Some(Record::Value(json!({ "n": 2 }))));
    let refused = amend(&mut world, "a", json!({}));
    assert!(matches!(refused, Err(CommandRejection::StepNotSteerable { .. })), "{refused:?}");
    world.work("a", done());
    assert!(amend(&mut world, "b", json!({})).is_err(), "the step is ready");
    world.work("b", done());
    world.drive();
}

#[test]
fn an_amended_deadline_fires() {
    let mut world = start_task(vec![step("a", &[])]);
    let deadline_at = Some(world.now.after(Span::from_secs(60)));
    let request = AmendRequest { deadline_at, ..AmendRequest::default() };
    let amend = |world: &mut DomainHarness| world.run(0, Command::Amend(Box::new(request.clone())));
    assert_eq!(amend(&mut world), Ok(true));
    assert_eq!(amend(&mut world), Ok(false), "idempotent");
    world.pass(60);
    assert_eq!(world.fire(None, TimerKind::Deadline), Ok(true));
    assert_eq!(world.header().state, TaskState::Blocked);
    assert_eq!(world.stop(), Ok(true));
    assert!(amend(&mut world).is_err(), "it has ended");
}

#[test]
fn a_taken_step_requires_its_in_flight_effect_to_be_resolved_first() {
    for class in [EffectClass::Idempotent, EffectClass::Irreversible] {
        let mut world = start_paying(class);
        world.claim(0, "pay", "w1").expect("the step is ready");
        let at = world.attempt_of("pay");
        if class == EffectClass::Irreversible {
            assert_eq!(world.intend(0, &at, MAIN, class), Ok(true));
        }
        assert_eq!(
            world.run(1, Command::TakeStep { step: at.step.clone(), reason: None }),
            Ok(true)
        );
        let by_hand = Verdict::Respond(json!({ "paid": "by hand" }));
        let refused = say(&mut world, "pay", "user:local", by_hand.clone());
        assert!(refused.is_err(), "{class}: {refused:?}");
        assert_eq!(world.confirm(0, &at, MAIN), Ok(true), "{class}: a receipt counts");
        if class == EffectClass::Idempotent {
            assert_eq!(say(&mut world, "pay", "user:local", by_hand), Ok(true));
        }
        world.drive();
        assert_eq!(world.header().state, TaskState::Completed);
    }
}

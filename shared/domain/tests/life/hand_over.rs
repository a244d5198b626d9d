//! Transfers of task ownership.

use crate::model::harness::DomainHarness;
use crate::model::plans::{effect, id, plan, step, submission};
use crate::scenarios::{ROOM, done, start_task};
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::Principal;
use standfast_domain::plan::Plan;
use standfast_domain::rules::{Command, Submission};
use standfast_domain::state::index::{owner_index, viewer_index};
use standfast_domain::state::outcome::Outcome;
use standfast_domain::state::record::{EffectClass, Key, Record, StopMode, TaskState};

fn principal(text: &str) -> Principal {
    Principal::new(text).expect("a principal")
}

fn hand_over_to(world: &mut DomainHarness, from: &str, to: &str) -> Result<bool, CommandRejection> {
    let (from, to, reason) = (principal(from), principal(to), Some("holidays".to_owned()));
    world.run(1, Command::HandOver { from, to, reason })
}

fn owner(world: &mut DomainHarness) -> String {
    match world.store.load(&Key::Owner).0 {
        Some(Record::Owner(owner)) => owner.owner.to_string(),
        other => panic!("{other:?}"),
    }
}

/// Returns the owner and viewer indexes that list the task.
fn found_in(world: &DomainHarness) -> Vec<String> {
    let of_people = |index: &&String| index.starts_with("owner:") || index.starts_with("sees:");
    world.store.indexes.iter().map(|(index, _)| index).filter(of_people).cloned().collect()
}

#[test]
fn a_hand_over_is_idempotent_and_updates_the_indexes() {
    let mut world = start_task(vec![step("a", &[])]);
    let before = world.header().next_event;
    assert_eq!(found_in(&world), [owner_index(&Principal::local())]);
    assert_eq!(hand_over_to(&mut world, "user:local", "user:ben"), Ok(true));
    assert_eq!(owner(&mut world), "user:ben");
    let both = [owner_index(&principal("user:ben")), viewer_index(&Principal::local())];
    assert_eq!(found_in(&world), both, "the submitter can still view it");
    assert_eq!(hand_over_to(&mut world, "user:local", "user:ben"), Ok(false), "idempotent");
    assert_eq!(world.header().next_event, before + 1);
    assert_eq!(hand_over_to(&mut world, "user:ben", "user:local"), Ok(true));
    assert_eq!(found_in(&world), [owner_index(&Principal::local())]);
    world.drive();
    assert_eq!(world.header().state, TaskState::Completed);
}

#[test]
fn the_second_of_two_concurrent_hand_overs_is_rejected() {
    let mut world = start_task(vec![step("a", &[])]);
    assert_eq!(hand_over_to(&mut world, "user:local", "user:ben"), Ok(true));
    let late = hand_over_to(&mut world, "user:local", "user:eve");
    assert_eq!(late, Err(CommandRejection::OwnerChanged(principal("user:ben"))));
}

#[test]
fn an_ending_task_can_be_handed_over_but_an_ended_one_cannot() {
    let steps = plan(vec![step("a", &[])], vec![step("tidy", &[])]);
    let mut world = DomainHarness::new(submission(steps), 0, ROOM);
    assert_eq!(world.run(1, Command::Stop { reason: None, mode: StopMode::Halt }), Ok(true));
    assert_eq!(hand_over_to(&mut world, "user:local", "user:ben"), Ok(true));
    world.drive();
    assert_eq!(world.header().state, TaskState::Cancelled);
    let late = hand_over_to(&mut world, "user:ben", "user:eve");
    assert_eq!(late, Err(CommandRejection::TaskEnded(TaskState::Cancelled)));
    assert_eq!(hand_over_to(&mut world, "user:eve", "user:ben"), Ok(false), "already the owner");
}

#[test]
fn a_task_is_indexed_for_every_principal_in_its_plan() {
    let named = Plan {
        owner: Some(principal("user:ana")),
        operators: vec![principal("group:ops")],
        approvers: vec![principal("group:finance"), principal("user:ana")],
        viewers: vec![principal("user:ben"), principal("group:ops")],
        ..plan(vec![step("a", &[])], Vec::new())
    };
    let world = DomainHarness::new(submission(named), 0, ROOM);
    let sees = ["group:finance", "group:ops", "user:ana", "user:ben", "user:local"];
    let mut all = vec![owner_index(&principal("user:ana"))];
    all.extend(sees.map(|name| viewer_index(&principal(name))));
    assert_eq!(found_in(&world), all);
}

/// A task whose submitter may only have idempotent effects.
fn limited_submission() -> Submission {
    let call = effect(EffectClass::Idempotent, step("pay", &[]));
    let mut bounded = submission(plan(vec![call], Vec::new()));
    bounded.ceiling.effects = Some([EffectClass::None, EffectClass::Idempotent].into());
    bounded
}

#[test]
fn an_attempt_has_no_effect_beyond_the_ceiling_of_its_submitter() {
    let mut world = DomainHarness::new(limited_submission(), 0, ROOM);
    assert_eq!(world.claim(0, "pay", "w1"), Ok(true));
    let at = world.attempt_of("pay");
    let refused = world.intend(0, &at, "extra", EffectClass::Irreversible);
    assert!(matches!(refused, Err(CommandRejection::EffectRejected { .. })), "{refused:?}");
    assert_eq!(world.intend(0, &at, "extra", EffectClass::Idempotent), Ok(true));
}

#[test]
fn steps_that_are_added_inherit_the_ceiling() {
    let mut world = DomainHarness::new(limited_submission(), 0, ROOM);
    let then = vec![step("more", &[])];
    let outcome = match done() {
        Outcome::Succeeded(mut success) => {
            success.added_steps = then;
            Outcome::Succeeded(success)
        }
        failed @ Outcome::Failed(_) => failed,
    };
    world.work("pay", outcome);
    let Some(Record::Definition(added)) = world.store.load(&Key::Definition(id("more"))).0 else {
        panic!("it was not added");
    };
    assert_eq!(added.effects_allowed, limited_submission().ceiling.effects);
}

//! Forks: a new task inherits the results and the confirmed effects of its source.

use standfast_domain::error::CommandRejection;
use standfast_domain::plan::{EffectClass, OnFailure, Plan, StepPlan};
use standfast_domain::state::hold::{Answer, HoldReason};
use standfast_domain::state::record::{MAIN_EFFECT, TaskState};

use crate::model::drive::success;
use crate::model::harness::DomainHarness;
use crate::model::plans::{effect, id, step, undo};
use crate::rewinds::rewind;
use crate::scenarios::{broken, done, start_task, with};

#[test]
fn a_fork_inherits_settled_steps_and_runs_the_rest() {
    let mut world = start_task(vec![
        step("a", &[]),
        with(OnFailure::Continue, step("b", &["a"])),
        step("c", &["a"]),
        step("d", &["b", "c"]),
    ]);
    world.work("a", done());
    world.work("b", broken());
    world.work("c", broken());
    let mut fork = world.fork(|_| {}).expect("a fork");
    let status = ["a", "b", "c", "d"].map(|step| fork.status_name(step));
    assert_eq!(status, ["succeeded", "failed", "ready", "pending"]);
    assert_eq!(
        (fork.header().attempts, fork.attempt_number("c")),
        (0, 1),
        "attempts are not inherited"
    );
    fork.work("c", done());
    fork.work("d", done());
    assert_eq!(fork.header().state, TaskState::Completed);
    assert_eq!(world.status_name("c"), "held", "the source task is unchanged");
}

#[test]
fn a_fork_inherits_added_steps() {
    let mut world = start_task(vec![step("think", &[]), step("tell", &["think"])]);
    let next = vec![step("look", &[]), step("think2", &["look"])];
    world.work("think", success(next));
    world.work("look", success(vec![step("read", &[])]));
    let mut fork = world.fork(|_| {}).expect("a fork");
    assert_eq!(fork.header().steps, 5);
    let status = ["think", "look", "read", "think2", "tell"].map(|step| fork.status_name(step));
    assert_eq!(status, ["succeeded", "succeeded", "ready", "pending", "pending"]);
    ["read", "think2", "tell"].into_iter().for_each(|step| fork.work(step, done()));
    assert_eq!(fork.header().state, TaskState::Completed);
    fork.history_checker.fold(&fork.task, &mut fork.store);
}

#[test]
fn a_fork_reuses_the_key_and_receipt_but_not_the_undo_of_an_effect() {
    let mail = || undo(effect(EffectClass::Irreversible, step("mail", &["a"])));
    let mut world = start_task(vec![step("a", &[]), mail(), step("end", &["mail"])]);
    world.work("a", done());
    assert_eq!(world.claim(0, "mail", "w1"), Ok(true));
    let at = world.attempt_of("mail");
    assert_eq!(world.intend(0, &at, MAIN_EFFECT, EffectClass::Irreversible), Ok(true));
    assert_eq!(world.confirm(0, &at, MAIN_EFFECT), Ok(true));
    let key =
        world.effect("mail", MAIN_EFFECT).expect("sent").key(&world.task, &id("mail"), "main");

    let mut fork = world.fork(|_| {}).expect("a fork");
    assert_eq!(fork.status_name("mail"), "ready");
    assert_eq!(fork.claim(0, "mail", "w1"), Ok(true));
    let at = fork.attempt_of("mail");
    assert_eq!(
        fork.intend(0, &at, MAIN_EFFECT, EffectClass::Irreversible),
        Ok(true),
        "the receipt is reused"
    );
    let taken = fork.effect("mail", MAIN_EFFECT).expect("taken");
    assert!(taken.is_confirmed());
    assert_eq!((taken.key(&fork.task, &id("mail"), "main"), fork.header().confirmations), (key, 0));
    assert_eq!(fork.complete(0, at, done()), Ok(true));
    fork.settle(0);
    fork.work("end", done());
    assert_eq!(fork.header().state, TaskState::Completed);
}

#[test]
fn a_fork_does_not_resend_the_effect_of_a_step_that_is_added_again() {
    let mail = || effect(EffectClass::Irreversible, step("mail", &[]));
    let mut world = start_task(vec![step("a", &[]), step("think", &["a"])]);
    world.work("a", done());
    world.work("think", success(vec![mail()]));
    assert_eq!(world.claim(0, "mail", "w1"), Ok(true));
    let at = world.attempt_of("mail");
    assert_eq!(world.intend(0, &at, MAIN_EFFECT, EffectClass::Irreversible), Ok(true));
    assert_eq!(world.confirm(0, &at, MAIN_EFFECT), Ok(true));

    let mut fork = world.fork_at_beginning().expect("a fork");
    fork.work("a", done());
    fork.work("think", success(vec![mail()]));
    assert_eq!(fork.claim(0, "mail", "w1"), Ok(true));
    let at = fork.attempt_of("mail");
    assert_eq!(
        fork.intend(0, &at, MAIN_EFFECT, EffectClass::Irreversible),
        Ok(true),
        "the receipt is reused"
    );
    assert!(fork.effect("mail", MAIN_EFFECT).is_some_and(|effect| effect.is_confirmed()));
}

#[test]
fn a_fork_with_a_changed_request_is_held() {
    let mail = effect(EffectClass::Irreversible, step("mail", &[]));
    let mut world = start_task(vec![mail]);
    assert_eq!(world.claim(0, "mail", "w1"), Ok(true));
    let at = world.attempt_of("mail");
    assert_eq!(world.intend(0, &at, MAIN_EFFECT, EffectClass::Irreversible), Ok(true));
    assert_eq!(world.confirm(0, &at, MAIN_EFFECT), Ok(true));

    let other = serde_json::json!({ "to": "somebody else" });
    let mut fork = world.fork(|plan| plan.steps[0].with = other).expect("a fork");
    intend_mail(&mut fork, EffectClass::Irreversible);
    assert_eq!(fork.held(), [(id("mail"), HoldReason::EffectChanged)]);
    assert_eq!(fork.answer(Some("mail"), Answer::SendAlso), Ok(true));
    intend_mail(&mut fork, EffectClass::Irreversible);
    let sent = fork.effect("mail", MAIN_EFFECT).expect("sent");
    assert_eq!(sent.key(&fork.task, &id("mail"), "main"), format!("{}/mail/main/1", fork.task));
}

fn intend_mail(world: &mut DomainHarness, class: EffectClass) {
    assert_eq!(world.claim(0, "mail", "w1"), Ok(true));
    let at = world.attempt_of("mail");
    assert_eq!(world.intend(0, &at, MAIN_EFFECT, class), Ok(true));
}

#[test]
fn a_fork_waits_while_its_source_is_sending_the_same_request() {
    let mut world = start_task(vec![mail()]);
    intend_mail(&mut world, EffectClass::Irreversible);

    let mut fork = world.fork(|_| {}).expect("a fork");
    intend_mail(&mut fork, EffectClass::Irreversible);
    assert_eq!(fork.held(), [(id("mail"), HoldReason::CancelledCall)]);
    assert_eq!(fork.effect("mail", MAIN_EFFECT), None);
}

#[test]
fn a_fork_is_held_while_the_same_request_of_its_source_is_uncertain() {
    let mut world = start_task(vec![effect(EffectClass::Checkable, step("mail", &[]))]);
    intend_mail(&mut world, EffectClass::Checkable);
    let at = world.attempt_of("mail");
    assert_eq!(world.complete(0, at, broken()), Ok(true));

    let mut fork = world.fork(|_| {}).expect("a fork");
    intend_mail(&mut fork, EffectClass::Checkable);
    assert_eq!(fork.held(), [(id("mail"), HoldReason::EffectChanged)]);
    assert_eq!(fork.answer(Some("mail"), Answer::SendAlso), Ok(true));
    intend_mail(&mut fork, EffectClass::Checkable);
    assert_eq!(fork.effect("mail", MAIN_EFFECT).expect("sent").origin, None);
}

#[test]
fn a_new_dependency_of_an_inherited_step_runs_first() {
    let mut world = start_task(vec![step("a", &[]), step("b", &["a"]), step("c", &["b"])]);
    ["a", "b"].into_iter().for_each(|step| world.work(step, done()));
    let mut fork = world
        .fork(|plan| {
            plan.steps.insert(1, step("new", &["a"]));
            plan.steps[2].needs.push(id("new"));
        })
        .expect("a fork");
    let status =
        |fork: &mut DomainHarness| ["a", "new", "b", "c"].map(|step| fork.status_name(step));
    assert_eq!(status(&mut fork), ["succeeded", "ready", "pending", "pending"]);
    fork.work("new", done());
    assert_eq!(status(&mut fork), ["succeeded", "succeeded", "succeeded", "ready"]);
}

/// Puts the step `new` before all others, which delays their restoring.
pub fn after_new_step(plan: &mut Plan) {
    plan.steps.iter_mut().for_each(|step| step.needs.push(id("new")));
    plan.steps.insert(0, step("new", &[]));
}

/// Returns a task in which `think` has added `look`, and both have succeeded.
fn looked() -> DomainHarness {
    let mut world = start_task(vec![step("think", &[]), step("end", &["think"])]);
    world.work("think", success(vec![step("look", &[])]));
    world.work("look", done());
    world
}

fn mail() -> StepPlan {
    effect(EffectClass::Irreversible, step("mail", &[]))
}

fn send_mail(world: &mut DomainHarness) {
    assert_eq!(world.claim(0, "mail", "w1"), Ok(true));
    let at = world.attempt_of("mail");
    assert_eq!(world.intend(0, &at, MAIN_EFFECT, EffectClass::Irreversible), Ok(true));
    assert_eq!(world.confirm(0, &at, MAIN_EFFECT), Ok(true));
    assert_eq!(world.complete(0, at, done()), Ok(true));
    world.settle(0);
}

#[test]
fn a_new_plan_cannot_use_the_id_of_an_inherited_added_step() {
    let edits: [fn(&mut Plan); 2] = [
        |plan| plan.steps.insert(0, step("look", &[])),
        |plan| plan.finally.push(step("look", &[])),
    ];
    for edit in edits {
        let Some(CommandRejection::ForkRefused(why)) = looked().fork(edit).err() else {
            panic!("the fork has two steps `look`")
        };
        assert!(why.starts_with("step `think` has already added a step `look`"), "{why}");
    }
}

#[test]
fn a_step_is_held_if_the_id_of_a_step_that_it_restores_is_taken() {
    let mut fork = looked().fork(after_new_step).expect("a fork");
    fork.work("new", success(vec![step("look", &[])]));
    assert_eq!(fork.status_name("look"), "ready", "it is not the step that `think` added");
    fork.work("look", done());
    assert_eq!(fork.held(), [(id("think"), HoldReason::Failures)]);
    assert_eq!(fork.answer(Some("think"), Answer::Retry), Ok(true));
    assert_eq!(fork.held(), [(id("think"), HoldReason::Failures)]);
    assert_eq!(fork.answer(Some("think"), Answer::Skip), Ok(true));
    fork.drive();
    fork.history_checker.fold(&fork.task, &mut fork.store);
}

#[test]
fn a_step_that_is_added_after_a_rewind_does_not_get_the_inherited_result() {
    for with in [step("look", &[]).with, serde_json::json!({ "at": "something else" })] {
        let mut fork = looked().fork(after_new_step).expect("a fork");
        fork.work("new", broken());
        rewind(&mut fork, Some("new"));
        fork.work("new", done());
        fork.work("think", success(vec![StepPlan { with, ..step("look", &[]) }]));
        assert_eq!(fork.status_name("look"), "ready");
        ["look", "end"].into_iter().for_each(|step| fork.work(step, done()));
        assert_eq!(fork.header().state, TaskState::Completed);
    }
}

#[test]
fn a_fork_that_is_rewound_before_it_has_restored_an_effect_takes_its_receipt() {
    let mut world = start_task(vec![step("think", &[]), step("end", &["think"])]);
    world.work("think", success(vec![step("look", &[])]));
    world.work("look", success(vec![mail()]));
    send_mail(&mut world);

    let mut fork = world.fork(after_new_step).expect("a fork");
    fork.work("new", broken());
    rewind(&mut fork, Some("new"));
    fork.work("new", done());
    fork.work("think", success(vec![mail()]));
    assert_eq!(fork.claim(0, "mail", "w1"), Ok(true));
    let at = fork.attempt_of("mail");
    assert!(fork.intend(0, &at, MAIN_EFFECT, EffectClass::Irreversible).is_ok());
    let taken = fork.effect("mail", MAIN_EFFECT).expect("taken");
    assert!(taken.is_confirmed());
    assert_eq!(taken.key(&fork.task, &id("mail"), "main"), format!("{}/mail/main/1", world.task));
}

//! Stop plans (previews of a stop), their digests, and settlements (the results of a stop).

use crate::model::drive::{failure, success};
use crate::model::harness::DomainHarness;
use crate::model::plans::{effect, id, plan, redo, step, submission};
use crate::model::stop_plan_checker::{evaluate_on, view_of};
use standfast_domain::amounts::Amounts;
use standfast_domain::error::CommandRejection;
use standfast_domain::plan::{OnFailure, StepPlan};
use standfast_domain::queries::stop_plan::{
    ItemOutcome, ItemState, PlannedAction, Settlement, StopPlan, StopPlanBasis, StopSubject, basis,
    plan as plan_of, settlement,
};
use standfast_domain::rules::Command;
use standfast_domain::state::hold::Answer;
use standfast_domain::state::outcome::{EffectResult, Failure, FailureClass, Outcome};
use standfast_domain::state::record::{EffectClass, Key, NotAppliedReason, StopMode, TaskState};
use standfast_domain::time::Span;

fn start_task(steps: Vec<StepPlan>) -> DomainHarness {
    DomainHarness::new(submission(plan(steps, vec![step("tidy", &[])])), 0, 250)
}

fn planned(world: &DomainHarness, mode: StopMode) -> Result<StopPlan, CommandRejection> {
    let mut view = view_of(&world.task, &world.store.records());
    evaluate_on(&mut view, |view| plan_of(view, mode))
}

fn halt_plan(world: &DomainHarness) -> StopPlan {
    planned(world, StopMode::Halt).expect("the task can be stopped")
}

fn settlement_of(world: &DomainHarness) -> Settlement {
    let mut view = view_of(&world.task, &world.store.records());
    evaluate_on(&mut view, settlement).expect("the task was stopped")
}

/// Returns the basis of a `halt` plan, with the record versions that a reader would load.
fn plan_basis(world: &mut DomainHarness) -> StopPlanBasis {
    let digest = halt_plan(world).digest;
    let mut view = standfast_domain::state::view::View::new(world.task.clone());
    for key in world.store.records().into_keys() {
        let (record, version) = world.store.load(&key);
        view.load(key, record, version);
    }
    evaluate_on(&mut view, |view| basis(view, &digest))
        .expect("the task can be stopped")
        .expect("versions")
}

fn stop_by(basis: &StopPlanBasis) -> Command {
    Command::StopAsPlanned { reason: None, mode: StopMode::Halt, basis: Box::new(basis.clone()) }
}

fn item_summaries(plan: &StopPlan) -> Vec<(String, ItemState, PlannedAction)> {
    plan.items.iter().map(|item| (named(&item.subject), item.state, item.action)).collect()
}

fn named(subject: &StopSubject) -> String {
    match subject {
        StopSubject::Effect { step, name, generation } => format!("{step}/{name}/{generation}"),
        StopSubject::Attempt { step, attempt } => format!("{step}#{attempt}"),
        StopSubject::Step { step } => step.to_string(),
        StopSubject::Hold { reason, .. } => format!("hold {reason}"),
        StopSubject::Deadline => "deadline".to_owned(),
        StopSubject::Finally { step } => format!("finally {step}"),
    }
}

fn settled(world: &DomainHarness) -> Vec<(String, ItemOutcome)> {
    let items = settlement_of(world).items;
    items.iter().map(|settled| (named(&settled.item.subject), settled.outcome)).collect()
}

/// A task with one item of each kind: confirmed, running and in flight, uncertain, held, pending.
fn task_with_every_item() -> DomainHarness {
    let mut world = start_task(vec![
        effect(EffectClass::Irreversible, step("reserve", &[])),
        effect(EffectClass::Irreversible, step("pay", &["reserve"])),
        effect(EffectClass::Irreversible, step("mail", &["reserve"])),
        StepPlan { on_failure: Some(OnFailure::Pause), ..step("odd", &["reserve"]) },
        step("close", &["pay", "mail"]),
    ]);
    send(&mut world, "reserve");
    let at = world.attempt_of("reserve");
    assert_eq!(world.complete(0, at, success(Vec::new())), Ok(true));
    send(&mut world, "mail");
    let at = world.attempt_of("mail");
    assert_eq!(world.complete(0, at, failure(FailureClass::Permanent)), Ok(true));
    send(&mut world, "pay");
    world.work("odd", failure(FailureClass::Permanent));
    world
}

fn send(world: &mut DomainHarness, step: &str) {
    assert_eq!(world.claim(0, step, "w1"), Ok(true));
    let at = world.attempt_of(step);
    assert_eq!(world.intend(0, &at, "main", EffectClass::Irreversible), Ok(true));
}

#[test]
fn a_halt_plan_lists_each_item_and_its_action() {
    let world = task_with_every_item();
    let expected = [
        ("reserve/main/1", ItemState::Confirmed, PlannedAction::Stays),
        ("pay#1", ItemState::Running, PlannedAction::AskedToEnd),
        ("pay/main/1", ItemState::InFlight, PlannedAction::MayBeConfirmed),
        ("mail", ItemState::Held, PlannedAction::WillNotHappen),
        ("mail/main/1", ItemState::Uncertain, PlannedAction::NeedsAnswer),
        ("odd", ItemState::Held, PlannedAction::WillNotHappen),
        ("close", ItemState::Pending, PlannedAction::WillNotHappen),
        ("hold paused", ItemState::Held, PlannedAction::Lapses),
        ("finally tidy", ItemState::Waiting, PlannedAction::Runs),
    ];
    let expected = expected.map(|(name, now, fate)| (name.to_owned(), now, fate));
    assert_eq!(item_summaries(&halt_plan(&world)), expected);
}

#[test]
fn a_settlement_reports_the_outcome_of_each_item() {
    let mut world = task_with_every_item();
    let at = world.attempt_of("pay");
    assert_eq!(world.stop(), Ok(true));
    assert_eq!(settled(&world)[1].1, ItemOutcome::Running);
    assert_eq!(world.confirm(0, &at, "main"), Ok(true));
    assert_eq!(world.complete(0, at, failure(FailureClass::Retryable)), Ok(true));
    world.drive();
    let expected = [
        ("reserve/main/1", ItemOutcome::Stays),
        ("pay#1", ItemOutcome::Cancelled),
        ("pay/main/1", ItemOutcome::ConfirmedLate),
        ("mail", ItemOutcome::Cancelled),
        ("mail/main/1", ItemOutcome::NeedsAnswer),
        ("odd", ItemOutcome::Cancelled),
        ("close", ItemOutcome::Cancelled),
        ("hold paused", ItemOutcome::Lapsed),
        ("finally tidy", ItemOutcome::Succeeded),
    ];
    assert_eq!(settled(&world), expected.map(|(name, became)| (name.to_owned(), became)));
    let report = settlement_of(&world);
    assert_eq!(report.duration(), report.ended_at.map(|at| at.since(report.stop.at)));
}

#[test]
fn a_settlement_records_which_effects_were_uncertain_at_the_stop() {
    for (answer, became) in [
        (Answer::Happened, ItemOutcome::ConfirmedLate),
        (Answer::NotHappened, ItemOutcome::NotApplied(NotAppliedReason::Answered)),
    ] {
        let mut world = task_with_every_item();
        world.pass(3_600);
        assert_eq!(world.stop(), Ok(true));
        assert_eq!(world.answer(Some("mail"), answer), Ok(true));
        let report = settlement_of(&world);
        let mail =
            report.items.iter().find(|settled| named(&settled.item.subject) == "mail/main/1");
        let mail = mail.expect("the effect is an item");
        assert_eq!(
            (mail.item.state, mail.item.action),
            (ItemState::Uncertain, PlannedAction::NeedsAnswer)
        );
        assert_eq!(mail.outcome, became);
    }
}

#[test]
fn a_retracted_effect_confirmed_after_the_stop_is_a_new_item() {
    let mut world = start_task(vec![effect(EffectClass::Irreversible, step("pay", &[]))]);
    send(&mut world, "pay");
    let at = world.attempt_of("pay");
    let not_sent = EffectResult::NotApplied(NotAppliedReason::NotSent);
    let failed = Failure { effect: not_sent, ..Failure::new(FailureClass::Retryable, "no") };
    assert_eq!(world.complete(0, at.clone(), Outcome::Failed(failed)), Ok(true));
    assert!(item_summaries(&halt_plan(&world)).iter().all(|(name, ..)| name != "pay/main/1"));
    assert_eq!(world.stop(), Ok(true));
    assert_eq!(world.confirm(0, &at, "main"), Ok(true));
    let report = settlement_of(&world);
    let pay = report.items.iter().find(|settled| named(&settled.item.subject) == "pay/main/1");
    let pay = pay.expect("the effect is confirmed");
    assert_eq!((pay.since_stop, pay.outcome), (true, ItemOutcome::ConfirmedLate));
}

#[test]
fn an_attempt_of_a_redone_step_is_not_settled_by_the_round_before() {
    let again = redo("b", &["a"], "a", 2);
    let mut world = start_task(vec![step("a", &[]), again]);
    world.work("a", success(vec![]));
    world.now = world.now.after(Span::from_secs(1));
    world.work("b", failure(FailureClass::Permanent));
    assert_eq!(world.claim(0, "a", "w1"), Ok(true));
    let at = world.attempt_of("a");
    let number = at.attempt;
    assert_eq!(world.stop(), Ok(true));
    assert_eq!(world.complete(0, at, failure(FailureClass::Cancelled)), Ok(true));
    world.drive();
    assert_eq!(settled(&world)[0], (format!("a#{number}"), ItemOutcome::Cancelled));
}

#[test]
fn neither_time_nor_a_heartbeat_changes_a_digest() {
    let mut world = task_with_every_item();
    let before = halt_plan(&world).digest;
    let at = world.attempt_of("pay");
    world.pass(3);
    assert_eq!(world.renew(0, &at, Some("half way")), Ok(true));
    assert_eq!(halt_plan(&world).digest, before);
    let drain = planned(&world, StopMode::Drain).unwrap().digest;
    assert_ne!(drain, before, "the digest depends on the mode");
}

#[test]
fn a_stop_as_planned_is_rejected_if_the_plan_is_outdated() {
    let mut world = start_task(vec![step("a", &[]), step("b", &[])]);
    let basis = plan_basis(&mut world);
    world.work("a", success(Vec::new()));
    for process in [0, 1] {
        assert_eq!(world.run(process, stop_by(&basis)), Err(CommandRejection::StopPlanOutdated));
    }
    let basis = plan_basis(&mut world);
    assert_eq!(world.run(1, stop_by(&basis)), Ok(true));
    assert_eq!(world.header().state, TaskState::Cancelling);
    assert_eq!(settlement_of(&world).stop.plan_sha256, Some(basis.digest.clone()));
    assert_eq!(world.run(0, stop_by(&basis)), Ok(false), "idempotent");
    world.drive();
}

#[test]
fn a_stop_as_planned_sees_claims_although_they_are_not_logged() {
    let mut world = start_task(vec![step("a", &[]), step("b", &[])]);
    assert_eq!(world.claim(0, "a", "w1"), Ok(true)); // the first start is logged
    let basis = plan_basis(&mut world);
    let at = world.attempt_of("a");
    assert_eq!(world.renew(0, &at, None), Ok(true));
    assert_eq!(world.claim(1, "b", "w2"), Ok(true));
    assert_eq!(world.run(0, stop_by(&basis)), Err(CommandRejection::StopPlanOutdated));
    assert_eq!(world.run(1, stop_by(&basis)), Err(CommandRejection::StopPlanOutdated));
    let basis = plan_basis(&mut world);
    assert_eq!(world.renew(0, &at, None), Ok(true), "a heartbeat keeps the plan valid");
    assert_eq!(world.run(1, stop_by(&basis)), Ok(true));
    world.drive();
}

#[test]
fn a_stop_as_planned_detects_changes_in_its_own_commit() {
    let mut world = start_task(vec![step("a", &[]), step("b", &[])]);
    assert_eq!(world.claim(0, "a", "w1"), Ok(true));
    let basis = plan_basis(&mut world);
    let claim = crate::model::drive::claim_command("b", "w2");
    let said = world.execute(0, &[claim, stop_by(&basis)]);
    assert_eq!(said, [Ok(true), Err(CommandRejection::StopPlanOutdated)]);
    let basis = plan_basis(&mut world);
    let (at, outcome) = (world.attempt_of("a"), Box::new(success(Vec::new())));
    let done =
        Command::CompleteAttempt { at, outcome, added: Vec::new(), cost: Amounts::default() };
    let said = world.execute(0, &[done, stop_by(&basis)]);
    assert_eq!(said, [Ok(true), Err(CommandRejection::StopPlanOutdated)]);
    world.drive();
}

#[test]
fn a_stronger_stop_as_planned_detects_changes_since_the_weaker_one() {
    let mut world = start_task(vec![step("a", &[]), step("b", &[])]);
    assert_eq!(world.claim(0, "a", "w1"), Ok(true));
    assert_eq!(world.claim(0, "b", "w2"), Ok(true));
    let before = plan_basis(&mut world);
    assert_eq!(world.stop_as(StopMode::Drain), Ok(true));
    assert_eq!(planned(&world, StopMode::Drain).unwrap_err(), CommandRejection::AlreadyStopped);
    assert_eq!(
        world.run(1, stop_by(&before)),
        Err(CommandRejection::StopPlanOutdated),
        "the stop was logged"
    );
    let basis = plan_basis(&mut world);
    assert_eq!(basis.digest, before.digest, "the halt plan is unchanged");
    let at = world.attempt_of("b");
    assert_eq!(world.complete(0, at, failure(FailureClass::Cancelled)), Ok(true));
    assert_eq!(world.run(1, stop_by(&basis)), Err(CommandRejection::StopPlanOutdated));
    let basis = plan_basis(&mut world);
    assert_eq!(world.run(1, stop_by(&basis)), Ok(true));
    assert_eq!(settlement_of(&world).stop.mode, StopMode::Halt);
    assert_eq!(world.run(0, stop_by(&basis)), Ok(false), "idempotent");
    world.drive();
}

#[test]
fn a_plan_requires_an_undecided_outcome_and_a_settlement_requires_a_stop() {
    let mut world = start_task(vec![step("a", &[])]);
    let mut view = view_of(&world.task, &world.store.records());
    assert_eq!(evaluate_on(&mut view, settlement).unwrap_err(), CommandRejection::NotStopped);
    assert_eq!(world.stop(), Ok(true));
    assert_eq!(planned(&world, StopMode::Halt).unwrap_err(), CommandRejection::AlreadyStopped);
    let mut other = start_task(vec![step("a", &[])]);
    other.work("a", success(Vec::new()));
    let refusal = planned(&other, StopMode::Halt).unwrap_err();
    assert!(matches!(refusal, CommandRejection::OutcomeDecided(_)), "{refusal}");
    other.drive();
    assert_eq!(
        planned(&other, StopMode::Halt).unwrap_err(),
        CommandRejection::TaskEnded(TaskState::Completed)
    );
}

#[test]
fn the_digest_ignores_claims_if_too_many_steps_are_ready() {
    let names: Vec<String> = (0..401).map(|number| format!("s{number}")).collect();
    let mut world = start_task(names.iter().map(|name| step(name, &[])).collect());
    world.sweep_all();
    assert_eq!(world.claim(0, "s0", "w1"), Ok(true));
    let before = halt_plan(&world);
    assert!(!before.covers_claims);
    let basis = plan_basis(&mut world);
    assert_eq!(basis.claims, []);
    assert_eq!(world.claim(0, "s1", "w1"), Ok(true));
    assert_eq!(halt_plan(&world).digest, before.digest);
    assert_ne!(halt_plan(&world).items, before.items, "the items still show the claims");
    world.work("s2", success(Vec::new()));
    assert_ne!(halt_plan(&world).digest, before.digest);
    assert_eq!(world.run(0, stop_by(&basis)), Err(CommandRejection::StopPlanOutdated));
    assert!(world.store.load(&Key::Claim(id("s0"))).0.is_some());
}

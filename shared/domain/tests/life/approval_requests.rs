//! Approval requests: no step runs before it is approved, and a decision applies only to what the
//! approver saw.

use crate::model::approval_requests::{approve, escalation, say};
use crate::model::drive::failure;
use crate::model::harness::{CommandResult, DomainHarness};
use crate::model::plans::{id, step};
use crate::scenarios::{done, start_task, with};
use serde_json::json;
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::Principal;
use standfast_domain::plan::{ApprovalRequestPlan, OnExpiry, OnFailure, StepPlan, Uses};
use standfast_domain::rules::{TimerKind, Verdict};
use standfast_domain::state::hold::{Answer, HoldReason};
use standfast_domain::state::outcome::FailureClass;
use standfast_domain::state::record::TaskState;
use standfast_domain::time::Span;

fn asking(plan: ApprovalRequestPlan) -> StepPlan {
    StepPlan { approval: Some(Box::new(plan)), ..step("a", &[]) }
}

fn expiring(on_expiry: OnExpiry) -> ApprovalRequestPlan {
    ApprovalRequestPlan {
        expires: Some(Span::from_secs(60)),
        on_expiry,
        ..ApprovalRequestPlan::default()
    }
}

fn held_for(world: &DomainHarness) -> Vec<HoldReason> {
    world.held().into_iter().map(|(_, reason)| reason).collect()
}

#[test]
fn a_step_runs_after_its_quorum_and_retries_need_no_new_approval() {
    let mut world = start_task(vec![asking(ApprovalRequestPlan {
        quorum: 2,
        ..ApprovalRequestPlan::default()
    })]);
    assert_eq!(world.header().state, TaskState::Waiting);
    assert_eq!(approve(&mut world, "a", "user:ana"), Ok(true));
    assert_eq!(approve(&mut world, "a", "user:ana"), Ok(false), "each approver counts once");
    assert_eq!(held_for(&world), [HoldReason::Approval]);
    assert_eq!(approve(&mut world, "a", "user:ben"), Ok(true));
    world.work("a", failure(FailureClass::Retryable));
    assert_eq!(held_for(&world), [HoldReason::Failures]);
    assert_eq!(world.answer(Some("a"), Answer::Retry), Ok(true));
    world.work("a", done());
    world.drive();
}

#[test]
fn an_approver_cannot_claim_the_approved_step() {
    let mut world = start_task(vec![asking(ApprovalRequestPlan::default())]);
    assert_eq!(approve(&mut world, "a", Principal::local().as_str()), Ok(true));
    let said = world.claim(0, "a", "w1");
    assert!(matches!(said, Err(CommandRejection::NotClaimable { .. })), "{said:?}");
}

#[test]
fn a_new_round_opens_a_new_approval_request() {
    let redo = OnFailure::Redo { step: id("a"), max: 1 };
    let last = with(redo, step("b", &["a"]));
    let mut world = start_task(vec![asking(ApprovalRequestPlan::default()), last]);
    assert_eq!(approve(&mut world, "a", "user:ana"), Ok(true));
    world.work("a", done());
    world.work("b", failure(FailureClass::Permanent));
    world.sweep_all();
    assert_eq!(held_for(&world), [HoldReason::Approval]);
    assert_eq!(approve(&mut world, "a", "user:ana"), Ok(true));
    world.work("a", done());
    world.work("b", done());
    world.drive();
}

#[test]
fn an_expired_request_is_never_approved() {
    let boss = Principal::new("user:boss").unwrap();
    for (on_expiry, status, asked) in [
        (OnExpiry::Fail, "held", vec![HoldReason::Failures]),
        (OnExpiry::Skip, "skipped", vec![]),
        (OnExpiry::Escalate(boss), "held", vec![HoldReason::Approval]),
    ] {
        let escalates = matches!(on_expiry, OnExpiry::Escalate(_));
        let mut world = start_task(vec![asking(expiring(on_expiry))]);
        assert_eq!(world.fire(Some("a"), TimerKind::Hold), Ok(false), "not due yet");
        world.pass(60);
        assert_eq!(world.fire(Some("a"), TimerKind::Hold), Ok(true));
        assert_eq!((world.status_name("a"), held_for(&world)), (status, asked));
        if escalates {
            let refused = approve(&mut world, "a", "user:ana");
            assert!(matches!(refused, Err(CommandRejection::NotApprover(_))), "{refused:?}");
            assert_eq!(approve(&mut world, "a", "user:boss"), Ok(true));
            world.work("a", done());
        }
        world.drive();
    }
}

#[test]
fn a_decision_after_a_stop_is_rejected() {
    let mut world = start_task(vec![asking(ApprovalRequestPlan::default())]);
    assert_eq!(world.stop(), Ok(true));
    let said = approve(&mut world, "a", "user:ana");
    assert!(said.is_err(), "{said:?}");
    world.drive();
    assert_eq!(world.header().state, TaskState::Cancelled);
}

#[test]
fn approval_and_input_steps_succeed_without_a_worker() {
    let request = || Box::new(ApprovalRequestPlan::default());
    let gate = StepPlan { uses: Uses::Approval(request()), ..step("a", &[]) };
    let input = StepPlan { uses: Uses::Input(request()), ..step("b", &["a"]) };
    let mut world = start_task(vec![gate, input]);
    assert_eq!(approve(&mut world, "a", "user:ana"), Ok(true));
    let refused = approve(&mut world, "b", "user:ana");
    assert!(matches!(refused, Err(CommandRejection::AnswerNotApplicable { .. })), "{refused:?}");
    let given = Verdict::Respond(json!({ "region": "eu" }));
    assert_eq!(say(&mut world, "b", "user:ana", given), Ok(true));
    world.sweep_all();
    assert_eq!(world.header().state, TaskState::Completed);
}

#[test]
fn a_plain_hold_answer_cannot_approve_a_request() {
    let mut world = start_task(vec![asking(ApprovalRequestPlan::default())]);
    let said = world.answer(Some("a"), Answer::Approve);
    assert!(matches!(said, Err(CommandRejection::AnswerNotApplicable { .. })), "{said:?}");
    assert_eq!(held_for(&world), [HoldReason::Approval]);
    world.drive();
}

fn escalate(world: &mut DomainHarness, to: &str) -> CommandResult {
    world.run(0, escalation(id("a"), Principal::new(to).expect("a principal"), false))
}

#[test]
fn only_an_admin_can_add_an_approver_to_a_quorum() {
    let ana = Principal::new("user:ana").unwrap();
    let plan =
        ApprovalRequestPlan { by: vec![ana.clone()], quorum: 2, ..ApprovalRequestPlan::default() };
    let mut world = start_task(vec![asking(plan)]);
    world.person = Principal::new("user:eve").unwrap();
    let refused = escalate(&mut world, "user:eve");
    assert!(matches!(refused, Err(CommandRejection::NotApprover(_))), "{refused:?}");
    assert_eq!(approve(&mut world, "a", "user:ana"), Ok(true));
    world.person = ana.clone();
    let refused = escalate(&mut world, "user:boss");
    assert!(matches!(refused, Err(CommandRejection::NotApprover(_))), "{refused:?}");
    assert_eq!(
        world.run(0, escalation(id("a"), Principal::new("user:boss").unwrap(), true)),
        Ok(true)
    );
    assert_eq!(escalate(&mut world, "user:boss"), Ok(false), "idempotent");
    assert_eq!(held_for(&world), [HoldReason::Approval]);
    assert_eq!(approve(&mut world, "a", "user:boss"), Ok(true));
    world.work("a", done());
    world.drive();
}

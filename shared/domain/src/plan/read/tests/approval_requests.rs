//! Tests of approval and input steps.

use super::*;
use crate::plan::OnExpiry;

#[test]
fn an_approval_has_its_defaults() {
    let plan = accepted(with_step(json!({"approval": {}})));
    let request = plan.steps[1].approval_request().expect("the step has a request");
    assert_eq!((request.quorum, request.by.len(), request.without_owner), (1, 0, false));
    let one = accepted(with_step(json!({"approval": {"by": "ana", "owner": false}})));
    let request = one.steps[1].approval_request().expect("the step has a request");
    assert_eq!((request.by[0].as_str(), request.without_owner), ("user:ana", true));
}

#[test]
fn on_expiry_can_escalate_and_requires_expires() {
    let on_expiry = json!({"escalate": "user:boss"});
    let plan = accepted(with_step(json!({"approval": {"expires": "1h", "on_expiry": on_expiry}})));
    let boss = Principal::new("user:boss").expect("a principal");
    let request = plan.steps[1].approval_request().expect("the step has a request");
    assert_eq!(request.on_expiry, OnExpiry::Escalate(boss.clone()));
    assert!(request.approvers().any(|one| *one == boss));
    refused(
        with_step(json!({"approval": {"on_expiry": "skip"}})),
        "/steps/1/approval/on_expiry: `on_expiry` requires `expires`",
    );
}

#[test]
fn request_steps_require_says_and_reject_worker_fields() {
    let request = json!({"uses": "approval", "with": {}});
    refused(with_step(request), "/steps/1/with/says: missing field `says`");
    let queued = json!({"uses": "input", "with": {"says": "Where?"}, "queue": "q"});
    refused(
        with_step(queued),
        "/steps/1/queue: an `approval`, `input` or `signal` step cannot have `queue`, because no \
         worker runs it",
    );
}

#[test]
fn a_finally_step_cannot_require_approval() {
    let mut plan = with_fields(json!({}));
    plan["finally"] = json!([{"id": "tidy", "uses": "exec", "approval": {}}]);
    refused(
        plan,
        "/finally/0/approval: a `finally` step cannot wait for approval, input or a signal",
    );
}

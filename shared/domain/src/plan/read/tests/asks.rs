//! Tests of approval and input steps.

use super::*;
use crate::plan::OnExpiry;

#[test]
fn an_approval_has_its_defaults() {
    let plan = accepted(with_step(json!({"approval": {}})));
    let ask = plan.steps[1].ask().expect("it asks");
    assert_eq!((ask.quorum, ask.by.len(), ask.without_owner), (1, 0, false));
    let one = accepted(with_step(json!({"approval": {"by": "ana", "owner": false}})));
    let ask = one.steps[1].ask().expect("it asks");
    assert_eq!((ask.by[0].as_str(), ask.without_owner), ("user:ana", true));
}

#[test]
fn silence_may_ask_somebody_else() {
    let on_expiry = json!({"escalate": "user:boss"});
    let plan = accepted(with_step(json!({"approval": {"expires": "1h", "on_expiry": on_expiry}})));
    let boss = Principal::new("user:boss").expect("a principal");
    let ask = plan.steps[1].ask().expect("it asks");
    assert_eq!(ask.on_expiry, OnExpiry::Escalate(boss.clone()));
    assert!(ask.people().any(|one| *one == boss));
    refused(
        with_step(json!({"approval": {"on_expiry": "skip"}})),
        "/steps/1/approval/on_expiry: `on_expiry` requires `expires`",
    );
}

#[test]
fn a_question_must_say_what_it_asks_and_no_worker_runs_it() {
    let ask = json!({"uses": "approval", "with": {}});
    refused(with_step(ask), "/steps/1/with/says: missing field `says`");
    let queued = json!({"uses": "input", "with": {"says": "Where?"}, "queue": "q"});
    refused(
        with_step(queued),
        "/steps/1/queue: an `approval`, `input` or `signal` step cannot have `queue`, because no \
         worker runs it",
    );
}

#[test]
fn what_cleans_up_asks_nobody() {
    let mut plan = with_fields(json!({}));
    plan["finally"] = json!([{"id": "tidy", "uses": "exec", "approval": {}}]);
    refused(
        plan,
        "/finally/0/approval: a `finally` step cannot wait for approval, input or a signal",
    );
}

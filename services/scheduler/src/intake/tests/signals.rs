//! What becomes of `signal` messages.

use super::*;

/// A signal by `user:NAME`.
fn signal(by: &str, id: &str, body: &Value) -> Delivery {
    Delivery {
        body: Bytes::from(body.to_string()),
        routing_key: SIGNAL.to_owned(),
        message_id: Some(id.to_owned()),
        user_id: Some(by.to_owned()),
        ..delivery("user:ana", None)
    }
}

#[tokio::test]
async fn a_signal_to_a_task_is_kept_once_and_answered_each_time() {
    let IntakeFixture { intake, dir: _dir, .. } = world();
    assert!(is_promised(&intake.accept(&delivery("user:ana", None)).await.unwrap()));
    let task = TaskId::keyed(&Principal::new("user:ana").unwrap(), "m1").to_string();
    let body = json!({ "name": "paid", "key": "o1", "payload": { "cents": 800 }, "task": task });
    for _ in 0..2 {
        let answer = intake.accept(&signal("ana", "s1", &body)).await.unwrap();
        assert_eq!(outcome(&answer), "signaled");
        let IntakeAnswer::Signaled(told) = answer else { panic!("{answer:?}") };
        assert_eq!(told.tasks, std::slice::from_ref(&task));
    }
    let keys = [Key::Signals];
    let mut found = intake.engine.read(&TaskId::parse(&task).unwrap(), &keys).await.unwrap();
    let Some(Record::Signals(signals)) = found.remove(&Key::Signals).flatten() else {
        panic!("it keeps none")
    };
    assert_eq!(signals.kept.len(), 1);
}

#[tokio::test]
async fn a_signal_that_cannot_be_taken_is_told_why() {
    let IntakeFixture { intake, dir: _dir, .. } = world();
    assert!(is_promised(&intake.accept(&delivery("user:ana", None)).await.unwrap()));
    let task = TaskId::keyed(&Principal::new("user:ana").unwrap(), "m1").to_string();
    let long = "x".repeat(300);
    for (by, body, kind) in [
        ("ana", json!({ "name": "paid" }), ProblemKind::NotApplicable),
        ("ben", json!({ "name": "paid", "task": task }), ProblemKind::NotFound),
        ("ana", json!({ "name": "paid", "task": "x" }), ProblemKind::InvalidRequest),
        ("ana", json!({ "key": "o1", "task": task }), ProblemKind::InvalidRequest),
        ("ana", json!(["paid"]), ProblemKind::InvalidRequest),
        ("ana", json!({ "name": long, "task": task }), ProblemKind::InvalidRequest),
    ] {
        let reply = direct(intake.accept(&signal(by, "s1", &body)).await.unwrap());
        let SubmitReply::Problem(problem) = &reply else { panic!("{reply:?}") };
        assert_eq!(problem.known(), Some(kind), "{by}: {problem}");
    }
}

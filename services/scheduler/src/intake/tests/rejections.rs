//! What cannot be accepted, and how its problem is kept beside it.

use super::*;

/// A submission with a body of any bytes.
fn with_body(body: impl Into<Bytes>) -> Delivery {
    Delivery { body: body.into(), ..asking() }
}

/// Takes a message in to its end; gives its problem, if it was rejected.
async fn rejected(world: &IntakeFixture, message: Delivery) -> Option<(Problem, BrokerMessage)> {
    let answer = world.intake.accept(&message).await.unwrap();
    if is_promised(&answer) {
        return None;
    }
    world.intake.finish(&message, &answer, &mut false).await.unwrap();
    let reply = direct(answer);
    let SubmitReply::Problem(problem) = reply else { panic!("{reply:?}") };
    let kept = world.broker.inner.take_rejected().pop().expect("it is among the rejected");
    assert_eq!(kept.body, message.body, "as it came");
    Some((problem, kept))
}

#[tokio::test]
async fn what_cannot_be_accepted_is_kept_with_its_problem_and_the_intake_goes_on() {
    let world = world();
    let plan = |field: &str, value: &str| {
        let mut plan = json!({"kind": "k", "steps": [{"id": "a", "uses": "echo"}]});
        plan[field] = json!(value);
        Bytes::from(plan.to_string())
    };
    let long = "x".repeat(256);
    for (body, kind) in [
        (Bytes::from_static(b"{\xff}"), ProblemKind::InvalidJson),
        (
            Bytes::from_static(br#"{"kind":"k","input":{"a":NaN},"steps":[]}"#),
            ProblemKind::InvalidJson,
        ),
        (plan("idempotency_key", &long), ProblemKind::InvalidPlan),
        (plan("idempotency_key", "a\nb"), ProblemKind::InvalidPlan),
        (plan("kind", &long), ProblemKind::InvalidPlan),
        (plan("owner", &long), ProblemKind::InvalidPlan),
    ] {
        let (problem, _) = rejected(&world, with_body(body.clone())).await.expect("a problem");
        assert_eq!(problem.known(), Some(kind), "{body:?}: {problem}");
    }
    assert!(rejected(&world, with_body(plan("kind", "k"))).await.is_none(), "a good one is taken");
}

#[tokio::test]
async fn thousands_of_faults_are_answered_whole_and_kept_within_a_header() {
    let world = world();
    let steps: Vec<Value> = (0..5_000).map(|n| json!({"id": format!("/{n}")})).collect();
    let body = json!({"kind": "k", "steps": steps}).to_string();
    let (problem, kept) = rejected(&world, with_body(body)).await.expect("a problem");
    assert!(problem.errors.len() >= 5_000, "{}", problem.errors.len());
    let header = kept.headers.iter().find(|(name, _)| name == PROBLEM_HEADER);
    let (_, header) = header.expect("the problem stands beside it");
    assert!(header.len() <= 32 * 1024, "all headers fit one frame: {} bytes", header.len());
    let shown: Problem = serde_json::from_str(header).unwrap();
    assert_eq!((&shown.kind, &shown.detail), (&problem.kind, &problem.detail));
    assert!(!shown.errors.is_empty());
}

#[tokio::test]
async fn a_user_without_a_grant_publishes_within_a_ceiling_and_one_with_a_grant_within_its_own() {
    let world = world();
    let submission = |id: &str, effect: &str| {
        let step = json!({
            "id": "a", "uses": "echo", "queue": "vault", "timeout": {"attempt": "48h"},
            "effect": {"class": effect, "target": "bank"},
        });
        let plan = json!({
            "kind": "k", "owner": "user:boss", "operators": ["group:all"], "steps": [step],
        });
        Delivery { message_id: Some(id.to_owned()), ..with_body(plan.to_string()) }
    };
    let refused = world.intake.accept(&submission("beyond", "irreversible")).await.unwrap();
    let problem = problem_of(refused);
    assert_eq!(problem.known(), Some(ProblemKind::Forbidden), "{problem}");
    let places: Vec<&str> = problem.errors.iter().map(|fault| fault.pointer.as_str()).collect();
    for place in ["/owner", "/operators/0", "/steps/0/effect", "/steps/0/timeout/attempt"] {
        assert!(places.contains(&place), "{place} of {places:?}");
    }
    assert!(!places.contains(&"/steps/0/queue"), "any queue may be reached: {places:?}");
    let ceiling =
        Ceiling { owners: Some(["*".to_owned().try_into().unwrap()].into()), ..Ceiling::default() };
    let grant = TokenGrant { ceiling, ..TokenGrant::new(who("user:ana"), Role::Publisher) };
    assert!(world.intake.tokens.register_amqp_user("ana", grant).await.unwrap().is_some());
    let granted = world.intake.accept(&submission("granted", "none")).await.unwrap();
    assert!(is_promised(&granted), "{granted:?}");
}

#[tokio::test]
async fn a_reply_is_known_by_its_requests_correlation_id_or_else_by_its_message_id() {
    let world = world();
    let long = "é".repeat(127); // with its kind before it longer than a message id may be
    for (id, correlation) in [("m1", Some("c1")), ("m2", None), (long.as_str(), None)] {
        let message = Delivery {
            message_id: Some(id.to_owned()),
            correlation_id: correlation.map(str::to_owned),
            ..asking()
        };
        assert!(is_promised(&world.intake.accept(&message).await.unwrap()), "{id}");
        world.intake.engine.close_outbox(PUBLISH_TIMEOUT).await;
        let reply = world.broker.inner.take_replies("replies").pop().expect("a reply");
        assert_eq!(reply.correlation_id.as_deref(), Some(correlation.unwrap_or(id)));
        assert!(reply.message_id.len() <= 255, "{}", reply.message_id);
    }
}

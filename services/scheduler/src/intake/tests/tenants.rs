//! Sends every kind of message with each credential that must not reach a tenant's data.

use standfast_domain::rules::permissions::delegation::Delegation;
use standfast_domain::rules::permissions::scoped::{Capability, ScopedGrant, TokenScope};
use standfast_engine::installation::tokens::SCOPED_PREFIX;
use standfast_protocol::headers::TENANT;

use super::*;

const OWNER: &str = "service:shop/acme";

fn target() -> TaskId {
    TaskId::keyed(&Principal::from_owner_input(OWNER).unwrap(), "m1")
}

fn plan() -> Value {
    let wait = json!({ "id": "paid", "uses": "signal", "with": { "name": "paid", "key": "k" } });
    json!({ "kind": "k", "operators": ["service:shop"], "steps": [wait] })
}

fn message(routing_key: &str, body: &Value, token: &str, tenant: &str) -> Delivery {
    let mut message = delivery("", Some(token));
    message.headers.push((TENANT.to_owned(), tenant.to_owned()));
    Delivery { routing_key: routing_key.to_owned(), body: body.to_string().into(), ..message }
}

/// Returns messages that aim at the data of `acme`.
fn bodies(routing_key: &str) -> Vec<Value> {
    match routing_key {
        SUBMIT => vec![json!({ "kind": "k", "owner": OWNER, "steps": plan()["steps"] })],
        STOP => vec![json!({ "task": target() })],
        SIGNAL => vec![
            json!({ "name": "paid", "key": "k" }),
            json!({ "name": "paid", "key": "k", "task": target() }),
            json!({ "name": "paid", "key": "k", "keep": "1h", "to": OWNER }),
        ],
        SOURCE => vec![json!({ "name": "prices", "version": "v2" })],
        TRIGGER => vec![json!({})],
        other => panic!("add messages for `{other}`"),
    }
}

async fn problems(intake: &Intake, token: &str, tenant: &str) -> Vec<(&'static str, Problem)> {
    let mut all = Vec::new();
    for key in ROUTING_KEYS {
        for body in bodies(key) {
            let answer = intake.accept(&message(key, &body, token, tenant)).await.unwrap();
            all.push((key, problem_of(answer)));
        }
    }
    all
}

#[tokio::test]
async fn no_message_reaches_a_tenant_from_another_or_with_a_scoped_token() {
    let IntakeFixture { intake, dir: _dir, .. } = world();
    let admin = intake.tokens.create(Role::Admin, &who("service:shop"), "").await.unwrap();
    let before = problems(&intake, &admin.secret, "globex").await;
    let submitted = intake.accept(&message(SUBMIT, &plan(), &admin.secret, "acme")).await.unwrap();
    assert!(is_promised(&submitted), "{submitted:?}");
    intake.engine.finish_follow_ups(PUBLISH_TIMEOUT).await;
    let header = intake.engine.read_header(&target()).await.unwrap().unwrap();
    assert_eq!(problems(&intake, &admin.secret, "globex").await, before);

    let grant = |expires_at| ScopedGrant {
        issuer: who("service:shop"),
        token: Some(admin.id.clone()),
        delegation: Delegation::parse(Some("acme"), None, None).unwrap(),
        scope: TokenScope::Task {
            task: target(),
            at: header.created_at,
            signals: ["paid".into()].into(),
        },
        can: Capability::ALL.into(),
        expires_at,
    };
    let valid =
        intake.tokens.sign(SCOPED_PREFIX, &grant(Time(header.created_at.0 * 2))).await.unwrap();
    let expired = intake.tokens.sign(SCOPED_PREFIX, &grant(Time(0))).await.unwrap();
    for token in [format!("{valid}A"), format!("{}A", admin.secret), valid, expired] {
        for (key, problem) in problems(&intake, &token, "acme").await {
            assert!(problem.status == 401 || key == TRIGGER, "{key}: {problem}");
        }
    }
    assert_eq!(intake.engine.read_header(&target()).await.unwrap(), Some(header));
    let own = message(STOP, &bodies(STOP)[0], &admin.secret, "acme");
    assert_eq!(outcome(&intake.accept(&own).await.unwrap()), "stopped");
}

#[tokio::test]
async fn a_rejected_message_cannot_be_requeued_into_another_tenant() {
    let world = world();
    let admin = world.intake.tokens.create(Role::Admin, &who("service:shop"), "").await.unwrap();
    let mut again =
        sent_again(&world, &message(STOP, &bodies(STOP)[0], &admin.secret, "globex")).await;
    again.routing_key = STOP.to_owned();
    assert_eq!(problem_of(world.intake.accept(&again).await.unwrap()).status, 404);
    again.headers.iter_mut().find(|(name, _)| name == TENANT).unwrap().1 = "acme".to_owned();
    assert_eq!(problem_of(world.intake.accept(&again).await.unwrap()).status, 401);
}

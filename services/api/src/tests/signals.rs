//! Signals over HTTP: who takes one, what is kept, and what is said of the others.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use standfast_domain::ids::Principal;
use standfast_engine::installation::tokens::{Role, TokenGrant};

use super::{JSON, TestApi, TestResponse, request};

/// An installation with a shop, which owns tasks, a bank and a stranger.
struct SignalFixture {
    world: TestApi,
    secrets: Vec<(&'static str, String)>,
}

impl SignalFixture {
    async fn start() -> Self {
        let world = TestApi::open().await;
        let mut secrets = Vec::new();
        for name in ["shop", "bank", "stranger"] {
            let who = Principal::new(format!("service:{name}")).unwrap();
            let grant = TokenGrant::new(who, Role::Publisher);
            secrets.push((name, world.api.tokens().issue(grant).await.unwrap().secret));
        }
        Self { world, secrets }
    }

    async fn send(&self, who: &str, path: &str, body: &Value) -> TestResponse {
        let secret = &self.secrets.iter().find(|(name, _)| *name == who).unwrap().1;
        let token = format!("Bearer {secret}");
        let headers = [JSON, ("authorization", token.as_str())];
        self.world.send(request("POST", path, &headers, body.to_string())).await
    }

    /// Submits a task that waits for the signal `paid`, at first or after another one.
    async fn submit(&self, order: &str, first: Option<&str>) -> String {
        let wait = json!({ "id": "wait", "uses": "signal", "needs": first.as_slice(),
                           "with": { "name": "paid", "key": order, "by": "service:bank" } });
        let before = first.map(|id| json!({ "id": id, "uses": "echo" }));
        let steps: Vec<Value> = before.into_iter().chain([wait]).collect();
        let plan = json!({ "kind": "order", "steps": steps });
        let made = self.send("shop", "/v1/tasks", &plan).await;
        assert_eq!(made.status, 201, "{}", made.json());
        made.json()["id"].as_str().unwrap().to_owned()
    }
}

#[tokio::test]
async fn a_signal_reaches_all_that_wait_for_it_and_nobody_else() {
    let world = SignalFixture::start().await;
    let tasks = [world.submit("a", None).await, world.submit("a", None).await];
    let other = world.submit("b", None).await;
    let signal = json!({ "name": "paid", "key": "a", "payload": { "cents": 5 } });
    let refused = world.send("stranger", "/v1/signals", &signal).await;
    assert_eq!(refused.status, 409, "a stranger sees no task that waits: {}", refused.json());
    let sent = world.send("bank", "/v1/signals", &signal).await;
    assert_eq!(sent.status, 200, "{}", sent.json());
    let taken: BTreeSet<String> =
        serde_json::from_value(sent.json()["tasks"].clone()).expect("a list of ids");
    assert_eq!(taken, BTreeSet::from(tasks), "and not {other}");
    let again = world.send("bank", "/v1/signals", &signal).await;
    assert_eq!(again.status, 409, "nobody waits any more: {}", again.json());
}

#[tokio::test]
async fn a_task_that_is_named_keeps_what_comes_too_early() {
    let world = SignalFixture::start().await;
    let task = world.submit("a", Some("pack")).await;
    let path = format!("/v1/tasks/{task}/signals");
    let signal = json!({ "name": "paid", "key": "a", "id": "payment-1", "payload": 1 });
    for became in ["kept", "known"] {
        let sent = world.send("bank", &path, &signal).await;
        assert_eq!(sent.json()["became"], became, "{}", sent.json());
    }
    let long = json!({ "name": "paid", "id": "x".repeat(256) });
    let refused = world.send("bank", &path, &long).await;
    assert_eq!(refused.status, 422, "{}", refused.json());
    assert!(refused.json().to_string().contains("/id"), "{}", refused.json());
    assert_eq!(world.send("stranger", &path, &signal).await.status, 404);
}

#[tokio::test]
async fn a_signal_reaches_more_than_a_thousand_tasks() {
    let world = SignalFixture::start().await;
    let tasks = futures::future::join_all((0..1_001).map(|_| world.submit("a", None))).await;
    let sent = world.send("bank", "/v1/signals", &json!({ "name": "paid", "key": "a" })).await;
    let taken: BTreeSet<String> = serde_json::from_value(sent.json()["tasks"].take()).unwrap();
    assert_eq!(taken, BTreeSet::from_iter(tasks));
}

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

    async fn get(&self, who: &str, path: &str) -> Value {
        self.send(who, path, &Value::Null).await.json()
    }

    /// Sends a POST, or a GET if `body` is null.
    async fn send(&self, who: &str, path: &str, body: &Value) -> TestResponse {
        let method = if body.is_null() { "GET" } else { "POST" };
        let secret = &self.secrets.iter().find(|(name, _)| *name == who).unwrap().1;
        let token = format!("Bearer {secret}");
        let headers = [JSON, ("authorization", token.as_str())];
        self.world.send(request(method, path, &headers, body.to_string())).await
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

#[tokio::test]
async fn a_kept_signal_crosses_tenants_only_if_both_name_each_other() {
    let world = SignalFixture::start().await;
    let task = world.submit("4711", None).await;
    let mut signal = json!({ "name": "paid", "key": 4711, "keep": "1h" });
    let unaddressed = world.send("bank", "/v1/signals", &signal).await.json();
    assert_eq!(unaddressed["status"], "waiting");
    assert!(unaddressed["note"].as_str().unwrap().contains("service:shop"));
    signal["to"] = json!("service:shop");
    let unwanted = world.send("stranger", "/v1/signals", &signal).await.json();
    assert_eq!(unwanted, json!({ "tasks": [], "number": 1, "status": "waiting" }));
    assert_eq!(world.send("bank", "/v1/signals", &signal).await.json()["tasks"], json!([task]));
    assert_eq!(world.get("shop", "/v1/signals").await["messages"], json!([]));
}

#[tokio::test]
async fn tenants_that_use_one_key_get_their_own_tasks_and_conversations() {
    let world = SignalFixture::start().await;
    let mut signal = json!({ "name": "go", "key": "k", "start": super::chain(&["a"]) });
    for who in ["shop", "stranger"] {
        assert_eq!(world.send(who, "/v1/signals", &signal).await.json()["started"], true);
        assert_eq!(world.send(who, &chat("/messages"), &message()).await.json()["number"], 1);
        assert_eq!(
            world.get(who, "/v1/conversations").await["conversations"].as_array().unwrap().len(),
            1
        );
    }
    signal["to"] = json!("service:shop");
    assert_eq!(world.send("stranger", "/v1/signals", &signal).await.status, 403);
    let reads = ["", "/state", "/messages", "/stream"].map(|route| (route, Value::Null, 404));
    let changes = [
        ("/messages", message(), 404),
        ("/stop", json!({ "turn": 1 }), 404),
        ("/close", json!({}), 404),
    ];
    for (route, body, status) in reads.into_iter().chain(changes) {
        let path = format!("{}&owner=service:shop", chat(route));
        assert_eq!(world.send("stranger", &path, &body).await.status, status, "{route}");
    }
}

#[tokio::test]
async fn a_full_mailbox_refuses_new_signals_but_recognises_a_retry() {
    let world = SignalFixture::start().await;
    let send = async |id: u32| {
        world
            .send(
                "shop",
                "/v1/signals",
                &json!({ "name": "n", "key": "k", "keep": "1h", "id": id }),
            )
            .await
    };
    for id in 0..250 {
        assert_eq!(send(id).await.status, 200);
    }
    let refused = send(250).await;
    assert!(refused.status == 429 && refused.headers.contains_key("retry-after"));
    assert_eq!(send(0).await.json()["duplicate"], true);
    let (mut page, mut numbers) = (world.get("shop", "/v1/signals").await, Vec::new());
    loop {
        numbers.extend(
            page["messages"].as_array().unwrap().iter().filter_map(|it| it["number"].as_u64()),
        );
        let Some(cursor) = page["next_cursor"].as_str() else { break };
        page = world.get("shop", &format!("/v1/signals?cursor={cursor}")).await;
    }
    numbers.sort_unstable();
    assert!(numbers.into_iter().eq(1..=250));
}

#[tokio::test]
async fn a_closed_conversation_is_purged_with_its_turns_and_messages() {
    let world = TestApi::open().await;
    let sent = world.post(&chat("/messages"), &message()).await.json();
    for _ in 0..60 {
        world.post(&chat("/messages"), &message()).await;
    }
    let purge = async || world.send(request("DELETE", &chat(""), &[], "")).await;
    assert_eq!(purge().await.status, 409);
    assert_eq!(world.post(&chat("/close"), &json!({})).await.status, 200);
    let task = format!("/v1/tasks/{}", sent["tasks"][0].as_str().unwrap());
    world.get(&format!("{task}/result?wait_ms=20000")).await;
    assert_eq!(purge().await.json(), json!({ "deleted": true }));
    for path in [task, chat("")] {
        assert_eq!(world.get(&path).await.status, 404);
    }
    assert_eq!(world.get("/v1/conversations").await.json()["conversations"], json!([]));
}

fn chat(route: &str) -> String {
    format!("/v1/conversations/chat{route}?key=k")
}

fn message() -> Value {
    json!({ "message": "hello", "options": { "conversation": {}, "wait_for_handlers": true } })
}

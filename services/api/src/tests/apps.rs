//! Named apps own their handlers, and the keys that follow from their names.

mod schedules;

use serde_json::{Value, json};

use super::scenario::{Scenario, step, with};
use super::{TestResponse, chain};

/// An installation whose workers poll.
struct Apps(Scenario);

/// The announcement of a worker with the function `sync` and the step `notify`.
fn worker(id: &str, app: Option<&str>, queue: &str) -> Value {
    json!({ "worker": id, "app": app, "queues": [queue], "functions": { "sync": {} },
        "handlers": [{ "name": "sync" }, { "name": "notify" }, { "name": "exec" }] })
}

/// A worker of an app that has its own queue, and these options for `sync`.
fn own(app: &str, options: Value) -> Value {
    with(worker(app, Some(app), app), json!({ "functions": { "sync": options } }))
}

impl Apps {
    async fn new() -> Self {
        Self(Scenario::start(json!([step("a", &[])])).await)
    }

    async fn send(&self, method: &str, path: &str, body: Value) -> TestResponse {
        self.0.send("own", method, path, body).await
    }

    async fn announce(&self, worker: Value) {
        self.0.ok("own", "/v1/workers", worker).await;
    }

    async fn leave(&self, id: &str) {
        self.announce(json!({ "worker": id, "queues": [], "handlers": [], "leaving": true })).await;
    }

    /// Returns the explanation of a 409.
    async fn refusal(&self, path: &str, body: Value) -> String {
        let response = self.send("POST", path, body).await;
        assert_eq!(response.status, 409, "{}", response.json());
        response.json()["detail"].as_str().unwrap().to_owned()
    }

    async fn start(&self, queue: &str) -> TestResponse {
        self.send("POST", "/v1/tasks", json!({ "function": "sync", "queue": queue })).await
    }

    async fn poll(&self, id: &str, queue: &str) -> TestResponse {
        self.0.idle().await;
        let poll = json!({ "worker": id, "queue": queue, "handlers": ["sync"] });
        self.send("POST", "/v1/claims", poll).await
    }

    /// Submits a plan, and returns the queue of its first step.
    async fn queue_of(&self, plan: Value, step: &str) -> Value {
        let task = self.0.of(&self.0.ok("own", "/v1/tasks", plan).await["id"]);
        task.get(&format!("steps/{step}")).await["queue"].take()
    }
}

#[tokio::test]
async fn a_name_on_a_queue_belongs_to_the_first_named_app() {
    let apps = Apps::new().await;
    apps.announce(worker("unnamed", None, "default")).await;
    apps.announce(worker("shop", Some("shop"), "default")).await;
    apps.leave("shop").await;
    for (app, claimant) in [(Some("hr"), "app `hr`"), (None, "an unnamed app")] {
        let mut other = worker("other", app, "default");
        other["handlers"].as_array_mut().unwrap().push(json!({ "name": "audit" }));
        let detail = apps.refusal("/v1/workers", other).await;
        assert!(detail.contains("belongs to app `shop`") && detail.contains(claimant), "{detail}");
    }
    // Neither the built-in handlers nor the other names of a refused worker are owned.
    let free = json!({ "worker": "free", "app": "audit", "queues": ["default"],
        "handlers": [{ "name": "exec" }, { "name": "audit" }] });
    apps.announce(free).await;
    assert_eq!(apps.0.get("/v1/workers").await["workers"][0]["app"], "audit");
}

#[tokio::test]
async fn only_an_announced_worker_of_the_app_can_poll_for_its_names() {
    let apps = Apps::new().await;
    apps.announce(worker("unnamed", None, "q")).await;
    apps.announce(worker("shop", Some("shop"), "q")).await;
    apps.start("q").await;
    assert_eq!(apps.poll("unnamed", "q").await.status, 409);
    assert_eq!(apps.poll("stranger", "q").await.status, 503);
    assert_eq!(apps.poll("shop", "q").await.status, 200);
}

#[tokio::test]
async fn a_name_of_two_apps_needs_a_queue_until_one_is_forgotten() {
    let apps = Apps::new().await;
    apps.announce(own("shop", json!({}))).await;
    let planned = with(chain(&[]), json!({ "steps": [{ "id": "a", "uses": "notify" }] }));
    assert_eq!(apps.queue_of(planned.clone(), "a").await, "shop");
    apps.announce(own("hr", json!({}))).await;
    assert_eq!(apps.send("DELETE", "/v1/apps/shop", Value::Null).await.status, 409);
    apps.leave("shop").await;
    let start = json!({ "function": "sync" });
    let child = json!([{ "id": "a", "uses": "task", "with": { "plan": start } }]);
    let typed = with(start.clone(), json!({ "arguments": { "n": "1" } }));
    for plan in [start.clone(), typed, planned, with(chain(&[]), json!({ "steps": child }))] {
        let error = apps.send("POST", "/v1/tasks", plan).await.json()["errors"][0].to_string();
        assert!(["app `hr`", "app `shop`", "set `queue`"].iter().all(|it| error.contains(it)));
    }
    assert_eq!(apps.start("shop").await.status, 201);
    assert_eq!(apps.send("DELETE", "/v1/apps/shop", Value::Null).await.json()["deleted"], true);
    assert_eq!(apps.queue_of(start, "main").await, "hr");
}

#[tokio::test]
async fn a_start_does_not_follow_a_function_out_of_its_app() {
    let apps = Apps::new().await;
    apps.announce(own("shop", json!({}))).await;
    apps.leave("shop").await;
    apps.announce(worker("unnamed", None, "default")).await;
    assert_eq!(apps.queue_of(json!({ "function": "sync" }), "main").await, "shop");
}

#[tokio::test]
async fn apps_share_no_singleton_debounce_or_default_limit_key() {
    for options in [
        json!({ "singleton": true, "concurrency": 1, "rate": "1/h" }),
        json!({ "debounce": { "key": "all", "period": "1h" } }),
    ] {
        let (apps, mut tasks) = (Apps::new().await, Vec::new());
        for app in ["shop", "hr"] {
            apps.announce(own(app, options.clone())).await;
            let started = apps.start(app).await;
            assert_eq!(started.status, 201, "{}", started.json());
            tasks.push(apps.0.of(&started.json()["id"]));
            let expected = if options["debounce"].is_null() { 200 } else { 204 };
            assert_eq!(apps.poll(app, app).await.status, expected);
        }
        assert_ne!(tasks[0].get("").await["state"], "cancelled");
    }
}

#[tokio::test]
async fn an_app_that_gets_a_name_keeps_the_keys_of_its_open_tasks() {
    let apps = Apps::new().await;
    let singleton = json!({ "functions": { "sync": { "singleton": true } } });
    apps.announce(with(worker("unnamed", None, "q"), singleton.clone())).await;
    assert_eq!(apps.start("q").await.status, 201);
    apps.announce(with(worker("shop", Some("shop"), "q"), singleton)).await;
    assert_eq!(apps.start("q").await.problem(), "already_running");
}

#[tokio::test]
async fn triggers_start_a_receiver_in_each_app() {
    let apps = Apps::new().await;
    for app in ["shop", "hr"] {
        apps.announce(own(app, json!({}))).await;
        let trigger = json!({ "exchange": "events", "plan": { "function": "sync", "queue": app },
            "routing_key": "#", "key": "${{ event.body.order }}",
            "signal": { "name": app, "key": "${{ event.body.order }}" } });
        let path = format!("/v1/triggers/{app}");
        let event = json!({ "id": app, "body": { "order": "17" } });
        let saved = apps.send("PUT", &path, trigger).await;
        assert_eq!(saved.status, 200, "{}", saved.json());
        apps.0.ok("own", &format!("{path}/events"), event).await;
        assert_eq!(apps.poll(app, app).await.status, 200);
    }
}

#[tokio::test]
async fn a_conversation_belongs_to_one_app_on_every_queue() {
    let apps = Apps::new().await;
    let conversation = json!({ "conversation": {} });
    apps.announce(own("shop", conversation.clone())).await;
    let detail = apps.refusal("/v1/workers", own("hr", conversation)).await;
    assert!(detail.starts_with("conversation `sync` belongs to app `shop`"), "{detail}");
}

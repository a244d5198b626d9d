//! Functions across builds, driven through the worker protocol.

use serde_json::{Value, json};

use super::functions::call;
use super::scenario::{Scenario, with};

/// A worker whose ID is its build. The build `old` is an SDK that announces none.
struct Worker<'a>(&'a Scenario, &'static str);

impl Worker<'_> {
    fn identity(&self) -> Value {
        json!({ "worker": self.1, "build": (self.1 != "old").then_some(self.1) })
    }

    async fn announce(&self) {
        let body = json!({ "queues": ["default"], "functions": { "other": {} },
            "handlers": [{ "name": "echo" }, { "name": "other" }] });
        self.0.ok("worker", "/v1/workers", with(self.identity(), body)).await;
    }

    async fn poll(&self, handlers: &[&str]) -> Option<Value> {
        self.0.idle().await;
        let body = json!({ "queue": "default", "handlers": handlers, "wait_ms": 0 });
        let response =
            self.0.send("worker", "POST", "/v1/claims", with(self.identity(), body)).await;
        (response.status == 200).then(|| response.json())
    }

    /// Claims a step. A first poll may only wake the step's function.
    async fn claim(&self, step: &str) -> Value {
        let claim = match self.poll(&["echo", "other"]).await {
            None => self.poll(&["echo", "other"]).await,
            found => found,
        };
        let claim = claim.unwrap_or_else(|| panic!("{} cannot claim `{step}`", self.1));
        assert_eq!(claim["step"], step);
        claim
    }

    async fn send(&self, claim: &Value, path: &str, body: Value) -> Value {
        self.0.report(claim, path, with(body, json!({ "worker": self.1 }))).await
    }

    async fn finish(&self, claim: &Value) {
        self.send(claim, "complete", json!({ "outcome": { "status": "succeeded" } })).await;
    }
}

fn payment() -> Value {
    let mut pay = call("pay", 0, json!(5));
    pay["step"]["effect"] = json!("idempotent");
    pay
}

/// Starts a function that `build` has suspended with a payment in the queue.
async fn paying(build: &'static str) -> Scenario {
    let task = Scenario::start(json!([{ "id": "main", "uses": "other", "function": true }])).await;
    let worker = Worker(&task, build);
    worker.announce().await;
    let main = worker.claim("main").await;
    worker.send(&main, "sync", json!({ "calls": [payment()] })).await;
    worker.send(&main, "sync", json!({ "suspend": true })).await;
    task
}

#[tokio::test]
async fn an_incompatible_build_leaves_the_task_to_a_connected_one() {
    for (first, second) in [("v1", "v2"), ("old", "v2"), ("v1", "old")] {
        let task = paying(first).await;
        let (old, new) = (Worker(&task, first), Worker(&task, second));
        new.announce().await;
        let main = new.claim("main").await;
        let inserted = json!({ "calls": [call("check", 0, json!(1))] });
        assert_eq!(new.send(&main, "sync", inserted).await["status"], "ended");
        assert_eq!(new.poll(&["echo", "other"]).await, None, "it is not offered either again");
        assert_eq!(task.status("main").await, "ready");
        old.finish(&old.claim("pay").await).await;
        old.finish(&old.claim("main").await).await;
        task.assert_state("completed").await;
    }
}

#[tokio::test]
async fn a_call_that_only_an_incompatible_build_asks_for_wakes_its_function() {
    let task = paying("v1").await;
    let (old, new) = (Worker(&task, "v1"), Worker(&task, "v2"));
    new.announce().await;
    new.send(&new.claim("main").await, "sync", json!({ "suspend": true })).await;
    let main = old.poll(&["other"]).await.unwrap();
    old.send(&main, "sync", json!({ "suspend": true })).await;
    assert_eq!(new.poll(&["echo", "other"]).await, None);
    // A scheduler holds it from here, if `v1` has left.
    assert_eq!(task.status("main").await, "ready");
    assert!(task.get("explain").await["why"]["text"].to_string().contains("`v2` cannot replay it"));
}

#[tokio::test]
async fn a_timeout_is_cancelled_only_by_a_build_that_adopts_the_function() {
    let task = Scenario::start(json!([{ "id": "main", "uses": "other", "function": true }])).await;
    let [old, bad, good] = ["v1", "v2", "v3"].map(|build| Worker(&task, build));
    old.announce().await;
    let timer = json!({ "step": { "id": "timeout", "uses": "timer", "with": { "for": "1h" } } });
    let calls = [payment(), with(call("timeout", 0, Value::Null), timer)];
    let main = old.claim("main").await;
    old.send(&main, "sync", json!({ "calls": calls })).await;
    old.send(&main, "sync", json!({ "suspend": true })).await;
    for (worker, next, status) in
        [(bad, call("check", 0, json!(1)), "timer"), (good, payment(), "skipped")]
    {
        worker.announce().await;
        let main = worker.claim("main").await;
        worker.send(&main, "sync", json!({ "cancel": ["timeout"] })).await;
        worker.send(&main, "sync", json!({ "calls": [next] })).await;
        assert_eq!(task.status("timeout").await, status);
    }
    task.assert_state("running").await;
}

#[tokio::test]
async fn a_build_that_makes_the_call_again_may_run_it() {
    let task = paying("v1").await;
    let new = Worker(&task, "v2");
    new.announce().await;
    let main = new.claim("main").await;
    let before = new.send(&main, "sync", json!({ "describe": true, "start": ["pay"] })).await;
    assert_eq!(before["claims"], json!([]));
    assert_eq!(before["described"]["pay"]["other_build"], "v1");
    let after = new.send(&main, "sync", json!({ "calls": [payment()], "start": ["pay"] })).await;
    assert_eq!(after["claims"][0]["step"], "pay");
    assert_ne!(after["run"], before["run"], "the cache of the other build is invalid");
    task.assert_state("running").await;
}

#[tokio::test]
async fn an_open_call_cannot_be_kept_or_run_by_another_application_but_can_be_rewound() {
    let task = paying("v1").await;
    let leaving = json!({ "worker": "v1", "queues": [], "handlers": [], "leaving": true });
    task.ok("worker", "/v1/workers", leaving).await;
    let new = Worker(&task, "v2");
    new.announce().await;
    let main = new.claim("main").await;
    assert_eq!(new.send(&main, "sync", json!({ "suspend": true })).await["status"], "ended");
    task.assert_state("blocked").await;
    assert_eq!(Worker(&task, "payments").poll(&["echo"]).await, None);

    let explained = task.get("explain").await;
    let answers = explained["why"]["holds"][0]["answers"].as_array().unwrap();
    assert_eq!(Vec::from_iter(answers.iter().map(|it| &it["answer"])), ["retry", "stop"]);
    let refused = task.try_answer("own", "main", json!({ "answer": "keep" })).await.json();
    assert!(refused["detail"].as_str().unwrap().contains("standfast rewind"), "{refused}");

    task.answer("own", "main", "retry").await;
    new.send(&new.claim("main").await, "sync", json!({ "suspend": true })).await;
    task.rewind(json!({ "to": "pay" })).await;
    new.finish(&new.claim("main").await).await;
    task.assert_state("completed").await;
}

#[tokio::test]
async fn only_the_result_of_another_builds_call_without_an_effect_can_be_kept() {
    for (build, changed, status) in
        [("v2", "think", "running"), ("v1", "think", "ended"), ("v2", "pay", "ended")]
    {
        let task = paying("v1").await;
        let old = Worker(&task, "v1");
        old.finish(&old.claim("pay").await).await;
        let main = old.claim("main").await;
        old.send(&main, "sync", json!({ "from": 1, "calls": [call("think", 1, json!(1))] })).await;
        old.send(&main, "sync", json!({ "from": 1, "suspend": true })).await;
        old.finish(&old.claim("think").await).await;

        let new = Worker(&task, build);
        let main = new.claim("main").await;
        let entries = new.send(&main, "sync", json!({})).await["entries"].take();
        let allowed = [0, 1].map(|index| entries[index]["may_differ"] == true);
        assert_eq!(allowed, [false, build == "v2"]);
        let report = json!({ "from": 2, "changed": [changed] });
        assert_eq!(new.send(&main, "sync", report).await["status"], status, "{build} {changed}");
    }
}

#[tokio::test]
async fn an_invalid_build_is_rejected() {
    let task = Scenario::start(json!([{ "id": "a", "uses": "echo" }])).await;
    let body = json!({ "worker": "w", "queues": [], "handlers": [], "build": "two words" });
    let problem = task.send("worker", "POST", "/v1/workers", body).await.json();
    assert_eq!(problem["errors"][0]["pointer"], "/build", "{problem}");
}

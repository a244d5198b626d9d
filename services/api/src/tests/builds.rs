//! Functions across builds, driven through the worker protocol.

mod draining;
mod races;
mod related;
mod trials;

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

    async fn leave(&self) {
        let leaving = json!({ "worker": self.1, "queues": [], "handlers": [], "leaving": true });
        self.0.ok("worker", "/v1/workers", leaving).await;
    }

    async fn poll(&self, handlers: &[&str]) -> Option<Value> {
        self.0.idle().await;
        let body = json!({ "queue": "default", "handlers": handlers, "wait_ms": 0 });
        let response =
            self.0.send("worker", "POST", "/v1/claims", with(self.identity(), body)).await;
        (response.status == 200).then(|| response.json())
    }

    /// Claims a step. A first poll may only wake the step's function.
    async fn claim_any(&self) -> Value {
        let claim = match self.poll(&["echo", "other"]).await {
            None => self.poll(&["echo", "other"]).await,
            found => found,
        };
        claim.unwrap_or_else(|| panic!("{} cannot claim a step", self.1))
    }

    async fn claim(&self, step: &str) -> Value {
        let claim = self.claim_any().await;
        assert_eq!(claim["step"], step);
        claim
    }

    /// Finishes `pay` and then its function. Both are ready, so either may be claimed first.
    async fn finish_payment_and_function(&self) {
        let mut claims = [self.claim_any().await, self.claim_any().await];
        claims.sort_by_key(|claim| claim["step"] != "pay");
        for (claim, step) in claims.iter().zip(["pay", "main"]) {
            assert_eq!(claim["step"], step);
            self.finish(claim).await;
        }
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

fn timer(id: &str) -> Value {
    let step = json!({ "id": id, "uses": "timer", "with": { "for": "1h" } });
    with(call(id, 0, Value::Null), json!({ "step": step }))
}

/// Starts a function that `build` has suspended with a payment in the queue.
async fn paying(build: &'static str) -> Scenario {
    suspended(build, json!({ "calls": [payment()] })).await
}

/// Starts a function that `build` has suspended after one request.
async fn suspended(build: &'static str, request: Value) -> Scenario {
    let task = Scenario::start(json!([{ "id": "main", "uses": "other", "function": true }])).await;
    let worker = Worker(&task, build);
    worker.announce().await;
    let main = worker.claim("main").await;
    worker.send(&main, "sync", request).await;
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
        old.finish_payment_and_function().await;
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
    let calls = [payment(), timer("timeout")];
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
async fn an_open_call_is_described_even_if_it_settles_during_the_request() {
    let task = Scenario::start(json!([{ "id": "main", "uses": "other", "function": true }])).await;
    let worker = Worker(&task, "v1");
    worker.announce().await;
    let main = worker.claim("main").await;
    let ids = |calls: &Value| json!(Vec::from_iter(calls.as_object().unwrap().keys()));
    for number in 0..20 {
        let id = format!("timer-{number}");
        worker.send(&main, "sync", json!({ "calls": [timer(&id)] })).await;
        let (read, _) = tokio::join!(
            worker.send(&main, "sync", json!({ "describe": true })),
            worker.send(&main, "sync", json!({ "cancel": [id] })),
        );
        assert_eq!(ids(&read["described"]), read["open"]);
    }
}

#[tokio::test]
async fn an_open_call_cannot_be_kept_or_run_by_another_application_but_can_be_rewound() {
    let task = paying("v1").await;
    Worker(&task, "v1").leave().await;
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
async fn a_changed_effect_that_is_still_open_cannot_be_kept() {
    let task = paying("v1").await;
    let (worker, mut changed) = (Worker(&task, "v2"), payment());
    Worker(&task, "v1").leave().await;
    worker.announce().await;
    (changed["step"]["args"], changed["fingerprint"]) = (json!("another order"), json!("other"));
    worker.send(&worker.claim("main").await, "sync", json!({ "calls": [changed] })).await;
    task.assert_state("blocked").await;
    assert_eq!(task.try_answer("own", "main", json!({ "answer": "keep" })).await.status, 409);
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
        let report = json!({ "from": 2, "changed": [{ "step": changed, "is_model_call": true }] });
        assert_eq!(new.send(&main, "sync", report).await["status"], status, "{build} {changed}");
    }
}

#[tokio::test]
async fn a_wait_must_be_made_again_unless_it_is_a_native_timer() {
    for (id, status) in [
        ("sleep-1", "ended"),
        ("asyncio.timer-1", "running"),
        ("timer.500ms.abc123.0.0.0", "running"),
    ] {
        let task = suspended("v1", json!({ "calls": [payment(), timer(id)] })).await;
        let new = Worker(&task, "v2");
        new.announce().await;
        let request = json!({ "calls": [payment(), call("check", 0, json!(1))] });
        assert_eq!(
            new.send(&new.claim("main").await, "sync", request).await["status"],
            status,
            "{id}"
        );
    }
}

#[tokio::test]
async fn an_open_call_keeps_its_arguments_unless_the_code_passes_a_new_one() {
    let draft = |args| json!({ "calls": [call("draft", 0, args)], "start": ["draft"] });
    for (args, is_kept) in
        [(json!({ "prompt": "b" }), true), (json!({ "prompt": "a", "to": 1 }), false)]
    {
        let task =
            suspended("v1", json!({ "calls": [call("draft", 0, json!({ "prompt": "a" }))] })).await;
        let new = Worker(&task, "v2");
        new.announce().await;
        let main = new.claim("main").await;
        let changed = json!({ "step": "draft", "editable": ["prompt", "to"], "args": {} });
        new.send(&main, "sync", json!({ "changed": [changed] })).await;
        let response = new.send(&main, "sync", draft(args)).await;
        let input = is_kept.then(|| json!({ "prompt": "a" }));
        assert_eq!(response["claims"][0]["input"], json!(input), "{response}");
    }
}

#[tokio::test]
async fn keep_is_refused_if_an_inserted_call_precedes_an_open_one() {
    for (next, instead, status) in [
        (timer("sleep-1"), json!("check"), 409),
        (timer("sleep-1"), Value::Null, 200),
        (timer("asyncio.timer-1"), json!("check"), 200),
    ] {
        let think = call("think", 0, json!(1));
        let task = suspended("v1", json!({ "calls": [think, next] })).await;
        let (old, new) = (Worker(&task, "v1"), Worker(&task, "v2"));
        old.finish(&old.claim("think").await).await;
        new.announce().await;
        old.leave().await;
        let report = json!({ "missing": "think", "instead": instead });
        new.send(&new.claim("main").await, "sync", report).await;

        let hold = task.get("steps/main").await["hold"].take();
        let names_it = hold["message"].as_str().unwrap().contains("it made `check`");
        assert_eq!((&hold["call"], names_it), (&json!("think"), !instead.is_null()), "{hold}");
        let answered = task.try_answer("own", "main", json!({ "answer": "keep" })).await;
        assert_eq!(answered.status, status, "{hold}");
    }
}

#[tokio::test]
async fn a_pinned_function_stays_on_its_build_until_an_operator_retries_it() {
    let task = suspended("v1", json!({ "calls": [payment()], "pinned": true })).await;
    let new = Worker(&task, "v2");
    new.announce().await;
    Worker(&task, "v1").leave().await;
    assert_eq!(new.send(&new.claim("main").await, "sync", json!({})).await["status"], "ended");
    let hold = task.get("steps/main").await["hold"].take();
    assert!(hold["message"].as_str().unwrap().contains("to which the task is pinned"), "{hold}");
    assert_eq!(task.try_answer("own", "main", json!({ "answer": "keep" })).await.status, 409);
    task.answer("own", "main", "retry").await;
    let again = json!({ "calls": [payment()], "start": ["pay"], "pinned": true });
    let response = new.send(&new.claim("main").await, "sync", again).await;
    assert_eq!(response["claims"][0]["step"], "pay");
}

#[tokio::test]
async fn an_approval_names_its_build_and_another_application_waits_for_the_replay() {
    let mut pay = payment();
    pay["step"]["approval"] = json!(true);
    let task = suspended("v1", json!({ "calls": [pay] })).await;
    assert_eq!(task.question("pay").await["build"], "v1");
    let (new, payments) = (Worker(&task, "v2"), Worker(&task, "payments"));
    Worker(&task, "v1").leave().await;
    new.announce().await;
    task.answer("own", "pay", "approve").await;
    assert_eq!(payments.poll(&["echo"]).await, None);

    let main = new.claim("main").await;
    new.send(&main, "sync", json!({ "calls": [pay] })).await;
    new.send(&main, "sync", json!({ "suspend": true })).await;
    payments.finish(&payments.poll(&["echo"]).await.unwrap()).await;
    assert_eq!(task.get("steps/pay").await["build"], "payments");
    assert_eq!(task.get("steps/main").await["build"], "v2");
    task.assert_state("running").await;
}

#[tokio::test]
async fn an_invalid_build_is_rejected() {
    let task = Scenario::start(json!([{ "id": "a", "uses": "echo" }])).await;
    let body = json!({ "worker": "w", "queues": [], "handlers": [], "build": "two words" });
    let problem = task.send("worker", "POST", "/v1/workers", body).await.json();
    assert_eq!(problem["errors"][0]["pointer"], "/build", "{problem}");
}

#[tokio::test]
async fn a_rollback_to_an_older_sdk_holds_the_task_instead_of_retrying_it() {
    let task = Scenario::start(json!([{ "id": "main", "uses": "other", "function": true }])).await;
    let (old, new) = (Worker(&task, "old"), Worker(&task, "v2"));
    new.announce().await;
    let main = new.claim("main").await;
    new.send(&main, "sync", json!({ "calls": [payment()], "runtime": 2 })).await;
    new.send(&main, "sync", json!({ "suspend": true, "runtime": 2 })).await;
    old.announce().await;
    new.leave().await;
    assert_eq!(old.send(&old.claim("main").await, "sync", json!({})).await["status"], "ended");
    task.assert_state("blocked").await;
    assert_eq!(old.poll(&["other", "echo"]).await, None);
}

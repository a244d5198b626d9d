//! Durable functions, driven through the worker protocol.

use serde_json::{Value, json};

use super::claim_path;
use super::scenario::{Scenario, with};

/// Submits and claims a function.
async fn start() -> (Scenario, Value) {
    let task = Scenario::start(json!([{ "id": "main", "uses": "other", "function": true }])).await;
    let main = task.claim("main").await;
    (task, main)
}

pub(super) fn call(id: &str, seen: usize, args: Value) -> Value {
    let fingerprint = match args.to_string() {
        text if text.contains(standfast_domain::callback_urls::CALLBACK_PREFIX) => {
            standfast_domain::canonical::digest_hex(&args) // a URL is too long
        }
        text => text,
    };
    json!({ "step": { "id": id, "uses": "echo", "args": args }, "seen": seen, "fingerprint": fingerprint })
}

fn value(seen: usize) -> Value {
    with(call(&format!("value-{seen}"), seen, json!(seen)), json!({ "kind": "value" }))
}

impl Scenario {
    async fn sync(&self, main: &Value, request: Value) -> Value {
        self.report(main, "sync", request).await
    }

    pub(super) async fn make(&self, main: &Value, call: Value) -> Value {
        self.sync(main, json!({ "from": call["seen"], "calls": [call] })).await
    }

    async fn journal(&self) -> Vec<String> {
        let page = self.get("steps/main/journal").await;
        let entries = page["entries"].as_array().unwrap().iter();
        entries.map(|entry| entry["step"].as_str().unwrap().to_owned()).collect()
    }
}

#[tokio::test]
async fn a_retried_request_returns_the_same_claim() {
    let (task, main) = start().await;
    assert_eq!(main["input"], json!({ "usd": 10 }));
    let request = json!({ "calls": [call("a", 0, json!(1))], "start": ["a"] });
    for _ in 0..2 {
        let synced = task.sync(&main, request.clone()).await;
        assert_eq!((&synced["open"], &synced["claims"][0]["attempt"]), (&json!(["a"]), &json!(1)));
    }
}

#[tokio::test]
async fn code_that_knows_lost_calls_or_results_must_replay() {
    let (task, mut main) = start().await;
    let timer = json!({ "step": { "id": "a", "uses": "timer", "with": { "for": "1h" } } });
    task.make(&main, with(call("a", 0, Value::Null), timer)).await;
    for lost in [json!({ "from": 1 }), json!({ "recorded": 2 })] {
        assert_eq!(task.sync(&main, lost.clone()).await["status"], "running");
        for action in [json!({ "suspend": true }), json!({ "calls": [call("b", 0, json!(2))] })] {
            let synced = task.sync(&main, with(lost.clone(), action)).await;
            assert_eq!((&synced["status"], &synced["open"]), (&json!("ended"), &json!(["a"])));
            main = task.claim("main").await;
        }
    }
    let suspension = json!({ "recorded": 1, "suspend": true });
    assert_eq!(task.sync(&main, suspension).await["status"], "suspended");
}

#[tokio::test]
async fn a_rejection_wakes_the_function_with_the_note() {
    let (task, main) = start().await;
    let mut pay = call("pay", 0, json!({ "usd": 10 }));
    pay["step"]["approval"] = json!({ "by": ["user:ben"], "says": "${{ literal" });
    task.make(&main, pay).await;
    assert_eq!(task.sync(&main, json!({ "suspend": true })).await["status"], "suspended");
    task.assert_state("waiting").await;
    task.try_answer("ben", "pay", json!({ "answer": "reject", "note": "too much" })).await;
    let main = task.claim("main").await;
    let synced = task.sync(&main, json!({ "suspend": true })).await;
    let entry = &synced["entries"][0];
    assert_eq!(synced["status"], "running");
    assert_eq!(
        [&entry["status"], &entry["by"], &entry["note"]],
        ["rejected", "user:ben", "too much"]
    );
}

#[tokio::test]
async fn a_rewind_keeps_parallel_calls_and_withdraws_cancelled_ones() {
    let (task, main) = start().await;
    let timer = json!({ "step": { "id": "t", "uses": "timer", "with": { "for": "1h" } } });
    task.make(&main, with(call("t", 0, Value::Null), timer)).await;
    for (id, seen) in [("a", 0), ("b", 0), ("c", 1)] {
        task.make(&main, call(id, seen, Value::Null)).await;
        task.run(id, json!({})).await;
    }
    task.complete(&main, json!({})).await;
    task.assert_state("completed").await;
    assert_eq!(task.journal().await, ["a", "b", "c", "t"]);
    assert_eq!(task.rewind(json!({ "to": "a" })).await["withdrawn"], json!(["t", "a", "c"]));
    assert_eq!(task.journal().await, ["b"]);
    task.rewind(json!({ "input": { "usd": 20 } })).await;
    assert_eq!(task.journal().await, [""; 0]);
    assert_eq!(task.claim("main").await["input"], json!({ "usd": 20 }));
    task.assert_state("running").await;
}

#[tokio::test]
async fn a_parallel_call_that_finishes_after_the_preview_of_a_checkpoint_invalidates_it() {
    let (task, main) = start().await;
    task.make(&main, call("first", 0, Value::Null)).await;
    task.run("first", json!({})).await;
    let checkpoints = task.get("checkpoints").await;
    let request = json!({ "to": checkpoints["checkpoints"][0]["sequence"].to_string() });
    task.make(&main, call("fast", 1, Value::Null)).await;
    task.run("fast", json!({})).await;
    task.make(&main, call("slow", 1, Value::Null)).await;
    let preview = task.ok("own", "rewind/plan", request.clone()).await;
    assert_eq!(preview["withdrawn"], json!(["fast"]));
    task.run("slow", json!({})).await;
    let confirmed = with(request.clone(), json!({ "digest": preview["digest"] }));
    assert_eq!(task.send("own", "POST", "rewind", confirmed).await.status, 409);
    assert_eq!(task.rewind(request).await["withdrawn"], json!(["fast", "slow"]));
}

#[tokio::test]
async fn a_journal_longer_than_a_commit_is_forked_and_cut() {
    let (task, main) = start().await;
    for seen in 0..300 {
        task.make(&main, value(seen)).await;
    }
    let fork = task.fork(json!({ "from": "value-250" })).await;
    let resumed = fork.claim("main").await;
    let synced = fork.sync(&resumed, json!({ "from": 250 })).await;
    assert_eq!(
        [&resumed["attempt"], &synced["length"], &synced["entries"][0]["output"]],
        [2, 251, 250]
    );
    fork.rewind(json!({ "to": "value-40" })).await;
    let resumed = fork.claim("main").await;
    assert_eq!(fork.make(&resumed, value(40)).await["entries"][0]["output"], 40);
    assert_eq!(fork.journal().await, task.journal().await[..41]);
    fork.complete(&resumed, json!({})).await;
    fork.assert_state("completed").await;
}

#[tokio::test]
async fn workers_and_readers_receive_whole_arguments() {
    let (task, main) = start().await;
    task.make(&main, call("n0", 0, json!({ "list": [0], "text": "é", "same": true }))).await;
    task.run("n0", json!({})).await;
    for n in 1..4 {
        let id = format!("n{n}");
        let shared = json!({ "/list": n, "/text": 2 * n, "/same": null });
        let delta = json!({ "base": format!("n{}", n - 1), "shared": shared });
        task.make(
            &main,
            with(call(&id, n, json!({ "list": [n], "text": "é", "same": null })), delta),
        )
        .await;
        let whole =
            json!({ "list": Vec::from_iter(0..=n), "text": "é".repeat(n + 1), "same": true });
        assert_eq!(task.run(&id, json!({})).await["input"], whole);
        assert_eq!(task.get(&format!("steps/{id}")).await["input"], whole);
    }
}

#[tokio::test]
async fn keep_does_not_cover_other_calls_with_side_effects() {
    let (task, main) = start().await;
    task.make(&main, call("think", 0, json!({ "prompt": "old" }))).await;
    task.run("think", json!({})).await;
    task.make(&main, call("pay", 1, json!({ "usd": 10 }))).await;
    task.pay("pay", 10).await;
    let changed = call("think", 0, json!({ "prompt": "new" }));
    assert_eq!(task.make(&main, changed.clone()).await["status"], "ended");
    let message = task.get("steps/main").await["hold"]["message"].to_string();
    assert!(message.contains("args.prompt") && message.contains("old"), "{message}");
    task.answer("own", "main", "keep").await;
    let main = task.claim("main").await;
    assert_eq!(task.make(&main, changed).await["status"], "running");
    task.make(&main, call("pay", 1, json!({ "usd": 9000 }))).await;
    assert_eq!(task.status("main").await, "replay_mismatch");
    task.assert_state("blocked").await;
}

#[tokio::test]
async fn an_invalid_call_adds_nothing() {
    let (task, main) = start().await;
    for (field, invalid, error) in [
        ("needs", json!(["main"]), "needs"),
        ("retry", json!({ "max_attempts": 0 }), "retry.max_attempts"),
        ("function", json!(true), "child task"),
        ("id", json!("main"), "already has a step"),
    ] {
        let mut bad = call("bad", 0, Value::Null);
        bad["step"][field] = invalid;
        let body = json!({ "worker": "w", "attempt": 1, "epoch": 1, "calls": [value(0), bad] });
        let response = task.send("worker", "POST", &claim_path(&main, "sync"), body).await;
        assert_eq!(response.status, 422);
        assert!(response.json()["detail"].to_string().contains(error), "{}", response.json());
    }
    assert_eq!(task.journal().await, [""; 0]);
}

#[tokio::test]
async fn starting_by_name_applies_the_announced_options() {
    let (task, _) = start().await;
    let worker = json!({ "worker": "w", "queues": ["default"], "handlers": [{ "name": "other" }],
        "functions": { "other": { "lease": { "tools": ["search"] } } } });
    task.ok("worker", "/v1/workers", worker).await;
    let body =
        json!({ "function": "other", "input": { "text": "${{ 1 }}" }, "wait_for_handlers": true });
    let task = task.of(&task.ok("own", "/v1/tasks", body).await["id"]);
    let main = task.claim("main").await;
    assert_eq!(main["input"], json!({ "text": "${{ 1 }}" }));
    task.make(&main, call("a", 0, Value::Null)).await;
    assert_eq!(task.status("a").await, "lease");
}

#[tokio::test]
async fn an_announced_approval_applies_however_the_step_is_started() {
    let (task, main) = start().await;
    let worker = json!({ "worker": "w", "queues": ["default"], "handlers": [{ "name": "refund" }],
        "steps": { "refund": { "approval": true, "effect": "irreversible" } } });
    task.ok("worker", "/v1/workers", worker).await;
    let mut refund = call("refund", 0, json!({}));
    refund["step"]["uses"] = "refund".into();
    task.make(&main, refund).await;
    assert_eq!(task.status("refund").await, "approval");
    for body in [
        json!({ "function": "refund", "input": { "usd": 10 } }),
        json!({ "kind": "k", "steps": [{ "id": "main", "uses": "refund" }] }),
    ] {
        let other = task.of(&task.ok("own", "/v1/tasks", body).await["id"]);
        assert_eq!(other.status("main").await, "approval");
    }
}

#[tokio::test]
async fn retrying_a_function_reruns_the_failed_calls_that_it_did_not_handle() {
    let (task, main) = start().await;
    let failure = json!({ "status": "failed", "class": "permanent", "message": "no" });
    for (id, seen) in [("handled", 0), ("a", 1), ("b", 1)] {
        task.make(&main, call(id, seen, Value::Null)).await;
        task.run(id, failure.clone()).await;
    }
    task.complete(&main, failure).await;
    let explanation = task.get("explain").await.to_string();
    assert!(explanation.contains(&format!("standfast correct {}", task.id())), "{explanation}");
    task.answer("own", "main", "retry").await;
    assert_eq!(task.journal().await, ["handled"]);
    task.complete(&task.claim("main").await, json!({})).await;
    task.assert_state("completed").await;
}

#[tokio::test]
async fn the_cleanup_of_a_rewound_function_receives_its_last_input() {
    let first = json!({ "id": "first", "uses": "echo", "with": {} });
    let main = json!({ "id": "main", "uses": "other", "function": true, "needs": ["first"],
        "with": { "room": "${{ steps.first.output }}" } });
    let task = Scenario::start(json!([first, main])).await;
    task.run("first", json!({ "output": 7 })).await;
    let request = json!({ "calls": [call("book", 0, json!(1))], "cleanup": ["echo"] });
    let claim = task.claim("main").await;
    task.report(&claim, "sync", request).await;
    task.report(&claim, "sync", json!({ "suspend": true })).await;
    task.rewind(json!({ "to": "first" })).await;
    task.ok("own", "stop", json!({})).await;
    assert_eq!(task.claim("main~cleanup-2").await["input"], json!({ "room": 7 }));
}

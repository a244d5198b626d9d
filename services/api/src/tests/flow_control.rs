//! Limits, priorities, singleton keys and queue settings, as an SDK worker sees them.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::{Value, json};
use standfast_domain::ids::{Partition, TaskId};
use standfast_engine::ports::Clock;

use super::scenario::with;
use super::{TestApi, chain, claim_path};

fn plan(step: Value, options: Value) -> Value {
    let step = with(json!({ "id": "a", "uses": "echo" }), step);
    with(json!({ "kind": "test", "steps": [step] }), options)
}

fn exclusive(customer: &str) -> Value {
    let limit = json!({ "key": "customer-${{ args.id }}", "max": 1 });
    plan(json!({ "with": { "id": customer }, "concurrency": limit }), json!({}))
}

fn succeeded() -> Value {
    json!({ "status": "succeeded" })
}

impl TestApi {
    async fn task(&self, id: &str) -> Value {
        self.get(&format!("/v1/tasks/{id}")).await.json()
    }

    async fn assert_nothing_to_claim(&self) {
        let body =
            json!({ "worker": "w", "queue": "default", "handlers": ["echo"], "wait_ms": 50 });
        let response = self.post("/v1/claims", &body).await;
        assert_eq!(response.status, 204, "{}", response.json());
    }

    /// Polls for work until this many steps have met their limit.
    async fn throttle(&self, count: u64) {
        while self.get("/v1/queues").await.json()["queues"][0]["throttled"] != count {
            self.assert_nothing_to_claim().await;
        }
    }

    async fn run_next(&self) -> String {
        let claim = self.claim().await;
        assert_eq!(self.complete(&claim, succeeded()).await.status, 200);
        claim["task"].as_str().unwrap().to_owned()
    }
}

#[tokio::test]
async fn a_throttled_step_is_explained_and_is_no_demand() {
    let api = TestApi::open().await;
    let first = api.submit(&exclusive("a")).await;
    let holder = api.claim().await;
    let (second, other) = (api.submit(&exclusive("a")).await, api.submit(&exclusive("b")).await);
    assert_eq!(api.run_next().await, other);
    api.throttle(1).await;
    assert_eq!(api.get("/v1/queues").await.json()["queues"][0]["ready"], 0);
    let explained = api.get(&format!("/v1/tasks/{second}/explain")).await.json().to_string();
    assert!(explained.contains("is waiting for concurrency limit `customer-a`"), "{explained}");
    assert!(explained.contains(&format!("held by {first}/a")), "{explained}");
    assert_eq!(api.get(&format!("/v1/tasks/{second}/verify")).await.json()["ok"], true);
    api.complete(&holder, succeeded()).await;
    assert_eq!(api.run_next().await, second);
}

#[tokio::test]
async fn a_cancelled_or_paused_waiter_passes_its_turn_on() {
    let api = TestApi::open().await;
    api.submit(&exclusive("a")).await;
    let (holder, mut waiters) = (api.claim().await, Vec::new());
    for count in 1..=3 {
        waiters.push(api.submit(&exclusive("a")).await);
        api.throttle(count).await;
    }
    for (task, command) in waiters.iter().zip(["stop", "pause"]) {
        let response = api.post(&format!("/v1/tasks/{task}/{command}"), &json!({})).await;
        assert!(response.status.is_success(), "{}", response.json());
    }
    api.complete(&holder, succeeded()).await;
    assert_eq!(api.run_next().await, waiters[2]);
    api.post(&format!("/v1/tasks/{}/resume", waiters[1]), &json!({})).await;
    assert_eq!(api.run_next().await, waiters[1]);
    assert_eq!(api.task(&waiters[0]).await["state"], "cancelled");
}

#[tokio::test]
async fn a_step_that_waits_for_a_retry_holds_no_slot() {
    let api = TestApi::open().await;
    let mut retried = exclusive("a");
    retried["steps"][0]["retry"] = json!({ "max_attempts": 2, "backoff": "1h" });
    api.submit(&retried).await;
    let holder = api.claim().await;
    let second = api.submit(&exclusive("a")).await;
    api.throttle(1).await;
    api.complete(&holder, json!({ "status": "failed", "class": "retryable", "message": "" })).await;
    assert_eq!(api.run_next().await, second);
}

#[tokio::test]
async fn an_operator_raises_a_limit_while_steps_wait() {
    let api = TestApi::open().await;
    for _ in 0..3 {
        api.submit(&exclusive("a")).await;
    }
    api.claim().await;
    api.throttle(2).await;
    let changed = api.post("/v1/limits", &json!({ "key": "customer-a", "max": 2 })).await.json();
    assert_eq!(changed["limits"][0]["allows"], "2 at a time", "{changed}");
    api.claim().await;
    api.throttle(1).await;
    let limit = api.get("/v1/limits").await.json()["limits"][0].clone();
    assert_eq!([&limit["used"], &limit["waiting"]], [2, 1], "{limit}");
}

#[tokio::test]
async fn a_rate_limit_counts_weights() {
    let api = TestApi::open().await;
    let rate = json!({ "key": "tokens", "limit": 100, "per": "1h", "weight": "${{ args.n }}" });
    for _ in 0..3 {
        api.submit(&plan(json!({ "with": { "n": 40 }, "rate": rate }), json!({}))).await;
    }
    api.run_next().await;
    api.run_next().await;
    api.throttle(1).await;
    assert_eq!(api.get("/v1/limits").await.json()["limits"][0]["used"], 80);
}

/// A monotonic clock that advances without the store's, as it does once that was set back.
#[derive(Default)]
struct ManualClock(Mutex<Duration>);

#[async_trait::async_trait]
impl Clock for ManualClock {
    fn monotonic(&self) -> Duration {
        *self.0.lock().unwrap()
    }

    async fn sleep(&self, _: Duration) {
        std::future::pending().await
    }
}

#[tokio::test]
async fn a_process_whose_clock_is_ahead_does_not_end_a_period_early() {
    let (api, clock) = (TestApi::open().await, Arc::new(ManualClock::default()));
    let other = api.second_api_with(clock.clone()).await;
    let used_after = async |minutes: u64| {
        *clock.0.lock().unwrap() += Duration::from_secs(60 * minutes);
        other.api.engine().check_limits(&Vec::from_iter(Partition::all())).await.unwrap();
        api.get("/v1/limits").await.json()["limits"][0]["used"].as_u64()
    };
    assert_eq!(used_after(0).await, None);
    assert_eq!(used_after(120).await, None);
    let limited = plan(json!({ "rate": { "key": "model", "limit": 2, "per": "1h" } }), json!({}));
    for starts in [1, 2] {
        api.submit(&limited).await;
        api.run_next().await;
        assert_eq!(used_after(0).await, Some(starts));
        assert_eq!(used_after(50).await, Some(starts));
    }
    assert_eq!(used_after(20).await, None);
}

#[tokio::test]
async fn retry_after_delays_the_other_steps_of_a_rate_key() {
    let api = TestApi::open().await;
    let limited = plan(json!({ "rate": { "key": "model", "limit": 100, "per": "1s" } }), json!({}));
    api.submit(&limited).await;
    let outcome = json!({
        "status": "failed", "class": "rate_limited", "message": "429", "retry_after_ms": 600_000,
    });
    assert_eq!(api.complete(&api.claim().await, outcome).await.status, 200);
    let second = api.submit(&limited).await;
    api.throttle(1).await;
    assert!(api.get("/v1/limits").await.json()["limits"][0]["backoff_until"].is_string());
    api.post("/v1/limits", &json!({ "key": "model", "reset": true })).await;
    assert_eq!(api.run_next().await, second);
}

#[tokio::test]
async fn a_key_that_cannot_be_evaluated_fails_its_step() {
    let api = TestApi::open().await;
    let mut broken = exclusive("a");
    broken["steps"][0]["with"] = json!({});
    broken["steps"][0]["on_failure"] = json!("fail");
    let task = api.submit(&broken).await;
    while api.task(&task).await["state"] == "queued" {
        api.assert_nothing_to_claim().await;
    }
    api.api.engine().finish_follow_ups(std::time::Duration::from_secs(60)).await;
    assert!(api.task(&task).await["failure"].to_string().contains("concurrency"));
}

#[tokio::test]
async fn a_function_starts_a_limited_call_itself_unless_the_limit_is_held() {
    let api = TestApi::open().await;
    api.submit(&exclusive("a")).await;
    let holder = api.claim().await;
    let task = api.submit(&plan(json!({ "id": "main", "function": true }), json!({}))).await;
    let main = api.claim().await;
    let calls = ["a", "b"].map(|id| {
        let step = json!({ "id": id, "uses": "echo", "args": { "id": id },
            "concurrency": { "key": "customer-${{ args.id }}", "max": 1 } });
        json!({ "step": step, "seen": 0, "fingerprint": id })
    });
    let sync = json!({ "worker": "w", "attempt": main["attempt"], "epoch": main["epoch"],
        "calls": calls, "start": ["a", "b"] });
    for _ in 0..2 {
        let synced = api.post(&claim_path(&main, "sync"), &sync).await.json();
        let claimed = synced["claims"].as_array().unwrap().iter().map(|claim| &claim["step"]);
        assert_eq!(Vec::from_iter(claimed), ["b"], "{synced}");
    }
    api.throttle(1).await;
    api.complete(&holder, succeeded()).await;
    assert_eq!(api.run_next().await, task);
}

#[tokio::test]
async fn urgent_steps_overtake_a_backlog_without_starving_it() {
    let api = TestApi::open().await;
    let mut tasks = Vec::new();
    for priority in [0; 30].into_iter().chain([9; 30]) {
        tasks.push(api.submit(&plan(json!({}), json!({ "priority": priority }))).await);
    }
    let mut urgent = 0;
    for _ in 0..24 {
        urgent += usize::from(tasks[30..].contains(&api.run_next().await));
    }
    assert!((18..24).contains(&urgent), "{urgent} of 24 were urgent");
}

#[tokio::test]
async fn a_singleton_key_skips_joins_or_replaces() {
    let api = TestApi::open().await;
    let singleton = |mode: &str, id: u32| {
        let key = json!({ "key": "sync-${{ input.id }}", "mode": mode });
        plan(json!({}), json!({ "input": { "id": id }, "singleton": key }))
    };
    let first = api.submit(&singleton("skip", 1)).await;
    let skipped = api.post("/v1/tasks", &singleton("skip", 1)).await;
    assert_eq!((skipped.status.as_u16(), skipped.problem().as_str()), (409, "already_running"));
    assert_eq!(skipped.json()["task"], first);
    let joined = api.post("/v1/tasks", &singleton("join", 1)).await.json();
    assert_eq!((&joined["id"], &joined["created"]), (&json!(first), &json!(false)));
    let second = api.submit(&singleton("replace", 1)).await;
    api.api.engine().finish_follow_ups(std::time::Duration::from_secs(60)).await;
    assert_eq!(api.task(&first).await["state"], "cancelled");
    api.api.engine().start_task(&TaskId::parse(&second).unwrap()).await.unwrap();
    assert_eq!(api.run_next().await, second);
    api.submit(&singleton("skip", 2)).await;
}

#[tokio::test]
async fn a_debounced_task_is_replaced_until_it_starts() {
    let api = TestApi::open().await;
    let debounced = plan(json!({}), json!({ "debounce": "1h" }));
    let (first, second) = (api.submit(&debounced).await, api.submit(&debounced).await);
    api.assert_nothing_to_claim().await;
    api.api.engine().finish_follow_ups(std::time::Duration::from_secs(60)).await;
    assert_eq!(api.task(&first).await["state"], "cancelled");
    let explained = api.get(&format!("/v1/tasks/{second}/explain")).await.json().to_string();
    assert!(explained.contains("unless a newer task with the same arguments"), "{explained}");
}

#[tokio::test]
async fn without_a_key_a_task_stands_only_for_one_with_the_same_arguments() {
    for options in [
        json!({ "debounce": "1h" }),
        json!({ "singleton": "join" }),
        json!({ "singleton": "replace" }),
    ] {
        let api = TestApi::open().await;
        let start = |input: &str, args: &str| {
            let options = with(options.clone(), json!({ "input": { "document": input } }));
            plan(json!({ "with": { "document": args } }), options)
        };
        let first = api.submit(&start("a", "a")).await;
        api.submit(&start("b", "a")).await;
        api.submit(&start("a", "b")).await;
        let task = api.task(&first).await;
        assert_eq!(json!([task["state"], task["key"]]), json!(["queued", null]));
        let again = api.post("/v1/tasks", &start("a", "a")).await.json();
        api.api.engine().finish_follow_ups(Duration::from_secs(60)).await;
        assert!(again["id"] == first || api.task(&first).await["state"] == "cancelled");
    }
    let api = TestApi::open().await;
    let start = |id: u32| plan(json!({}), json!({ "singleton": true, "input": { "id": id } }));
    api.submit(&start(1)).await;
    assert_eq!(api.post("/v1/tasks", &start(2)).await.problem(), "already_running");
}

#[tokio::test]
async fn a_paused_queue_starts_nothing_and_a_full_one_rejects_new_tasks() {
    let api = TestApi::open().await;
    api.post("/v1/queues/default", &json!({ "paused": true, "max_depth": 2 })).await;
    let first = api.submit(&chain(&["a"])).await;
    api.submit(&chain(&["a"])).await;
    let full = api.post("/v1/tasks", &chain(&["a"])).await;
    assert_eq!((full.status.as_u16(), full.problem().as_str()), (429, "queue_full"));
    assert_eq!(full.headers["retry-after"], "1");
    api.assert_nothing_to_claim().await;
    let explained = api.get(&format!("/v1/tasks/{first}/explain")).await.json().to_string();
    assert!(explained.contains("queue `default` is paused"), "{explained}");
    api.post("/v1/queues/default", &json!({ "paused": false, "max_depth": 0 })).await;
    api.run_next().await;
    api.submit(&chain(&["a"])).await;
}

#[tokio::test]
async fn invalid_flow_control_names_the_field() {
    let api = TestApi::open().await;
    let secret = json!({ "key": "${{ secrets.KEY }}", "max": 1 });
    let cases = [
        (json!({ "concurrency": 0 }), json!({}), "/steps/0/concurrency"),
        (json!({ "concurrency": secret }), json!({}), "/steps/0/concurrency"),
        (json!({ "rate": { "limit": 5 } }), json!({}), "/steps/0/rate"),
        (json!({ "priority": 10 }), json!({}), "/steps/0/priority"),
        (json!({}), json!({ "fairness": "${{ input.missing }}" }), "/fairness"),
        (json!({}), json!({ "singleton": { "mode": "merge" } }), "/singleton/mode"),
        (json!({}), json!({ "singleton": "replce" }), "/singleton"),
        (json!({}), json!({ "fairness": "{{ input.tenant }}" }), "/fairness"),
        (json!({}), json!({ "start": "soon" }), "/start"),
    ];
    for (step, options, pointer) in cases {
        let problem = api.post("/v1/tasks", &plan(step, options)).await.json();
        let errors = problem["errors"].as_array().unwrap_or_else(|| panic!("{problem}"));
        assert_eq!(errors.len(), 1, "{problem}");
        assert!(errors[0]["pointer"].as_str().unwrap().starts_with(pointer), "{problem}");
    }
}

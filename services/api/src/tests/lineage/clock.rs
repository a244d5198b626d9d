//! The times and the seed from which a function's code derives its clock and its random numbers.

use serde_json::{Value, json};

use super::{Function, call, with};

const SEED: &str = "0123456789abcdef";

impl Function {
    /// Records a checkpoint, in a run that has started at a time.
    async fn mark_at(&mut self, id: &str, started_at_ms: i64) -> Value {
        let mut made = with(call(id, self.seen, json!(0)), json!({ "kind": "value" }));
        made["step"]["checkpoint"] = id.into();
        let request = json!({ "from": self.seen, "cleanup": ["other"], "calls": [made],
            "started_at_ms": started_at_ms, "seed": format!("{SEED}{started_at_ms}") });
        self.seen += 1;
        self.task.report(&self.claim, "sync", request).await
    }

    async fn page(&self) -> Value {
        self.task.get("steps/main/journal").await
    }
}

fn start(response: &Value) -> Option<i64> {
    let at = response["started_at_ms"].as_i64();
    assert_eq!(response["seed"].as_str(), at.map(|at| format!("{SEED}{at}")).as_deref());
    at
}

fn times(response: &Value) -> Vec<i64> {
    let entries = response["entries"].as_array().unwrap().iter();
    entries.map(|entry| entry["at_ms"].as_i64().unwrap()).collect()
}

#[tokio::test]
async fn the_first_call_fixes_the_start_until_a_rewind_withdraws_every_call() {
    let mut function = Function::start(json!({})).await;
    assert_eq!(start(&function.page().await), None);
    assert_eq!(start(&function.mark_at("a", 1).await), Some(1));
    assert_eq!(start(&function.mark_at("b", 2).await), Some(1));

    function.task.rewind(json!({ "to": "b" })).await;
    let mut function = Function::claim(&function.task).await;
    assert_eq!(start(&function.mark_at("b", 3).await), Some(1));

    function.task.rewind(json!({ "to": "main" })).await;
    let mut function = Function::claim(&function.task).await;
    assert_eq!(start(&function.page().await), None);
    assert_eq!(start(&function.mark_at("a", 4).await), Some(4));
    function.finish().await;
}

#[tokio::test]
async fn forks_of_forks_keep_the_start_and_the_times_of_their_entries() {
    let mut function = Function::start(json!({})).await;
    function.mark_at("a", 1).await;
    function.mark_at("b", 1).await;
    let original = times(&function.page().await);
    let engine = function.task.world.clone();
    while engine.api.engine().now().await.unwrap().0 <= original[1] {
        tokio::task::yield_now().await;
    }
    for _ in 0..2 {
        function = Function::claim(&function.task.fork(function.checkpoint().await).await).await;
        let page = function.page().await;
        assert_eq!((start(&page), times(&page)), (Some(1), original.clone()));
    }
    function.task.rewind(json!({ "to": "b" })).await;
    let mut function = Function::claim(&function.task).await;
    function.mark_at("b", 2).await;
    let repeated = times(&function.page().await);
    assert!(repeated[0] == original[0] && repeated[1] > original[1], "{repeated:?}");
    function.finish().await;
}

#[tokio::test]
async fn a_cleanup_has_the_start_of_its_function() {
    let mut function = Function::start(json!({})).await;
    function.mark_at("a", 1).await;
    function.task.complete(&function.claim, super::turns::failure()).await;
    function.task.ok("own", "stop", json!({})).await;
    function.task.idle().await;
    let cleanup = function.task.claim("main~cleanup-1").await;
    let synced = function.task.report(&cleanup, "sync", json!({ "cleanup": ["other"] })).await;
    assert_eq!((start(&synced), times(&synced)), (Some(1), times(&function.page().await)));
}

#[tokio::test]
async fn the_seed_of_a_task_with_sensitive_values_is_sensitive_too() {
    let mut function = Function::start(json!({})).await;
    function.mark_at("a", 1).await;
    let sensitive = json!({ "sensitive": ["token"] });
    function.call("mail", json!({ "token": "drawn-at-random" }), sensitive, json!({})).await;
    let (task, seed) = (&function.task, format!("{SEED}1"));
    let data = task.world.api.engine().sensitive_data_of(&task.id()).await.unwrap();
    assert!(data.values.mask_text(&mut seed.clone()));
    assert!(!task.get("events").await.to_string().contains(&seed));
}

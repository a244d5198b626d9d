//! An old build runs out of tasks, and its definitions give way to the newer one's.

use serde_json::{Value, json};
use standfast_domain::rules::permissions::Role;

use super::{Scenario, Worker, call, paying, with};
use crate::tests::request;

async fn read(task: &Scenario, path: &str) -> Value {
    task.send("own", "GET", path, Value::Null).await.json()
}

/// Returns the name, status and number of tasks of each build.
async fn builds(task: &Scenario) -> Value {
    task.idle().await;
    let list = read(task, "/v1/builds").await["builds"].take();
    let rows = list.as_array().unwrap().iter();
    rows.map(|it| json!([it["build"], it["status"], it["tasks"]])).collect()
}

async fn start_another(task: &Scenario) -> Scenario {
    let started = task.ok("own", "/v1/tasks", json!({ "function": "other" })).await;
    task.of(&started["id"])
}

#[tokio::test]
async fn a_build_that_tasks_need_takes_no_new_ones_and_is_then_safe_to_stop() {
    for name in ["v1", "old"] {
        let task = paying(name).await;
        let (old, new) = (Worker(&task, name), Worker(&task, "v2"));
        let shown = if name == "old" { "unversioned" } else { name };
        assert_eq!(builds(&task).await, json!([[shown, "current", 1]]));
        new.announce().await;
        new.send(&new.claim("main").await, "sync", json!({ "suspend": true })).await;
        assert_eq!(builds(&task).await, json!([["v2", "current", 0], [shown, "needed", 1]]));
        let open = read(&task, &format!("/v1/functions?build={shown}")).await;
        assert_eq!(open["functions"][0]["mismatch"]["call"], "pay", "{open}");
        old.finish_payment_and_function().await;
        assert_eq!(builds(&task).await[1], json!([shown, "safe_to_stop", 0]));

        let next = start_another(&task).await;
        let first = json!({ "calls": [call("draft", 0, json!(1))] });
        let response = old.send(&old.claim("main").await, "sync", first.clone()).await;
        assert_eq!(response["status"], "ended");
        assert_eq!(old.poll(&["other"]).await, None);
        assert_eq!(new.send(&new.claim("main").await, "sync", first).await["status"], "running");
        assert_eq!(next.get("steps/main").await["charged"], 0);
        next.assert_state("running").await;
    }
}

#[tokio::test]
async fn a_build_whose_code_raises_an_error_does_not_get_all_new_tasks() {
    let task = paying("v1").await;
    let new = Worker(&task, "v2");
    new.announce().await;
    let raised = json!({ "missing": "pay", "error": "KeyError" });
    new.send(&new.claim("main").await, "sync", raised).await;
    let old = &read(&task, "/v1/builds").await["builds"][1];
    assert_eq!((&old["status"], &old["draining"]), (&json!("needed"), &Value::Null));
}

#[tokio::test]
async fn a_cancelled_task_needs_no_build() {
    let task = paying("v1").await;
    Worker(&task, "v1").leave().await;
    assert_eq!(builds(&task).await, json!([["v1", "offline", 1]]));
    task.ok("own", "stop", json!({})).await;
    assert_eq!(builds(&task).await, json!([]));
}

#[tokio::test]
async fn a_built_in_worker_does_not_keep_the_unversioned_build_online() {
    let task = paying("old").await;
    let body = json!({ "worker": "w", "queues": ["default"], "handlers": [{ "name": "exec" }] });
    task.ok("worker", "/v1/workers", body).await;
    Worker(&task, "old").leave().await;
    assert_eq!(builds(&task).await, json!([["unversioned", "offline", 1]]));
}

#[tokio::test]
async fn a_function_is_listed_for_those_who_may_see_it() {
    let task = paying("old").await;
    assert_eq!(read(&task, "/v1/functions").await["functions"][0]["task"], task.id().as_str());
    let token = format!("Bearer {}", task.world.token(Role::Publisher, "user:other").await);
    let listing = request("GET", "/v1/functions", &[("authorization", &token)], String::new());
    let page = task.world.send(listing).await.json();
    assert_eq!(page, json!({ "functions": [], "hidden": 1 }));
}

#[tokio::test]
async fn the_newest_connected_build_defines_the_default_options() {
    let task = paying("v1").await;
    let announce = async |build: &'static str| {
        let functions = json!({ "other": { "labels": { "from": build } } });
        let handlers = json!([{ "name": "other" }]);
        let body = json!({ "queues": ["default"], "functions": functions, "handlers": handlers });
        task.ok("worker", "/v1/workers", with(Worker(&task, build).identity(), body)).await;
        start_another(&task).await.get("").await["labels"]["from"].take()
    };
    assert_eq!(
        [announce("v1").await, announce("v2").await, announce("v1").await],
        ["v1", "v2", "v2"]
    );
    Worker(&task, "v2").leave().await;
    assert_eq!(announce("v1").await, "v1");
}

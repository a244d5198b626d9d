//! Guards and commands that cover a task together with its descendants.

mod budgets;
mod commands;
mod questions;

use std::time::Duration;

use serde_json::{Value, json};
use standfast_domain::ids::TaskId;
use standfast_engine::queries::verify::verify;

use super::{TestApi, TestResponse};

fn plan(steps: &[Value]) -> Value {
    json!({"kind": "test", "steps": steps})
}

/// Returns a step `fan` that runs a child task for each of `count` items.
fn fan(count: usize, child: &Value) -> Value {
    json!({"id": "fan", "uses": "task", "with": {"each": Vec::from_iter(0..count), "plan": child}})
}

fn with(mut value: Value, field: &str, content: Value) -> Value {
    value[field] = content;
    value
}

impl TestApi {
    /// Waits until the engine has done everything that earlier requests caused.
    async fn quiesce(&self) {
        self.api.engine().finish_follow_ups(Duration::from_secs(60)).await;
    }

    async fn read(&self, task: &str, path: &str) -> Value {
        self.quiesce().await;
        let response = self.get(&format!("/v1/tasks/{task}{path}")).await;
        assert_eq!(response.status, 200, "{}", response.json());
        response.json()
    }

    async fn try_command(&self, task: &str, path: &str, body: Value) -> TestResponse {
        self.quiesce().await;
        self.post(&format!("/v1/tasks/{task}{path}"), &body).await
    }

    async fn command(&self, task: &str, path: &str, body: Value) {
        let response = self.try_command(task, path, body).await;
        assert_eq!(response.status, 200, "{}", response.json());
    }

    async fn fan_children(&self, task: &str) -> Vec<String> {
        let page = self.read(task, "/steps/fan/children?limit=200").await;
        let children = page["children"].as_array().unwrap().iter();
        children.map(|child| child["id"].as_str().unwrap().to_owned()).collect()
    }

    /// Claims the first attempt of a step, unless it may not start.
    async fn try_claim(&self, task: &str, step: &str) -> Option<Value> {
        let step = json!({"task": task, "step": step, "epoch": 1, "attempt": 1});
        let body = json!({"worker": "w", "queue": "default", "handlers": ["echo"], "step": step});
        let response = self.post("/v1/claims", &body).await;
        assert!(response.status.is_success(), "{}", response.json());
        (response.status == 200).then(|| response.json())
    }

    async fn succeed_costing(&self, claim: &Value, cents: u64) {
        let outcome =
            json!({"status": "succeeded", "output": {}, "cost_usd_micros": cents * 10_000});
        assert_eq!(self.complete(claim, outcome).await.status, 200);
    }

    async fn hold_reasons(&self, task: &str) -> Vec<Value> {
        let task = self.read(task, "").await;
        task["holds"].as_array().into_iter().flatten().map(|it| it["reason"].clone()).collect()
    }

    async fn assert_verified(&self, task: &str, state: &str) {
        assert_eq!(self.read(task, "").await["state"], state);
        let verified = verify(self.api.engine(), &TaskId::parse(task).unwrap()).await.unwrap();
        assert_eq!(verified.faults, []);
    }
}

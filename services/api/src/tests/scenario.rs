//! Drives one task over HTTP, as its owner, its approvers and its worker.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Value, json};
use standfast_domain::ids::TaskId;
use standfast_engine::installation::tokens::Role;
use standfast_engine::queries::verify::verify;

use super::{JSON, TestApi, TestResponse, claim_path, holder, request};

#[derive(Clone)]
pub(super) struct Scenario {
    pub world: Arc<TestApi>,
    pub task: String,
    tokens: BTreeMap<&'static str, String>,
}

/// Returns `base` with the fields of `more`.
pub(super) fn with(mut base: Value, more: Value) -> Value {
    let Value::Object(more) = more else { panic!("expected an object") };
    base.as_object_mut().unwrap().extend(more);
    base
}

pub(super) fn step(id: &str, needs: &[&str]) -> Value {
    json!({ "id": id, "uses": "echo", "needs": needs })
}

impl Scenario {
    /// Submits steps as `user:own`, with the input `usd: 10`.
    pub async fn start(steps: Value) -> Self {
        Self::start_with(steps, json!({})).await
    }

    /// Like [`Self::start`], with more fields of the plan.
    pub async fn start_with(steps: Value, more: Value) -> Self {
        let world = Arc::new(TestApi::open().await);
        let mut tokens = BTreeMap::new();
        for name in ["own", "ana", "ben", "worker"] {
            let token = world.token(Role::Admin, &format!("user:{name}")).await;
            tokens.insert(name, format!("Bearer {token}"));
        }
        let scenario = Self { world, task: String::new(), tokens };
        let plan = json!({ "kind": "test", "input": { "usd": 10 }, "viewers": ["user:ana"],
            "wait_for_handlers": true, "steps": steps });
        scenario.of(&scenario.ok("own", "/v1/tasks", with(plan, more)).await["id"])
    }

    /// Returns a scenario for another task of the same installation.
    pub fn of(&self, task: &Value) -> Self {
        Self { task: task.as_str().unwrap().to_owned(), ..self.clone() }
    }

    /// Sends a request. A relative path is below the task.
    pub async fn send(&self, who: &str, method: &str, path: &str, body: Value) -> TestResponse {
        let path = match path.starts_with('/') {
            true => path.to_owned(),
            false => format!("/v1/tasks/{}/{path}", self.task),
        };
        let headers = [JSON, ("authorization", self.tokens[who].as_str())];
        self.world
            .send(request(method, path.trim_end_matches('/'), &headers, body.to_string()))
            .await
    }

    /// Requests a fork from the start, with an idempotency key.
    pub async fn fork_with_key(&self, key: &str) -> Value {
        let token = ("authorization", self.tokens["own"].as_str());
        let headers = [JSON, token, ("idempotency-key", key)];
        let (path, body) = (format!("/v1/tasks/{}/forks", self.task), json!({ "from": "0" }));
        self.world.send(request("POST", &path, &headers, body.to_string())).await.json()
    }

    pub async fn ok(&self, who: &str, path: &str, body: Value) -> Value {
        let response = self.send(who, "POST", path, body).await;
        assert!(response.status.is_success(), "{path}: {}", response.json());
        response.json()
    }

    pub async fn get(&self, path: &str) -> Value {
        self.send("own", "GET", path, Value::Null).await.json()
    }

    /// Returns a step's hold reason, or else its state.
    pub async fn status(&self, step: &str) -> String {
        let view = self.get(&format!("steps/{step}")).await;
        let status = view["hold"]["reason"].as_str().or(view["state"].as_str());
        status.unwrap_or_else(|| panic!("{view}")).to_owned()
    }

    /// Claims the next ready step of any task, which must be this one.
    pub async fn claim(&self, step: &str) -> Value {
        let body = json!({ "worker": "w", "queue": "default", "handlers": ["echo", "other"],
            "wait_ms": 10_000 });
        let claim = self.ok("worker", "/v1/claims", body).await;
        assert_eq!(claim["step"], step, "{claim}");
        claim
    }

    /// Polls for work, and returns true if there is none that may start.
    pub async fn claims_nothing(&self) -> bool {
        self.idle().await;
        let body = json!({ "worker": "w", "queue": "default", "handlers": ["echo", "other"],
            "wait_ms": 0 });
        self.send("worker", "POST", "/v1/claims", body).await.status == 204
    }

    pub async fn report(&self, claim: &Value, path: &str, fields: Value) -> Value {
        let body = json!({ "worker": "w", "attempt": claim["attempt"], "epoch": claim["epoch"] });
        self.ok("worker", &claim_path(claim, path), with(body, fields)).await
    }

    /// Completes an attempt, by default successfully.
    pub async fn complete(&self, claim: &Value, outcome: Value) {
        let outcome = with(json!({ "status": "succeeded" }), outcome);
        self.report(claim, "complete", json!({ "outcome": outcome })).await;
    }

    /// Runs a step and returns its claim.
    pub async fn run(&self, step: &str, outcome: Value) -> Value {
        let claim = self.claim(step).await;
        self.complete(&claim, outcome).await;
        claim
    }

    /// Runs a step that adds steps.
    pub async fn add(&self, step: &str, then: Value) {
        self.run(step, json!({ "then": then })).await;
    }

    /// Runs a step that produces an artifact.
    pub async fn write(&self, step: &str, content: &str) {
        let claim = self.claim(step).await;
        let path = claim_path(&claim, &format!("artifacts/file?{}", holder(&claim)));
        assert_eq!(self.send("worker", "PUT", &path, json!(content)).await.status, 200);
        self.complete(&claim, json!({ "artifacts": ["file"] })).await;
    }

    /// Runs a step that pays as an SDK handler does. Returns the API's instruction.
    pub async fn pay(&self, step: &str, usd: u32) -> Value {
        self.request_effect(step, &json!({ "usd": usd })).await
    }

    pub async fn request_effect(&self, step: &str, request: &Value) -> Value {
        let claim = self.claim(step).await;
        let intent = json!({ "class": "irreversible", "request": request });
        let instruction = self.report(&claim, "effects/pay", intent).await;
        if instruction["do"] == "send" {
            self.report(&claim, "effects/pay/receipt", json!({ "receipt": request["usd"] })).await;
        }
        if instruction["do"] == "send" || instruction["do"] == "kept" {
            self.complete(&claim, json!({})).await;
        }
        instruction
    }

    /// Answers a step, with the digest of its current question.
    pub async fn try_answer(&self, who: &str, step: &str, mut answer: Value) -> TestResponse {
        if answer["answer"] == "approve" && answer["digest"].is_null() {
            answer["digest"] = self.question(step).await["digest"].clone();
        }
        self.send(who, "POST", &format!("steps/{step}/answers"), answer).await
    }

    pub async fn answer(&self, who: &str, step: &str, answer: &str) {
        let response = self.try_answer(who, step, json!({ "answer": answer })).await;
        assert_eq!(response.status, 200, "{}", response.json());
    }

    pub async fn question(&self, step: &str) -> Value {
        self.get(&format!("steps/{step}/question")).await
    }

    /// Previews a rewind, confirms it and returns the preview.
    pub async fn rewind(&self, request: Value) -> Value {
        self.idle().await;
        let preview = self.ok("own", "rewind/plan", request.clone()).await;
        self.ok("own", "rewind", with(request, json!({ "digest": preview["digest"] }))).await;
        preview
    }

    pub async fn fork(&self, request: Value) -> Self {
        self.of(&self.ok("own", "forks", request).await["id"])
    }

    /// Like [`Self::ok`], in a process that dies before it has done the follow-up work.
    pub async fn ok_then_crash(&self, path: &'static str, body: Value) -> Value {
        self.idle().await;
        let mut scenario = self.clone();
        let request = async move {
            scenario.world = Arc::new(scenario.world.second_api().await);
            scenario.ok("own", path, body).await
        };
        let process = || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.unwrap().block_on(request)
        };
        tokio::task::spawn_blocking(process).await.unwrap()
    }

    /// Waits for the engine's background work.
    pub async fn idle(&self) {
        self.world.api.engine().finish_follow_ups(std::time::Duration::from_secs(60)).await;
    }

    pub fn id(&self) -> TaskId {
        TaskId::parse(&self.task).unwrap()
    }

    /// Checks the task's state, and that its records follow from its log.
    pub async fn assert_state(&self, state: &str) {
        self.idle().await;
        let task = self.get("").await;
        assert_eq!(task["state"], state, "{task}");
        assert_eq!(verify(self.world.api.engine(), &self.id()).await.unwrap().faults, []);
    }
}

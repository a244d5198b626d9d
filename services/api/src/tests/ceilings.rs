//! A token's ceiling applies to commands on tasks that others have submitted.

use serde_json::{Value, json};
use standfast_domain::ids::Principal;
use standfast_engine::installation::tokens::{Role, TokenGrant};

use super::{JSON, TestApi, TestResponse, request};

/// A task, and the tokens of an operator: one with a low ceiling, one with a sufficient ceiling.
struct Fixture {
    world: TestApi,
    task: String,
    tokens: [String; 2],
}

impl Fixture {
    /// `done` has succeeded, `failed` is held, `next` needs it, and `asks` waits for approval.
    async fn start() -> Self {
        let world = TestApi::open().await;
        let steps = json!([
            {"id": "done", "uses": "echo", "with": {"n": "${{ input.n }}"}},
            {"id": "failed", "uses": "echo", "needs": ["done"]},
            {"id": "next", "uses": "echo", "needs": ["failed"]},
            {"id": "asks", "uses": "echo", "approval": {}},
        ]);
        let plan = json!({"kind": "test", "input": {"n": 1}, "operators": ["user:op"],
            "lease": {"tools": ["echo"], "limits": {"usd": 1}}, "steps": steps});
        let task = world.submit(&plan).await;
        world.complete(&world.claim().await, json!({"status": "succeeded", "output": {}})).await;
        let claim = world.claim().await;
        let more = json!({"worker": "w", "attempt": 1, "epoch": 1, "cost": {"usd": 2}});
        world.post(&super::claim_path(&claim, "reserve"), &more).await;
        world
            .complete(&claim, json!({"status": "failed", "class": "permanent", "message": "no"}))
            .await;
        let token = async |handlers: &[&str], usd: u32| {
            let ceiling = json!({"handlers": handlers, "lease": {"limits": {"usd": usd}}});
            let grant = TokenGrant::new(Principal::new("user:op").unwrap(), Role::Publisher);
            let grant = TokenGrant { ceiling: serde_json::from_value(ceiling).unwrap(), ..grant };
            format!("Bearer {}", world.api.tokens().issue(grant).await.unwrap().secret)
        };
        let tokens = [token(&["timer"], 1).await, token(&["echo", "exec"], 5).await];
        Self { world, task, tokens }
    }

    async fn send(&self, token: usize, method: &str, path: &str, body: &Value) -> TestResponse {
        let headers = [JSON, ("authorization", self.tokens[token].as_str())];
        let path = format!("/v1/tasks/{}{path}", self.task);
        self.world.send(request(method, &path, &headers, body.to_string())).await
    }

    /// Sends a command, with the digest that it needs.
    async fn command(&self, token: usize, path: &str, mut body: Value) -> TestResponse {
        let preview = match path {
            "/rewind" => Some(("POST", "/rewind/plan")),
            "/steps/asks/answers" => Some(("GET", "/steps/asks/question")),
            _ => None,
        };
        if let Some((method, path)) = preview {
            body["digest"] = self.send(1, method, path, &body).await.json()["digest"].clone();
        }
        self.send(token, "POST", path, &body).await
    }
}

#[tokio::test]
async fn commands_that_change_what_runs_or_may_be_spent_respect_the_ceiling() {
    for (path, body) in [
        ("/amend", json!({"inputs": {"next": {"n": 2}}})),
        ("/steps/asks/answers", json!({"answer": "modify", "input": {"n": 2}})),
        ("/steps/failed/answers", json!({"answer": "retry"})),
        ("/steps/failed/answers", json!({"answer": "respond", "input": {}})),
        ("/answers", json!({"answer": "grant"})),
        ("/lease", json!({"action": "renew", "lease": {"tools": ["echo", "exec"]}})),
        ("/rewind", json!({"to": "done"})),
        ("/rewind", json!({"input": {"n": 2}})),
        ("/forks", json!({})),
    ] {
        let fixture = Fixture::start().await;
        let rejected = fixture.command(0, path, body.clone()).await;
        assert_eq!(rejected.status, 403, "{path} {body}: {}", rejected.json());
        let accepted = fixture.command(1, path, body.clone()).await;
        assert!(accepted.status.is_success(), "{path} {body}: {}", accepted.json());
    }
}

#[tokio::test]
async fn an_allowed_step_cannot_be_amended_to_feed_a_forbidden_one() {
    let fixture = Fixture::start().await;
    let plan = json!({"kind": "test", "operators": ["user:op"], "wait_for_handlers": true,
        "steps": [
        {"id": "first", "uses": "echo"},
        {"id": "price", "uses": "echo", "needs": ["first"]},
        {"id": "pay", "uses": "pay", "needs": "price", "with": {"n": "${{ steps.price.output }}"}},
    ]});
    let admin = format!("Bearer {}", fixture.world.token(Role::Admin, "user:admin").await);
    let submit = request("POST", "/v1/tasks", &[JSON, ("authorization", &admin)], plan.to_string());
    let task = fixture.world.send(submit).await.json()["id"].as_str().unwrap().to_owned();
    let amend = json!({"inputs": {"price": {"n": 2}}});
    let rejected = Fixture { task, ..fixture }.command(1, "/amend", amend).await;
    assert_eq!(rejected.status, 403, "{}", rejected.json());
    assert!(rejected.json()["detail"].as_str().unwrap().contains("affects step `pay`"));
}

#[tokio::test]
async fn a_low_ceiling_still_allows_deciding_and_holding_back() {
    let fixture = Fixture::start().await;
    for (path, body) in [
        ("/amend", json!({"goal": "another"})),
        ("/steps/asks/answers", json!({"answer": "approve"})),
        ("/lease", json!({"action": "revoke"})),
        ("/stop", json!({})),
    ] {
        let response = fixture.command(0, path, body).await;
        assert_eq!(response.status, 200, "{path}: {}", response.json());
    }
}

#[tokio::test]
async fn a_correction_within_the_ceiling_reruns_the_steps_that_read_it() {
    let fixture = Fixture::start().await;
    let preview = fixture.send(1, "POST", "/rewind/plan", &json!({"input": {"n": 2}})).await;
    assert_eq!(preview.json()["steps"], json!(["done", "failed", "next"]));
}

#[tokio::test]
async fn a_child_task_cannot_be_amended_to_feed_a_forbidden_step_of_its_parent() {
    for (handler, status) in [("pay", 403), ("echo", 200)] {
        let fixture = Fixture::start().await;
        let child = json!({"kind": "test", "steps": [
            {"id": "go", "uses": "signal", "with": {"name": "go"}},
            {"id": "price", "uses": "echo", "needs": ["go"]},
        ]});
        let plan = json!({"kind": "test", "operators": ["user:op"], "wait_for_handlers": true,
            "steps": [
            {"id": "quote", "uses": "task", "with": {"plan": child}},
            {"id": "use", "uses": handler, "needs": "quote"},
        ]});
        let admin = format!("Bearer {}", fixture.world.token(Role::Admin, "user:admin").await);
        let headers = [JSON, ("authorization", admin.as_str())];
        let submit = request("POST", "/v1/tasks", &headers, plan.to_string());
        let parent = fixture.world.send(submit).await.json()["id"].as_str().unwrap().to_owned();
        fixture.world.api.engine().finish_follow_ups(std::time::Duration::from_secs(60)).await;
        let path = format!("/v1/tasks/{parent}/steps/quote/children");
        let page = fixture.world.send(request("GET", &path, &headers, String::new())).await.json();
        let task = page["children"][0]["id"].as_str().unwrap().to_owned();
        let amend = json!({"inputs": {"price": {"n": 2}}});
        let response = Fixture { task, ..fixture }.command(1, "/amend", amend).await;
        assert_eq!(response.status, status, "{}", response.json());
    }
}

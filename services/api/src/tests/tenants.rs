//! A back end that serves several tenants and their end users with one token.

mod budgets;
mod callbacks;
mod end_users;
mod matrix;
mod published;
mod scoped;
mod sensitive;
mod users;

use std::sync::Arc;

use axum::body::BodyDataStream;
use futures::StreamExt;
use serde_json::{Value, json};
use standfast_domain::ids::Principal;
use standfast_engine::installation::tokens::{Role, TokenGrant};
use standfast_protocol::headers::{TENANT, USER, USER_GROUPS};

use super::scenario::{Scenario, step, with};
use super::{JSON, TestResponse, request};

/// Sends requests with one token and some more headers.
#[derive(Clone)]
struct Client {
    /// The installation's admins and worker.
    staff: Scenario,
    headers: Vec<(&'static str, String)>,
}

impl Client {
    /// Starts an installation, and returns its back end.
    async fn back_end() -> Self {
        let staff = Scenario::start(json!([step("a", &[])])).await;
        staff.run("a", json!({})).await;
        Self { staff, headers: Vec::new() }.with_roles(&[Role::Publisher, Role::Delegate]).await
    }

    async fn with_roles(&self, roles: &[Role]) -> Self {
        let grant = TokenGrant {
            roles: roles.iter().copied().collect(),
            groups: [Principal::new("group:managers").unwrap()].into(),
            ..TokenGrant::new(Principal::new("service:shop").unwrap(), Role::Publisher)
        };
        self.bearer(&self.staff.world.api.tokens().issue(grant).await.unwrap().secret)
    }

    fn bearer(&self, token: &str) -> Self {
        let headers = vec![("authorization", format!("Bearer {token}"))];
        Self { staff: self.staff.clone(), headers }
    }

    fn header(&self, name: &'static str, value: &str) -> Self {
        let mut client = self.clone();
        client.headers.push((name, value.to_owned()));
        client
    }

    fn tenant(&self, name: &str) -> Self {
        self.header(TENANT, name)
    }

    fn user(&self, name: &str, groups: &str) -> Self {
        self.header(USER, name).header(USER_GROUPS, groups)
    }

    fn request(&self, method: &str, path: &str, body: &Value) -> axum::extract::Request {
        let headers = self.headers.iter().map(|(name, value)| (*name, value.as_str()));
        request(method, path, &Vec::from_iter(headers.chain([JSON])), body.to_string())
    }

    async fn send(&self, method: &str, path: &str, body: Value) -> TestResponse {
        self.staff.world.send(self.request(method, path, &body)).await
    }

    async fn status(&self, path: &str, body: Value) -> u16 {
        self.send("POST", path, body).await.status.as_u16()
    }

    async fn ok(&self, method: &str, path: &str, body: Value) -> Value {
        let response = self.send(method, path, body).await;
        assert!(response.status.is_success(), "{path}: {}", response.json());
        response.json()
    }

    async fn get(&self, path: &str) -> Value {
        self.ok("GET", path, Value::Null).await
    }

    async fn submit(&self, steps: Value, more: Value) -> Scenario {
        let plan = json!({ "kind": "test", "wait_for_handlers": true, "steps": steps });
        self.staff.of(&self.ok("POST", "/v1/tasks", with(plan, more)).await["id"])
    }

    /// Submits a function, and claims it.
    async fn function(&self, more: Value) -> (Scenario, Value) {
        let steps = json!([{ "id": "main", "uses": "other", "function": true }]);
        let task = self.submit(steps, more).await;
        let main = task.claim("main").await;
        (task, main)
    }

    async fn token(&self, request: Value) -> String {
        self.ok("POST", "/v1/scoped-tokens", request).await["token"].as_str().unwrap().to_owned()
    }

    /// Returns a browser with a new scoped token.
    async fn browser(&self, request: Value) -> Self {
        self.bearer(&self.token(request).await)
    }

    async fn events(&self, query: &str) -> Events {
        let request = self.request("GET", &format!("/v1/scope/stream{query}"), &Value::Null);
        let response = self.staff.world.stream(request).await;
        assert_eq!(response.status(), 200);
        Events(response.into_body().into_data_stream())
    }
}

struct Events(BodyDataStream);

impl Events {
    /// Reads up to and including the next event of a type, sooner than a stream polls.
    async fn until(&mut self, kind: &str) -> Vec<Value> {
        let mut events: Vec<Value> = Vec::new();
        while events.last().is_none_or(|last| last["type"] != kind) {
            let frame = self.0.next().await.expect("the stream is open").unwrap();
            let data = str::from_utf8(&frame).unwrap().split_once("data: ");
            let (_, json) = data.unwrap_or_else(|| panic!("no `{kind}` after {events:?}"));
            events.push(serde_json::from_str(json).unwrap());
        }
        events
    }
}

fn approval(options: Value) -> Value {
    json!([with(step("refund", &[]), json!({ "approval": options, "args": { "usd": 30 } }))])
}

fn conversation_options() -> Value {
    json!({ "conversation": {}, "wait_for_handlers": true })
}

#[tokio::test]
async fn each_tenant_has_its_own_keys() {
    let shop = Client::back_end().await;
    let wait = json!([{ "id": "paid", "uses": "signal", "with": { "name": "paid", "key": "42" } }]);
    let keys = json!({ "idempotency_key": "42", "singleton": "42" });
    let mut tasks = Vec::new();
    for client in [shop.tenant("acme"), shop.tenant("globex"), shop.clone()] {
        tasks.push(client.submit(wait.clone(), keys.clone()).await);
        assert_eq!(client.get("/v1/tasks").await["tasks"].as_array().unwrap().len(), 1);
    }
    let again = shop.tenant("acme").user("u-1", "").submit(wait, keys).await;
    assert_eq!(again.task, tasks[0].task);
    let signal = json!({ "name": "paid", "key": "42" });
    let of_admin = shop.staff.ok("own", "/v1/signals", signal.clone()).await;
    assert_eq!(of_admin["tasks"], json!([tasks[2].task]));
    shop.tenant("globex").ok("POST", "/v1/signals", with(signal, json!({ "keep": "1h" }))).await;
    tasks[1].assert_state("completed").await;
    tasks[0].assert_state("waiting").await;
}

#[tokio::test]
async fn a_limit_applies_to_each_tenant_unless_it_is_shared() {
    for (shared, running) in [(false, 2), (true, 1)] {
        let shop = Client::back_end().await;
        let limit = json!({ "concurrency": { "max": 1, "shared": shared } });
        for tenant in ["acme", "acme", "globex"] {
            shop.tenant(tenant)
                .submit(json!([with(step("a", &[]), limit.clone())]), json!({}))
                .await;
        }
        for _ in 0..running {
            shop.staff.claim("a").await;
        }
        assert!(shop.staff.claims_nothing().await);
    }
}

#[tokio::test]
async fn a_backlog_of_one_tenant_does_not_delay_another() {
    let shop = Client::back_end().await;
    for tenant in ["acme"; 100].into_iter().chain(["globex"]) {
        shop.tenant(tenant).submit(json!([step("a", &[])]), json!({})).await;
    }
    // The first process has cached the empty ranking that its last claim found.
    let mut staff = shop.staff;
    staff.world = Arc::new(staff.world.second_api().await);
    // A tenant's turn is at most eight steps, which alternate with the queue's oldest ones.
    let mut first = Vec::new();
    for _ in 0..2 * (8 + 1) {
        first.push(staff.run("a", json!({})).await["tenant"].take());
    }
    assert!(first.contains(&json!("globex")), "{first:?}");
}

#[tokio::test]
async fn child_tasks_and_an_admins_fork_stay_in_the_tenant_and_are_purged_with_it() {
    let shop = Client::back_end().await;
    let child = json!({ "kind": "child", "steps": [step("a", &[])] });
    let steps = json!([{ "id": "start", "uses": "task", "with": { "plan": child } }]);
    let mut tasks = Vec::new();
    for tenant in ["acme", "globex"] {
        let task = shop.tenant(tenant).user("u-1", "").submit(steps.clone(), json!({})).await;
        let claim = task.run("a", json!({})).await;
        assert_eq!(json!([claim["tenant"], claim["user"]]), json!([tenant, "u-1"]));
        task.assert_state("completed").await;
        tasks.push(task);
    }
    let fork = tasks[0].fork(json!({})).await;
    fork.assert_state("completed").await;
    assert_eq!(fork.get("").await["tenant"], "acme");
    let purge = json!({ "filter": {}, "expected": 9 });
    assert_eq!(shop.status("/v1/purges", purge.clone()).await, 403);
    assert_eq!(shop.tenant("acme").ok("POST", "/v1/purges", purge).await["purged"], 2);
    tasks[1].assert_state("completed").await;
}

//! Workers on real WebSocket connections.

use std::ops::{Deref, DerefMut};

use serde_json::{Value, json};
use standfast_domain::ids::{Principal, Queue};
use standfast_engine::installation::tokens::Role;
use standfast_engine::ports::MessageSource;

use super::scenario::with;
use super::socket::{PATIENCE, TestSocket};
use super::{TestApi, chain, request};

struct TestWorker {
    id: Value,
    socket: TestSocket,
}

impl Deref for TestWorker {
    type Target = TestSocket;

    fn deref(&self) -> &TestSocket {
        &self.socket
    }
}

impl DerefMut for TestWorker {
    fn deref_mut(&mut self) -> &mut TestSocket {
        &mut self.socket
    }
}

fn hello(worker: &str, handler: &str) -> Value {
    json!({"type": "hello", "body": {
        "worker": worker, "queues": ["idle", "default"], "handlers": [{"name": handler}],
        "concurrency": 2, "host": "box", "pid": 7,
    }})
}

impl TestWorker {
    async fn open(world: &TestApi, hello: Value, token: Option<&str>) -> Self {
        let socket = TestSocket::open(world, "/v1/workers/connect", token).await;
        let mut worker = Self { id: hello["body"]["worker"].clone(), socket };
        worker.send(hello).await;
        worker
    }

    async fn connect(world: &TestApi, hello: Value, slots: u32) -> Self {
        let mut worker = Self::open(world, hello, None).await;
        worker.receive("welcome").await;
        worker.send(json!({"type": "credit", "slots": slots})).await;
        worker
    }

    async fn claim(&mut self) -> Value {
        self.receive("claim").await["claim"].take()
    }

    fn request(&self, kind: &str, claim: &Value) -> Value {
        let body = json!({"worker": self.id, "attempt": claim["attempt"], "epoch": claim["epoch"]});
        json!({"type": kind, "id": 1, "task": claim["task"], "step": claim["step"], "body": body})
    }

    fn completion(&self, claim: &Value, release: bool) -> Value {
        let mut message = self.request("complete", claim);
        message["body"]["outcome"] = json!({"status": "succeeded", "output": "OUTPUT"});
        message["release"] = json!(release);
        message
    }

    async fn complete(&mut self, claim: &Value, release: bool) {
        let message = self.completion(claim, release);
        let response = self.call(message).await;
        assert_eq!(response["status"], 200, "{response}");
    }

    async fn run(&mut self, steps: usize) -> Vec<Value> {
        let mut claims = Vec::new();
        for _ in 0..steps {
            let claim = self.claim().await;
            self.complete(&claim, true).await;
            claims.push(claim);
        }
        claims
    }
}

fn parallel(handler: &str, steps: usize) -> Value {
    let steps = (0..steps).map(|n| json!({"id": format!("s{n}"), "uses": handler}));
    json!({"kind": "test", "steps": Value::from_iter(steps)})
}

fn default_queue() -> Queue {
    Queue::new("default").unwrap()
}

async fn until(mut condition: impl AsyncFnMut() -> bool) {
    let reached = async {
        while !condition().await {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(PATIENCE, reached).await.expect("the condition to hold");
}

async fn ready(world: &TestApi) -> u64 {
    world.api.engine().ready_steps(&default_queue()).await.unwrap().count
}

async fn messages(world: &TestApi) -> u64 {
    world.api.engine().broker().depth(&default_queue()).await.unwrap().ready
}

#[tokio::test]
async fn a_chain_runs_on_one_slot_and_one_message_beside_an_idle_queue() {
    let world = TestApi::open().await;
    let mut worker = TestWorker::connect(&world, hello("w", "echo"), 1).await;
    let task = world.submit(&chain(&["a", "b", "c"])).await;
    assert_eq!(worker.run(3).await[2]["step"], "c");
    assert_eq!(world.get(&format!("/v1/tasks/{task}/result")).await.json()["output"], "OUTPUT");
    assert_eq!(world.api.engine().counters().read()[2], 1, "step messages");
    let listed = &world.get("/v1/workers").await.json()["workers"][0];
    assert_eq!((&listed["host"], &listed["pid"]), (&json!("box"), &json!(7)));
    drop(worker);
    until(async || world.announced().await.is_empty()).await;
}

#[tokio::test]
async fn steps_prefetched_for_a_worker_without_credit_run_on_another() {
    let world = TestApi::open().await;
    let mut busy = TestWorker::connect(&world, hello("busy", "echo"), 1).await;
    world.submit(&parallel("echo", 3)).await;
    let claim = busy.claim().await;
    busy.complete(&claim, false).await;
    TestWorker::connect(&world, hello("idle", "echo"), 1).await.run(2).await;
    busy.send(json!({"type": "drain"})).await;
    busy.receive("drained").await;
    assert_eq!(busy.inbox, [] as [Value; 0]);
}

#[tokio::test]
async fn workers_with_different_handlers_share_a_queue() {
    let world = TestApi::open().await;
    let mut slow = TestWorker::connect(&world, hello("w1", "slow"), 1).await;
    let mut quick = TestWorker::connect(&world, hello("w2", "quick"), 1).await;
    world.submit(&parallel("slow", 30)).await;
    world.submit(&parallel("quick", 10)).await;
    assert!(quick.run(10).await.iter().all(|claim| claim["handler"] == "quick"));
    assert!(slow.run(30).await.iter().all(|claim| claim["handler"] == "slow"));
    until(async || messages(&world).await == 0).await;
}

#[tokio::test]
async fn a_worker_that_consumes_amqp_itself_gets_its_message_back() {
    let world = TestApi::open().await;
    let own = json!({"worker": "amqp", "queues": ["default"], "handlers": [{"name": "own"}]});
    world.post("/v1/workers", &own).await;
    let _other = TestWorker::connect(&world, hello("w", "echo"), 1).await;
    let (task, engine) = (world.submit(&parallel("own", 1)).await, world.api.engine());
    until(async || engine.counters().read()[2] > 1).await;
    let mut queue =
        engine.broker().subscribe(MessageSource::Steps(default_queue()), 1).await.unwrap();
    let delivery = tokio::time::timeout(PATIENCE, queue.next()).await.unwrap().unwrap();
    assert_eq!(serde_json::from_slice::<Value>(&delivery.body).unwrap()["task"], task);
}

#[tokio::test]
async fn polling_workers_leave_no_messages() {
    let world = TestApi::open().await;
    world.submit(&parallel("echo", 100)).await;
    until(async || messages(&world).await == 100).await;
    let poll = json!({"worker": "w", "queues": ["idle", "default"], "handlers": ["echo"]});
    assert_eq!(world.post("/v1/claims", &poll).await.status, 200);
    until(async || messages(&world).await == 0).await;
    for _ in 1..100 {
        world.claim().await;
    }
}

#[tokio::test]
async fn the_steps_of_paused_tasks_and_their_children_neither_count_nor_block() {
    let world = TestApi::open().await;
    let with = json!({"each": [1, 2, 3], "plan": parallel("echo", 2)});
    let parent = json!({"kind": "test", "steps": [{"id": "all", "uses": "task", "with": with}]});
    let paused = [world.submit(&parent).await, world.submit(&parallel("echo", 600)).await];
    until(async || ready(&world).await == 606).await;
    for task in &paused {
        assert_eq!(world.post(&format!("/v1/tasks/{task}/pause"), &json!({})).await.status, 200);
    }
    let task = world.submit(&parallel("echo", 2)).await;
    assert_eq!(ready(&world).await, 2);
    assert_eq!(world.claim().await["task"], task);
    let mut worker = TestWorker::connect(&world, hello("w2", "echo"), 1).await;
    assert_eq!(worker.run(1).await[0]["task"], task);
    world.post(&format!("/v1/tasks/{}/resume", paused[0]), &json!({})).await;
    worker.run(6).await;
    assert_eq!(ready(&world).await, 0);
}

#[tokio::test]
async fn a_reconnect_keeps_running_attempts_and_recovers_undelivered_ones_uncharged() {
    let world = TestApi::open().await;
    let mut first = TestWorker::connect(&world, hello("w", "echo"), 2).await;
    for _ in 0..2 {
        world.submit(&chain(&["a"])).await; // allows one attempt
    }
    let (running, undelivered) = (first.claim().await, first.claim().await);
    drop(first);
    let mut again = hello("w", "echo");
    again["attempts"] = json!([{"task": running["task"], "step": "a", "attempt": 1}]);
    let mut second = TestWorker::connect(&world, again, 1).await;
    let recovered = second.claim().await;
    assert_eq!((&recovered["task"], &recovered["attempt"]), (&undelivered["task"], &json!(2)));
    second.complete(&running, true).await;
    second.complete(&recovered, true).await;
}

#[tokio::test]
async fn only_harmless_attempts_of_a_worker_that_stays_away_are_retried_early() {
    let world = TestApi::open().await;
    let cases = [
        ("returns", json!({})),
        ("drains", json!({})),
        ("effect", json!({"effect": "irreversible"})),
        ("limited", json!({"concurrency": {"max": 5}})),
        ("last", json!({"retry": {"max_attempts": 1}})),
        ("plain", json!({})),
    ];
    let (mut paths, mut returned) = (Vec::new(), Vec::new());
    for (name, options) in cases {
        let mut worker = TestWorker::connect(&world, hello(name, "echo"), 1).await;
        let step = with(json!({"id": name, "uses": "echo"}), options);
        let task = world.submit(&json!({"kind": "test", "steps": [step]})).await;
        paths.push(format!("/v1/tasks/{task}/steps/{name}"));
        worker.claim().await;
        if name == "drains" {
            worker.send(json!({"type": "drain"})).await;
            worker.receive("drained").await;
        }
        drop(worker);
        if name == "returns" {
            let mut again = hello(name, "echo");
            again["attempts"] = json!([{"task": task, "step": name, "attempt": 1}]);
            again["body"]["queues"] = json!(["idle"]);
            returned.push(TestWorker::connect(&world, again, 0).await);
        }
    }
    // No scheduler runs, so no claim expires.
    let is_running = async |path: &str| world.get(path).await.json()["state"] == "running";
    let plain = paths.pop().unwrap();
    until(async || !is_running(&plain).await).await;
    for path in paths {
        assert!(is_running(&path).await, "{path}");
    }
}

#[tokio::test]
async fn the_load_of_an_adaptive_worker_refers_to_its_current_limit() {
    let world = TestApi::open().await;
    let mut worker = TestWorker::connect(&world, hello("w", "echo"), 1).await;
    worker.send(json!({"type": "concurrency", "slots": 1})).await;
    until(async || {
        let workers = world.api.registry().workers().await.unwrap();
        workers.iter().filter_map(|it| it.load).any(|it| (it.concurrency, it.running) == (1, 0))
    })
    .await;
}

#[tokio::test]
async fn a_cancellation_is_pushed_and_ends_the_chain() {
    let world = TestApi::open().await;
    let mut worker = TestWorker::connect(&world, hello("w", "echo"), 1).await;
    let task = world.submit(&chain(&["a", "b"])).await;
    let claim = worker.claim().await;
    world.post(&format!("/v1/tasks/{task}/stop"), &json!({})).await;
    assert_eq!(worker.receive("cancel").await["task"], task);
    let message = worker.request("heartbeat", &claim);
    assert_eq!(worker.call(message).await["body"]["stop"], true);
    worker.complete(&claim, true).await;
    let other = world.submit(&chain(&["c"])).await;
    assert_eq!(worker.claim().await["task"], other);
}

#[tokio::test]
async fn an_invalid_request_fails_alone_and_any_other_invalid_message_closes() {
    let world = TestApi::open().await;
    let mut worker = TestWorker::connect(&world, hello("w", "echo"), 1).await;
    world.submit(&parallel("echo", 2)).await;
    let claim = worker.claim().await;
    for output in [r#""\ud83d""#, r#"{"a":1,"a":2}"#, "99999999999999999999"] {
        let invalid = worker.completion(&claim, false).to_string().replace("\"OUTPUT\"", output);
        assert_eq!(worker.call(invalid).await["status"], 400, "{output}");
    }
    worker.complete(&claim, true).await;
    worker.complete(&claim, false).await; // a retry
    worker.run(1).await;
    worker.send("{").await;
    assert_eq!(worker.receive("error").await["status"], 400);
}

#[tokio::test]
async fn half_an_emoji_in_diagnostic_text_is_accepted_on_both_transports() {
    let world = TestApi::open().await;
    let mut worker = TestWorker::connect(&world, hello("w", "echo"), 1).await;
    world.submit(&chain(&["a"])).await;
    let claim = worker.claim().await;
    let mut beat = worker.request("heartbeat", &claim);
    beat["body"]["details"] = json!("HALF");
    let broken = |message: &Value| message.to_string().replace("HALF", r"a\ud83d");
    assert_eq!(worker.call(broken(&beat)).await["status"], 200);
    let path = super::claim_path(&claim, "heartbeat");
    let over_http = request("POST", &path, &[super::JSON], broken(&beat["body"]));
    assert_eq!(world.send(over_http).await.status, 200);
}

#[tokio::test]
async fn a_connection_is_bound_to_its_origin_and_token() {
    let world = TestApi::open().await;
    let foreign = request("GET", "/v1/workers/connect", &[("origin", "http://other.example")], "");
    assert_eq!(world.send(foreign).await.status, 403);
    world.submit(&chain(&["a"])).await;
    let claim = world.claim().await;
    let principal = Principal::new("worker:other").unwrap();
    let token = world.api.tokens().create(Role::Worker, &principal, "test").await.unwrap();
    let mut greeting = hello("w", "echo");
    greeting["attempts"] = json!([{"task": claim["task"], "step": "a", "attempt": 1}]);
    let mut worker = TestWorker::open(&world, greeting, Some(&token.secret)).await;
    let message = worker.completion(&claim, true);
    assert_eq!(worker.call(message).await["status"], 409);
    world.api.tokens().revoke(&token.id).await.unwrap();
    assert_eq!(worker.receive("error").await["status"], 401);
}

#[tokio::test]
async fn an_approved_step_runs_on_a_local_worker_but_not_under_its_approver() {
    for is_local in [true, false] {
        let world = TestApi::open().await;
        let token = match is_local {
            true => None,
            false => Some(world.token(Role::Admin, "user:me").await),
        };
        let bearer = token.as_ref().map(|token| format!("Bearer {token}"));
        let mut headers = vec![super::JSON];
        headers.extend(bearer.as_deref().map(|bearer| ("authorization", bearer)));
        let send = async |method, path: &str, body: Value| {
            world.send(request(method, path, &headers, body.to_string())).await.json()
        };
        let mut worker = TestWorker::open(&world, hello("w", "echo"), token.as_deref()).await;
        worker.receive("welcome").await;
        let plan = json!({"kind": "test", "steps": [{"id": "a", "uses": "echo", "approval": {}}]});
        let task = send("POST", "/v1/tasks", plan).await["url"].as_str().unwrap().to_owned();
        let question = send("GET", &format!("{task}/steps/a/question"), Value::Null).await;
        let answer = json!({"answer": "approve", "digest": question["digest"]});
        send("POST", &format!("{task}/steps/a/answers"), answer).await;
        worker.send(json!({"type": "credit", "slots": 1})).await;
        if !is_local {
            let why = send("GET", &format!("{task}/explain"), Value::Null).await["why"].to_string();
            assert!(why.contains("user:me approved") && why.contains("--role worker"), "{why}");
            let token = world.token(Role::Worker, "worker:own").await;
            worker = TestWorker::open(&world, hello("w2", "echo"), Some(&token)).await;
            worker.send(json!({"type": "credit", "slots": 1})).await;
        }
        worker.run(1).await;
    }
}

#[tokio::test]
async fn a_connection_is_refused_or_closed_if_its_names_belong_to_another_app() {
    let world = TestApi::open().await;
    let of_app = |app: &str| {
        let mut hello = hello(app, "echo");
        hello["body"]["app"] = json!(app);
        hello
    };
    let mut unnamed = TestWorker::connect(&world, hello("unnamed", "echo"), 1).await;
    let _owner = TestWorker::connect(&world, of_app("shop"), 1).await;
    let mut other = TestWorker::open(&world, of_app("hr"), None).await;
    for worker in [&mut other, &mut unnamed] {
        let error = worker.receive("error").await;
        assert_eq!(error["status"], 409);
        assert!(error["body"]["detail"].to_string().contains("belongs to app `shop`"), "{error}");
    }
}

/// Returns a request about the effect `pay`.
fn about_effect(worker: &TestWorker, kind: &str, claim: &Value, fields: Value) -> Value {
    let mut message = with(worker.request(kind, claim), json!({"name": "pay"}));
    message["body"] = with(message["body"].take(), fields);
    message
}

#[tokio::test]
async fn effects_are_recorded_on_the_connection_and_only_by_their_attempt() {
    let world = TestApi::open().await;
    let mut worker = TestWorker::connect(&world, hello("w", "echo"), 1).await;
    world.submit(&chain(&["a"])).await;
    let claim = worker.claim().await;
    let request = json!({"class": "irreversible", "request": {"cents": 5}});
    let intent = about_effect(&worker, "intent", &claim, request);
    let unsent = about_effect(&worker, "not_landed", &claim, json!({"how": "not_sent"}));
    let receipt = about_effect(&worker, "receipt", &claim, json!({"receipt": "R1"}));
    assert_eq!(worker.call(&intent).await["body"]["do"], "send");
    assert_eq!(worker.call(&unsent).await["status"], 200);
    assert_eq!(worker.call(&intent).await["body"]["do"], "send");

    let token = world.token(Role::Worker, "worker:other").await;
    let mut other = TestWorker::open(&world, hello("w2", "echo"), Some(&token)).await;
    for forged in [&intent, &unsent, &receipt] {
        assert_eq!(other.call(forged).await["status"], 409, "{forged}");
    }

    assert_eq!(worker.call(&receipt).await["status"], 200);
    assert_eq!(worker.call(&intent).await["body"], json!({"do": "kept", "receipt": "R1"}));
    let large = json!({"class": "irreversible", "request": "x".repeat(3 << 20)});
    let large = about_effect(&worker, "intent", &claim, large);
    assert_eq!(worker.call(large).await["status"], 413);
}

#[tokio::test]
async fn budget_is_reserved_on_the_connection() {
    let world = TestApi::open().await;
    let mut worker = TestWorker::connect(&world, hello("w", "echo"), 1).await;
    world.submit(&with(chain(&["a"]), json!({"lease": {"limits": {"usd": 2}}}))).await;
    let claim = worker.claim().await;
    let [affordable, most, excessive] =
        [("reserve", 1), ("headroom", 5), ("reserve", 3)].map(|(kind, usd)| {
            let mut message = worker.request(kind, &claim);
            message["body"]["cost"] = json!({"usd": usd});
            message
        });
    assert_eq!(worker.call(affordable).await["body"]["stop"], false);
    assert_eq!(worker.call(most).await["body"]["reserved_micros"]["usd"], 2_000_000);
    let refused = worker.call(excessive).await;
    assert!(refused["body"]["type"].as_str().unwrap().ends_with("limit_reached"), "{refused}");
}

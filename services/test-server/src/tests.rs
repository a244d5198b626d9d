//! Drives namespaces as a kit does.

#![allow(clippy::unwrap_used)]

use serde_json::{Value, json};
use standfast_domain::plan::EffectClass;

use super::*;

const START: i64 = 1_893_456_000_000;
const HOUR: i64 = 3_600_000;

struct NoHandlers;

impl HandlerCatalog for NoHandlers {
    fn check(&self, _: &str, _: &Value) -> Option<Vec<(String, String)>> {
        None
    }

    fn effect_class(&self, _: &str, _: &Value) -> Result<EffectClass, String> {
        Ok(EffectClass::None)
    }
}

struct Kit {
    server: TestServer,
    namespace: &'static str,
}

impl Kit {
    fn new() -> Self {
        let server = TestServer { namespaces: BTreeMap::new(), handlers: Arc::new(NoHandlers) };
        let mut kit = Self { server, namespace: "" };
        kit.open("a");
        kit
    }

    fn open(&mut self, namespace: &'static str) {
        self.namespace = namespace;
        self.ok("PUT", "/test", json!({ "now_ms": START }));
        let worker =
            json!({ "worker": "w", "queues": ["default"], "handlers": [{ "name": "work" }] });
        self.ok("POST", "/v1/workers", worker);
    }

    fn send(&mut self, method: &str, path: &str, body: Value) -> (u16, Value) {
        let head = json!({ "namespace": self.namespace, "method": method, "path": path,
            "headers": Response::empty().headers });
        let request =
            Request { body: body.to_string().into(), ..serde_json::from_value(head).unwrap() };
        let response = self.server.respond(&request);
        (response.status, serde_json::from_slice(&response.body).unwrap_or_default())
    }

    fn ok(&mut self, method: &str, path: &str, body: Value) -> Value {
        let (status, response) = self.send(method, path, body);
        assert!(status < 300, "{method} {path}: {response}");
        response
    }

    fn submit(&mut self, steps: Value) -> String {
        let task = self.ok("POST", "/v1/tasks", json!({ "kind": "test", "steps": steps }));
        task["id"].as_str().unwrap().to_owned()
    }

    fn state(&mut self) -> Value {
        self.ok("GET", "/test/state", Value::Null)
    }

    /// Moves the clock to the next timer, and returns the time since the start.
    fn skip(&mut self) -> i64 {
        let next = self.state()["next_ms"].take();
        self.ok("POST", "/test/clock", json!({ "now_ms": next }))["now_ms"].as_i64().unwrap()
            - START
    }

    fn claim(&mut self) -> Value {
        let poll = json!({ "worker": "w", "queue": "default", "handlers": ["work"], "wait_ms": 0 });
        self.ok("POST", "/v1/claims", poll)
    }

    fn complete(&mut self, claim: &Value, outcome: Value) {
        let (task, step) = (claim["task"].as_str().unwrap(), claim["step"].as_str().unwrap());
        let report = json!({ "worker": "w", "attempt": claim["attempt"], "epoch": claim["epoch"],
            "outcome": outcome });
        self.ok("POST", &format!("/v1/claims/{task}/{step}/complete"), report);
    }

    fn succeed(&mut self) -> Value {
        let claim = self.claim();
        self.complete(&claim, json!({ "status": "succeeded" }));
        claim
    }

    fn status(&mut self, task: &str) -> Value {
        self.ok("GET", &format!("/v1/tasks/{task}"), Value::Null)["state"].take()
    }
}

#[test]
fn time_passes_only_on_request_and_only_in_its_namespace() {
    let steps = json!([{ "id": "wait", "uses": "timer", "with": { "for": "30d" } }]);
    let mut kit = Kit::new();
    let first = kit.submit(steps.clone());
    kit.open("b");
    assert_eq!(kit.submit(steps), first, "task IDs are repeatable");
    kit.ok("GET", &format!("/v1/tasks/{first}/result?wait_ms=30000"), Value::Null);
    assert_eq!(kit.state()["now_ms"], START);
    assert_eq!(kit.skip(), 720 * HOUR);
    assert_eq!(kit.status(&first), "completed");
    assert_eq!(kit.state()["next_ms"], Value::Null, "retention is not a change");
    kit.namespace = "a";
    assert_eq!(kit.state()["holds"][0]["reason"], "timer");
    kit.ok("DELETE", "/test", Value::Null);
    assert_eq!(kit.send("GET", "/test/state", Value::Null).0, 404);
}

#[test]
fn a_clock_can_start_at_the_epoch() {
    let mut kit = Kit::new();
    kit.ok("PUT", "/test", json!({ "now_ms": 0 }));
    let task = kit.submit(json!([{ "id": "wait", "uses": "timer", "with": { "for": "1h" } }]));
    assert_eq!(kit.state()["holds"][0]["class"], "waiting");
    assert_eq!(kit.skip() + START, HOUR);
    assert_eq!(kit.status(&task), "completed");
}

#[test]
fn a_retry_waits_exactly_its_backoff() {
    let mut kit = Kit::new();
    let retry = json!({ "max_attempts": 3, "backoff": "1h", "max_backoff": "1d", "factor": 2 });
    let task = kit.submit(json!([{ "id": "a", "uses": "work", "retry": retry }]));
    assert_eq!(
        kit.state()["ready"],
        json!([{ "task": task, "step": "a", "queue": "default", "attempt": 1, "epoch": 1 }])
    );
    let claim = kit.claim();
    kit.complete(&claim, json!({ "status": "failed", "class": "retryable", "message": "down" }));
    assert_eq!(kit.skip(), HOUR);
    assert_eq!(kit.state()["ready"][0]["attempt"], 2);
    let claim = kit.claim();
    kit.complete(&claim, json!({ "status": "failed", "class": "retryable", "message": "down" }));
    assert_eq!(kit.skip(), 3 * HOUR);
    assert_eq!(kit.succeed()["attempt"], 3);
    assert_eq!(kit.status(&task), "completed");
}

#[test]
fn a_rate_is_waited_for_and_a_free_slot_is_passed_on_at_once() {
    let mut kit = Kit::new();
    let pair = |limit: &str, terms: Value| {
        Value::from_iter(["a", "b"].map(|id| json!({ "id": id, "uses": "work", limit: terms })))
    };
    let task = kit.submit(pair("concurrency", json!({ "key": "k", "max": 1 })));
    let running = kit.claim();
    assert_eq!(kit.claim(), Value::Null);
    assert_eq!(kit.state()["next_ms"], Value::Null);
    kit.complete(&running, json!({ "status": "succeeded" }));
    kit.succeed();
    assert_eq!(kit.status(&task), "completed");

    let task = kit.submit(pair("rate", json!({ "key": "k", "limit": 1, "per": "1h" })));
    kit.succeed();
    assert_eq!(kit.claim(), Value::Null);
    assert_eq!(kit.skip(), HOUR + 250, "a period and its margin");
    kit.succeed();
    assert_eq!(kit.status(&task), "completed");
}

#[test]
fn an_answer_stands_for_any_permitted_quorum() {
    for approval in [
        json!(true),
        json!({ "by": "group:finance", "quorum": 3, "owner": false }),
        json!({ "by": ["user:ana", "user:ben"], "quorum": 2, "remind": "1h" }),
        json!({ "by": "end_user" }),
    ] {
        let mut kit = Kit::new();
        let step =
            json!({ "id": "a", "uses": "work", "args": { "cents": 9 }, "approval": approval });
        let task = kit.submit(json!([step]));
        let state = kit.state();
        assert_eq!(
            [&state["holds"][0]["reason"], &state["next_ms"]],
            [&json!("approval"), &Value::Null]
        );
        let answer =
            json!({ "task": task, "step": "a", "answer": "modify", "input": { "cents": 5 } });
        kit.ok("POST", "/test/answers", answer.clone());
        assert_eq!(kit.succeed()["input"], json!({ "cents": 5 }), "{approval}");
        assert_eq!(kit.send("POST", "/test/answers", answer).0, 422);
    }
}

#[test]
fn a_task_that_is_ending_no_longer_waits() {
    let mut kit = Kit::new();
    let wait = json!({ "id": "a", "uses": "signal", "with": { "name": "paid" } });
    let plan =
        json!({ "kind": "test", "steps": [wait], "finally": [{ "id": "b", "uses": "work" }] });
    let task = kit.ok("POST", "/v1/tasks", plan)["id"].as_str().unwrap().to_owned();
    kit.ok("POST", &format!("/v1/tasks/{task}/stop"), json!({}));
    let state = kit.state();
    assert_eq!([&state["holds"], &state["ready"][0]["step"]], [&json!([]), &json!("b")]);
}

#[test]
fn steps_of_the_same_age_are_listed_as_they_were_planned() {
    let mut kit = Kit::new();
    let child = json!({ "kind": "child", "steps": [{ "id": "a", "uses": "work" }] });
    let ids = Vec::from_iter((1..=12).map(|number| format!("call-{number}")));
    let start = |id: &String| json!({ "id": id, "uses": "task", "with": { "plan": child } });
    kit.submit(ids.iter().map(start).collect());
    let ready = kit.state()["ready"].take();
    let callers = ready.as_array().unwrap().iter().map(|it| {
        let path = format!("/v1/tasks/{}", it["task"].as_str().unwrap());
        kit.ok("GET", &path, Value::Null)["parent"]["step"].take()
    });
    assert_eq!(Value::from_iter(callers), json!(ids));
}

#[test]
fn a_signal_gets_the_key_and_sender_of_its_wait() {
    let mut kit = Kit::new();
    let with = json!({ "name": "paid", "key": "17", "by": "service:bank" });
    let task = kit.submit(json!([{ "id": "a", "uses": "signal", "with": with }]));
    assert_eq!(kit.state()["holds"][0]["signal"], "paid");
    kit.ok(
        "POST",
        "/test/answers",
        json!({ "task": task, "step": "a", "answer": "signal", "input": 5 }),
    );
    assert_eq!(kit.ok("GET", &format!("/v1/tasks/{task}/steps/a"), Value::Null)["output"], 5);
}

#[test]
fn messages_are_framed_and_a_cut_one_ends_the_server_quietly() {
    let body = format!("{{\n\"now_ms\": {START}}}");
    let open = json!({ "namespace": "a", "method": "PUT", "path": "/test", "length": body.len() });
    let read = json!({ "namespace": "a", "method": "GET", "path": "/test/state" });
    let (input, mut output) = (format!("{open}\n{body}{read}\n{open}\n{{"), Vec::new());
    serve(input.as_bytes(), &mut output, Arc::new(NoHandlers)).unwrap();
    let lines = Vec::from_iter(output.split(|byte| *byte == b'\n'));
    let json = |index: usize| serde_json::from_slice::<Value>(lines[index]).unwrap();
    assert_eq!([&json(0)["status"], &json(1)["status"]], [204, 200]);
    assert_eq!((json(1)["length"].take(), lines.len()), (json!(lines[2].len()), 3));
    assert_eq!(json(2)["now_ms"], START);
}

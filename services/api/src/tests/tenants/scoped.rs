//! What a browser can do with a scoped token or an approval link.

use serde_json::{Value, json};

use super::published::publish;
use super::{Client, approval, conversation_options};
use crate::tests::ALLOWED_ORIGIN;
use crate::tests::functions::call;
use crate::tests::scenario::{Scenario, step, with};

async fn say(task: &Scenario, main: &Value, seen: usize, text: &str) {
    let id = format!("say-{seen}");
    task.make(main, call(&id, seen, json!("a private prompt"))).await;
    let claim = task.claim(&id).await;
    task.report(&claim, "chunks", json!({ "offset": 0, "chunks": [text] })).await;
    task.complete(&claim, json!({})).await;
}

fn text(events: &[Value]) -> String {
    assert!(!json!(events).to_string().contains("private"));
    events.iter().filter_map(|event| event["data"].as_str()).collect()
}

impl Client {
    pub(super) async fn request_id(&self) -> Value {
        self.get("/v1/scope").await["requests"][0]["id"].clone()
    }

    pub(super) async fn answer(&self, request: &Value, answer: &str) -> u16 {
        self.status("/v1/scope/answers", json!({ "request": request, "answer": answer })).await
    }
}

#[tokio::test]
async fn a_stream_resumes_and_drops_the_chunks_that_a_rewind_withdraws() {
    for is_conversation in [true, false] {
        let acme = Client::back_end().await.tenant("acme");
        let (browser, main) = if is_conversation {
            let request = json!({ "conversation": "other", "key": "k", "can": ["stream", "send"],
                "options": conversation_options() });
            let browser = acme.browser(request).await;
            browser.ok("POST", "/v1/scope/messages", json!({ "message": "hi" })).await;
            (browser, acme.staff.claim("main").await)
        } else {
            let (task, main) = acme.function(json!({})).await;
            (acme.browser(json!({ "task": task.task })).await, main)
        };
        let (task, mut live) = (acme.staff.of(&main["task"]), browser.events("").await);
        assert_eq!(live.until("synced").await[0]["status"]["state"], "running");
        say(&task, &main, 0, "A").await;
        let first = live.until("chunk").await.pop().unwrap();
        task.make(&main, publish(1, json!({ "values": { "done": 1 } }))).await;
        assert_eq!(live.until("values").await.pop().unwrap()["values"], json!({ "done": 1 }));
        say(&task, &main, 2, "B").await;
        task.complete(&main, json!({ "output": "AB" })).await;
        assert_eq!(live.until("end").await.pop().unwrap()["result"], "AB");
        let after = format!("?after={}", first["id"].as_str().unwrap());
        assert_eq!(text(&browser.events(&after).await.until("synced").await), "B");

        task.rewind(json!({ "to": "publish-1" })).await;
        let main = task.claim("main").await;
        say(&task, &main, 1, "C").await;
        task.complete(&main, json!({})).await;
        for mut stream in [live, browser.events(&after).await] {
            stream.until("rewind").await;
            assert_eq!(text(&stream.until("end").await), "AC");
        }
    }
}

#[tokio::test]
async fn a_cursor_cannot_name_another_task_and_a_stream_ends_with_its_token() {
    let shop = Client::back_end().await;
    let (other, main) = shop.function(json!({})).await;
    say(&other, &main, 0, "private").await;
    let (own, _) = shop.function(json!({})).await;
    let browser = shop.browser(json!({ "task": own.task, "expires": "2s" })).await;
    let mut events = browser.events(&format!("?after={}.0.0", other.task)).await;
    assert_eq!(text(&events.until("expired").await), "");
}

#[tokio::test]
async fn a_user_sees_and_answers_only_their_own_request_in_a_child_task() {
    let acme = Client::back_end().await.tenant("acme");
    let child = json!({ "kind": "child", "steps": approval(json!({ "by": "user:u-1" })) });
    let start = json!({ "id": "start", "uses": "task", "needs": "a", "with": { "plan": child } });
    let task = acme.submit(json!([step("a", &[]), start]), json!({})).await;
    let request = json!({ "task": task.task, "can": ["stream", "answer"] });
    let approver = acme.user("u-1", "").browser(request.clone()).await;
    let mut live = approver.events("").await;
    live.until("synced").await;
    task.run("a", json!({})).await;
    let id = live.until("requests").await.pop().unwrap()["requests"][0]["id"].clone();
    let other = acme.user("u-2", "").browser(request).await.user("u-1", "");
    assert_eq!(other.request_id().await, Value::Null);
    assert_eq!(other.answer(&id, "approve").await, 409);
    for answer in ["modify", "respond", "skip", "stop"] {
        assert_eq!(approver.answer(&id, answer).await, 422);
    }
    assert_eq!(approver.answer(&id, "approve").await, 204);
    assert_eq!(live.until("requests").await.pop().unwrap()["requests"], json!([]));
}

#[tokio::test]
async fn a_link_decides_nothing_once_it_is_used_or_its_request_has_changed_or_is_cancelled() {
    let acme = Client::back_end().await.tenant("acme");
    for case in ["used", "changed", "cancelled"] {
        let steps = approval(json!({ "by": ["user:u-1", "user:ana"], "quorum": 2 }));
        let task = acme.submit(steps, json!({})).await;
        let request = json!({ "task": task.task, "step": "refund" });
        assert_eq!(acme.user("u-2", "").status("/v1/scoped-tokens", request.clone()).await, 403);
        let link = acme.user("u-1", "").browser(request.clone()).await;
        let mut id = link.request_id().await;
        assert_eq!(task.world.get("/approve").await.status, 200);
        assert_eq!(link.send("GET", "/v1/scope/answers", json!({})).await.status, 405);
        assert_eq!(task.question("refund").await["approved_by"], Value::Null);
        match case {
            "used" => assert_eq!(link.answer(&id, "approve").await, 204),
            "cancelled" => drop(task.ok("own", "stop", json!({})).await),
            _ => {
                let digest = task.question("refund").await["digest"].take();
                let edit = json!({ "answer": "modify", "input": { "usd": 90 }, "digest": digest });
                task.ok("ana", "steps/refund/answers", edit).await;
                assert_eq!(link.answer(&id, "approve").await, 409);
                id = acme.user("u-1", "").browser(request).await.request_id().await;
            }
        }
        task.idle().await;
        let events = task.get("events").await;
        assert_eq!([link.answer(&id, "approve").await, link.answer(&id, "reject").await], [409; 2]);
        assert_eq!(link.request_id().await, Value::Null);
        assert_eq!(task.get("events").await, events);
    }
}

#[tokio::test]
async fn only_allowed_origins_can_call_and_only_the_scoped_routes() {
    let shop = Client::back_end().await;
    let browser = shop.browser(json!({ "conversation": "other", "key": "k" })).await;
    for (origin, method, path, status, is_shared) in [
        (ALLOWED_ORIGIN, "GET", "/v1/scope", 200, true),
        (ALLOWED_ORIGIN, "OPTIONS", "/v1/scope/stop", 200, true),
        (ALLOWED_ORIGIN, "POST", "/v1/scope/stop", 403, true),
        (ALLOWED_ORIGIN, "GET", "/v1/tasks", 401, false),
        (ALLOWED_ORIGIN, "OPTIONS", "/v1/scoped-tokens", 403, false),
        ("https://other.example", "GET", "/v1/scope", 403, false),
        ("https://other.example", "OPTIONS", "/v1/scope", 200, false),
    ] {
        let response = browser.header("origin", origin).send(method, path, json!({})).await;
        let found = (
            response.status.as_u16(),
            response.headers.contains_key("access-control-allow-origin"),
        );
        assert_eq!(found, (status, is_shared), "{origin} {method} {path}");
    }
}

#[tokio::test]
async fn one_user_cannot_take_all_streams() {
    let shop = Client::back_end().await;
    let browser = shop.browser(json!({ "conversation": "other", "key": "k" })).await;
    let mut open = futures::future::join_all((0..50).map(|_| browser.events(""))).await;
    assert_eq!(browser.send("GET", "/v1/scope/stream", Value::Null).await.status, 429);
    open.pop();
    browser.events("").await;
}

#[tokio::test]
async fn an_end_user_does_not_see_the_context_of_a_tool() {
    let acme = Client::back_end().await.tenant("acme");
    let (task, main) = acme.function(json!({})).await;
    let mut refund = call("refund", 0, json!({ "usd": 5 }));
    refund["step"]["approval"] = json!({ "by": "user:u-1", "evidence": ["a photo"] });
    refund["step"]["uses"] = json!("pay");
    refund["kind"] = json!("inline");
    refund["covers"] = json!({ "context": { "deps": "private" } });
    task.make(&main, refund).await;
    task.idle().await;
    assert!(task.question("refund").await.to_string().contains("private"));
    let token = json!({ "task": task.task, "can": ["stream", "answer"] });
    for request in [token, json!({ "task": task.task, "step": "refund" })] {
        let scope = acme.user("u-1", "").browser(request).await.get("/v1/scope").await;
        assert!(!scope.to_string().contains("private"), "{scope}");
        let asked = &scope["requests"][0]["asked"];
        assert_eq!(asked["input"], json!({ "usd": 5 }));
        assert_eq!(asked["card"]["evidence"][0], "a photo");
    }
}

#[tokio::test]
async fn a_request_is_repeated_only_if_the_same_one_was_sent() {
    let acme = Client::back_end().await.tenant("acme");
    let (task, mut main) = acme.function(json!({})).await;
    let token = json!({ "task": task.task, "can": ["answer"] });
    let browser = acme.user("u-1", "").browser(token).await;
    for (round, (usd, is_repeated)) in [(5, false), (7, false), (5, true)].into_iter().enumerate() {
        task.make(&main, with(call("start", 0, json!(0)), json!({ "kind": "value" }))).await;
        let mut refund = call("refund", 1, json!({ "usd": usd }));
        refund["step"]["approval"] = json!({ "by": "user:u-1" });
        refund["step"]["effect"] = json!("idempotent");
        task.make(&main, refund).await;
        task.idle().await;
        assert_eq!(browser.get("/v1/scope").await["requests"][0]["is_repeated"], is_repeated);
        if round == 0 {
            browser.answer(&browser.request_id().await, "approve").await;
            task.run("refund", json!({})).await;
        }
        task.rewind(json!({ "to": "start" })).await;
        main = task.claim("main").await;
    }
}

#[tokio::test]
async fn a_request_is_repeated_if_another_task_has_used_its_once_key() {
    let acme = Client::back_end().await.tenant("acme");
    for is_repeated in [false, true] {
        let (task, main) = acme.function(json!({})).await;
        let mut refund = call("refund", 0, json!({ "usd": 5 }));
        let options =
            json!({ "approval": { "by": "user:u-1" }, "effect": "idempotent", "once": "refund" });
        refund["step"] = with(refund["step"].take(), options);
        task.make(&main, refund).await;
        task.idle().await;
        let token = json!({ "task": task.task, "can": ["answer"] });
        let browser = acme.user("u-1", "").browser(token).await;
        assert_eq!(browser.get("/v1/scope").await["requests"][0]["is_repeated"], is_repeated);
        if !is_repeated {
            browser.answer(&browser.request_id().await, "approve").await;
            task.run("refund", json!({})).await;
        }
    }
}

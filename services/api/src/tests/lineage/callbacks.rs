//! A callback URL that one task owns and another sends.

use serde_json::{Value, json};

use super::Function;

impl Function {
    /// Creates a callback, and returns its path.
    async fn callback(&mut self) -> String {
        self.call("callback-1", Value::Null, json!({}), json!({ "kind": "callback" })).await;
        self.task.get("steps/callback-1").await["output"]["path"].as_str().unwrap().to_owned()
    }

    async fn await_reply(&mut self) {
        let signal = self.task.get("steps/callback-1").await["output"]["signal"].take();
        let step = json!({ "uses": "signal", "with": signal });
        self.call("callback-1.wait", json!({}), step, json!({})).await;
    }

    /// Waits for the callback, posts a reply, and returns the state of the wait.
    async fn reply(&mut self, path: &str) -> String {
        self.await_reply().await;
        assert_eq!(self.task.world.post(path, &json!(1)).await.status, 200);
        self.task.status("callback-1.wait").await
    }

    async fn run(&mut self, id: &str, args: Value, outcome: Value) {
        self.call(id, args, json!({}), json!({})).await;
        self.task.run(id, outcome).await;
    }

    async fn is_refused(&self, route: &str, request: Value) -> bool {
        self.task.idle().await;
        let response = self.task.send("own", "POST", route, request).await;
        let is_refused = response.json().to_string().contains("a callback URL of task");
        assert_ne!(is_refused, response.status.is_success(), "{}", response.json());
        is_refused
    }
}

#[tokio::test]
async fn a_task_cannot_replace_a_request_whose_reply_another_task_awaits() {
    for (join, is_encoded) in [("all", false), ("all", true), ("none", false), ("none", true)] {
        let mut owner = Function::start(json!({})).await;
        let path = owner.callback().await;
        let mut sender = owner.child("book", json!({ "url": path }), join).await;
        sender.run("choose", json!(0), json!({ "output": "a" })).await;
        sender.run("send", if is_encoded { json!("hidden") } else { json!(path) }, json!({})).await;
        for to in ["main", "choose", "send"] {
            assert!(sender.is_refused("rewind/plan", json!({ "to": to })).await, "{join} {to}");
        }
        owner.seen -= usize::from(join == "all");
        assert_eq!(owner.reply(&path).await, "succeeded");
        sender.task.rewind(json!({ "to": "send" })).await;
    }
}

#[tokio::test]
async fn an_unrelated_task_is_restricted_only_by_a_real_url() {
    for is_real in [true, false] {
        let mut owner = Function::start(json!({})).await;
        let url = owner.callback().await + if is_real { "" } else { "x" };
        let plan = json!({ "kind": "test", "input": { "url": url }, "wait_for_handlers": true,
            "steps": [{ "id": "main", "uses": "other", "function": true }] });
        owner.task.ok("own", "/v1/tasks", plan).await;
        let mut sender = Function::claim(&owner.task).await;
        sender.run("send", json!(url), json!({})).await;
        sender.finish().await;
        assert_eq!(sender.is_refused("rewind/plan", json!({ "to": "send" })).await, is_real);
        assert_eq!(sender.is_refused("forks", json!({ "from": "0" })).await, is_real);
        owner.finish().await;
        sender.task.rewind(json!({ "to": "send" })).await;
    }
}

#[tokio::test]
async fn a_sender_can_rerun_the_steps_that_have_sent_nothing() {
    let mut owner = Function::start(json!({})).await;
    let path = owner.callback().await;
    let mut sender = owner.child("book", json!({ "url": path }), "none").await;
    let failed = json!({ "status": "failed", "class": "permanent", "message": "down" });
    sender.run("send", json!(path), failed).await;
    let mut sender = sender.fail_and_retry().await;
    sender.call("send", json!(path), json!({}), json!({})).await;
    sender.task.pay("send", 1).await;
    sender.run("summarise", json!(0), json!({})).await;
    sender.task.rewind(json!({ "to": "summarise" })).await;
    assert_eq!(owner.reply(&path).await, "succeeded");
}

#[tokio::test]
async fn a_reply_is_ambiguous_once_the_owner_has_restarted_the_sender() {
    for join in ["all", "none"] {
        let mut owner = Function::start(json!({})).await;
        let path = owner.callback().await;
        for hotel in ["a", "b"] {
            let mut sender = owner.child("book", json!({ "url": path }), join).await;
            sender.run("send", json!([path, hotel]), json!({})).await;
            sender.finish().await;
            if hotel == "a" {
                owner.task.rewind(json!({ "to": "book" })).await;
                owner = Function::claim(&owner.task).await;
            }
        }
        assert_eq!(owner.reply(&path).await, "failed", "{join}");
    }
}

#[tokio::test]
async fn a_descendant_is_restricted_although_its_records_do_not_show_the_url() {
    for (join, route) in [
        ("all", ""),
        ("none", ""),
        ("all", "child"),
        ("none", "child"),
        ("none", "continue"),
        ("none", "continue child"),
    ] {
        let mut owner = Function::start(json!({})).await;
        let path = owner.callback().await;
        let mut sender = owner.child("book", json!({ "url": "encoded" }), join).await;
        for link in route.split_whitespace() {
            sender = match link {
                "child" => sender.child("book", json!({}), join).await,
                _ => sender.continue_as_new(json!({})).await,
            };
        }
        sender.run("send", json!(0), json!({})).await;
        assert!(sender.is_refused("rewind/plan", json!({ "to": "send" })).await, "{join} {route}");
        owner.seen -= usize::from(join == "all");
        assert_eq!(owner.reply(&path).await, "succeeded");
        sender.task.rewind(json!({ "to": "send" })).await;
    }
}

#[tokio::test]
async fn only_the_effects_of_a_child_count_once_the_owner_has_declared_the_request() {
    let mut owner = Function::start(json!({})).await;
    let path = owner.callback().await;
    owner.call("subscribe", json!(path), json!({}), json!({})).await;
    owner.task.pay("subscribe", 1).await;
    let mut child = owner.child("book", json!({}), "none").await;
    child.call("send", json!(0), json!({}), json!({})).await;
    child.task.pay("send", 2).await;
    child.run("summarise", json!(0), json!({})).await;
    assert!(child.is_refused("rewind/plan", json!({ "to": "send" })).await);
    child.task.rewind(json!({ "to": "summarise" })).await;
}

#[tokio::test]
async fn a_wait_fails_if_its_request_has_taken_the_receipt_of_another_task() {
    let mut parent = Function::begin().await;
    parent.pay("own", 1).await;
    let mut child = parent.restart().await.child("book", json!({}), "all").await;
    let path = child.callback().await;
    child.call("send", json!(path), json!({}), json!({})).await;
    assert_eq!(child.task.pay("send", 1).await["do"], "kept");
    child.await_reply().await;
    let wait = child.task.get("steps/callback-1.wait").await.to_string();
    assert!(wait.contains("was never sent"), "{wait}");
}

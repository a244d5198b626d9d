//! An end user decides only the approvals that name them.

use serde_json::{Value, json};

use super::{Client, approval, conversation_options};
use crate::tests::functions::call;
use crate::tests::scenario::{Scenario, step, with};

impl Client {
    async fn page(&self, task: &Scenario) -> Self {
        self.browser(json!({ "task": task.task, "can": ["answer", "modify"] })).await
    }

    /// Answers `refund` without a scoped token.
    async fn decide(&self, task: &Scenario, answer: Value) -> u16 {
        let digest = json!({ "digest": task.question("refund").await["digest"] });
        let path = format!("/v1/tasks/{}/steps/refund/answers", task.task);
        self.status(&path, with(answer, digest)).await
    }

    async fn escalate(&self, task: &Scenario, to: &str) -> u16 {
        let path = format!("/v1/tasks/{}/steps/refund/escalate", task.task);
        self.status(&path, json!({ "to": to })).await
    }
}

#[tokio::test]
async fn a_user_cannot_decide_an_approval_that_only_the_start_addresses_to_them() {
    let acme = Client::back_end().await.tenant("acme");
    let customer = acme.user("u-1", "managers");
    for more in [
        json!({}),
        json!({ "approvers": ["user:u-1"] }),
        json!({ "approvers": ["group:managers"] }),
        json!({ "operators": ["user:u-1"], "owner": "group:managers" }),
    ] {
        let task = customer.submit(approval(json!(true)), more).await;
        let link = customer.browser(json!({ "task": task.task, "step": "refund" })).await;
        let id = link.request_id().await;
        for page in [customer.page(&task).await, acme.page(&task).await] {
            assert_eq!(page.request_id().await, Value::Null);
            assert_eq!(page.answer(&id, "approve").await, 409);
        }
        assert_eq!(customer.get("/v1/inbox").await["items"], json!([]));
        for answer in [
            json!({ "answer": "approve" }),
            json!({ "answer": "reject" }),
            json!({ "answer": "modify", "input": {} }),
        ] {
            assert_eq!(customer.decide(&task, answer).await, 403);
        }
        assert_eq!(customer.escalate(&task, "user:u-2").await, 403);
        assert_eq!(link.answer(&id, "approve").await, 204);
        task.run("refund", json!({})).await;
        task.assert_state("completed").await;
    }
}

#[tokio::test]
async fn a_token_without_a_user_has_none_of_the_back_ends_groups() {
    let acme = Client::back_end().await.tenant("acme");
    let ask = |by| json!([{ "id": "ask", "uses": "input", "with": { "says": "?", "by": by } }]);
    for (steps, is_shown) in [
        (approval(json!({ "by": "group:managers" })), false),
        (ask(json!(["group:managers"])), false),
        (ask(json!([])), true),
    ] {
        let task = acme.submit(steps, json!({})).await;
        assert_eq!(acme.page(&task).await.request_id().await.is_string(), is_shown);
        assert!(acme.user("u-1", "managers").page(&task).await.request_id().await.is_string());
    }
}

#[tokio::test]
async fn end_user_is_the_user_of_the_task_its_children_and_its_turns() {
    let acme = Client::back_end().await.tenant("acme");
    let (customer, terms) = (acme.user("u-1", ""), json!({ "by": "end_user" }));
    let child = json!({ "kind": "child", "steps": approval(terms.clone()) });
    let parent = json!([{ "id": "start", "uses": "task", "with": { "plan": child } }]);
    for steps in [approval(terms.clone()), parent] {
        let task = customer.submit(steps, json!({})).await;
        task.idle().await;
        for stranger in ["u-2", "end_user"] {
            assert_eq!(acme.user(stranger, "").page(&task).await.request_id().await, Value::Null);
        }
        let page = customer.page(&task).await;
        assert_eq!(page.answer(&page.request_id().await, "approve").await, 204);
        task.run("refund", json!({})).await;
        task.assert_state("completed").await;
    }
    let request = json!({ "conversation": "other", "key": "k", "can": ["send", "answer"],
        "options": conversation_options() });
    let page = customer.browser(request).await;
    page.ok("POST", "/v1/scope/messages", json!({ "message": "hi" })).await;
    let main = acme.staff.claim("main").await;
    let (turn, mut refund) = (acme.staff.of(&main["task"]), call("refund", 0, json!({})));
    refund["step"]["approval"] = terms;
    turn.make(&main, refund).await;
    turn.idle().await;
    assert_eq!(turn.question("refund").await["by"], json!(["user:u-1"]));
    assert_eq!(page.answer(&page.request_id().await, "approve").await, 204);
}

#[tokio::test]
async fn without_an_end_user_nobody_can_answer_and_explain_says_why() {
    let acme = Client::back_end().await.tenant("acme");
    let task = acme.submit(approval(json!({ "by": "end_user" })), json!({})).await;
    for client in [acme.clone(), acme.user("u-1", ""), acme.user("end_user", "")] {
        assert_eq!(client.decide(&task, json!({ "answer": "approve" })).await, 403);
        let link = json!({ "task": task.task, "step": "refund" });
        assert_eq!(client.status("/v1/scoped-tokens", link).await, 403);
    }
    let why = task.get("explain").await["why"].to_string();
    assert!(why.contains("was not started for a user"), "{why}");
    task.ok("own", "steps/refund/escalate", json!({ "to": "user:ana" })).await;
    task.answer("ana", "refund", "approve").await;
    task.run("refund", json!({})).await;
    task.assert_state("completed").await;

    let plan = json!({ "kind": "test", "approvers": "end_user", "steps": [step("a", &[])] });
    let refused = acme.send("POST", "/v1/tasks", plan).await.json().to_string();
    assert!(refused.contains("only a step can name `end_user`"), "{refused}");
}

#[tokio::test]
async fn an_approver_who_cannot_decide_alone_cannot_add_another() {
    let acme = Client::back_end().await.tenant("acme");
    let starter = acme.user("u-1", "managers");
    for (more, status) in
        [(json!({ "quorum": 2 }), 403), (json!({ "owner": false }), 403), (json!({}), 200)]
    {
        let terms = with(json!({ "by": "group:managers" }), more);
        let task = starter.submit(approval(terms), json!({})).await;
        assert_eq!(starter.escalate(&task, "user:friend").await, status);
    }
}

#[tokio::test]
async fn a_users_standing_approval_covers_only_calls_that_name_them() {
    let customer = Client::back_end().await.tenant("acme").user("u-1", "");
    let named = json!({ "approval": { "by": "end_user" } });
    let steps = json!([
        with(step("refund", &[]), named.clone()),
        with(step("again", &["refund"]), named),
        with(step("other", &["again"]), json!({ "approval": true })),
    ]);
    let more = json!({ "approvers": "user:u-1", "lease": { "standing": "echo" } });
    let task = customer.submit(steps, more).await;
    assert_eq!(customer.decide(&task, json!({ "answer": "approve", "always": true })).await, 200);
    task.run("refund", json!({})).await;
    task.run("again", json!({})).await;
    assert_eq!(task.status("other").await, "approval");
}

#[tokio::test]
async fn a_wait_for_the_end_users_signal_takes_one_that_came_early() {
    let acme = Client::back_end().await.tenant("acme");
    let wait = json!({ "id": "wait", "uses": "signal", "needs": "a",
        "with": { "name": "go", "by": "end_user" } });
    let task = acme.user("u-1", "").submit(json!([step("a", &[]), wait]), json!({})).await;
    for user in ["u-2", "u-1"] {
        let signal = json!({ "name": "go", "payload": user });
        acme.user(user, "").ok("POST", &format!("/v1/tasks/{}/signals", task.task), signal).await;
    }
    task.run("a", json!({})).await;
    task.assert_state("completed").await;
    assert_eq!(task.get("steps/wait").await["output"], "u-1");
}

//! Approver rules apply to the end user.

use serde_json::json;
use standfast_engine::installation::tokens::Role;

use super::{Client, approval};

#[tokio::test]
async fn a_quorum_counts_users_and_excludes_the_one_who_started_the_task() {
    let acme = Client::back_end().await.tenant("acme");
    let steps = approval(json!({ "by": "group:managers", "quorum": 2, "owner": false }));
    let task = acme.user("starter", "").submit(steps, json!({})).await;
    let path = format!("/v1/tasks/{}/steps/refund/answers", task.task);
    let answer = json!({ "answer": "approve", "digest": task.question("refund").await["digest"] });
    for (client, status, after) in [
        (acme.clone(), 403, "approval"),
        (acme.user("starter", "managers"), 403, "approval"),
        (acme.user("customer", ""), 403, "approval"),
        (acme.user("auth0|1", "managers"), 200, "approval"),
        (acme.user("user:auth0|1", "group:managers"), 200, "approval"),
        (acme.user("u-2", "managers"), 200, "ready"),
    ] {
        assert_eq!(client.status(&path, answer.clone()).await, status, "{:?}", client.headers);
        assert_eq!(task.status("refund").await, after);
    }
    assert_eq!(task.run("refund", json!({})).await["approved"], true);
    task.assert_state("completed").await;
    assert!(task.get("events").await.to_string().contains("user:u-2 via service:shop/acme"));
}

#[tokio::test]
async fn a_users_inbox_has_only_their_requests() {
    let shop = Client::back_end().await;
    for tenant in ["acme", "globex"] {
        shop.tenant(tenant).submit(approval(json!({ "by": "user:u-1" })), json!({})).await;
    }
    for (user, count) in [("u-1", 1), ("u-2", 0)] {
        let inbox = shop.tenant("acme").user(user, "").get("/v1/inbox").await;
        assert_eq!(inbox["items"].as_array().unwrap().len(), count);
    }
}

#[tokio::test]
async fn delegation_needs_the_role_and_cannot_add_a_group() {
    let shop = Client::back_end().await;
    let plain = shop.with_roles(&[Role::Publisher]).await;
    for (client, status, detail) in [
        (plain.tenant("acme"), 403, "role `delegate`"),
        (plain.user("u-1", ""), 403, "role `delegate`"),
        (shop.user("u-1", "finance"), 403, "--group group:finance"),
        (shop.tenant(""), 422, "invalid `tenant`"),
        (shop.tenant("a").tenant("b"), 422, "invalid `tenant`"),
        (shop.user("u-1 via service:other", ""), 422, "invalid `user`"),
    ] {
        let response = client.send("GET", "/v1/tasks", json!({})).await;
        assert_eq!(response.status, status);
        assert!(response.json().to_string().contains(detail), "{}", response.json());
    }
}

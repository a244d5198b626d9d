//! The inbox reads only the tasks that concern its caller.

use serde_json::{Value, json};
use standfast_engine::installation::tokens::Role;

use crate::tests::{TestApi, request};

fn asking(owner: &str, approvals: &[Value]) -> Value {
    let step = |(n, it)| json!({ "id": format!("s{n}"), "uses": "echo", "approval": it });
    let steps: Vec<Value> = approvals.iter().enumerate().map(step).collect();
    json!({ "kind": "k", "owner": owner, "steps": steps })
}

/// Returns the number of items in an inbox, and of the records that were read for it.
async fn inbox(world: &TestApi, role: Role, who: &str) -> (usize, usize) {
    let token = format!("Bearer {}", world.token(role, who).await);
    let before = world.store.records();
    let page = world.send(request("GET", "/v1/inbox", &[("authorization", &token)], "")).await;
    assert!(page.json()["next_cursor"].is_null());
    (page.json()["items"].as_array().unwrap().len(), world.store.records() - before)
}

#[tokio::test]
async fn holds_for_other_approvers_are_not_read() {
    let world = TestApi::open().await;
    let plan = asking("user:olga", &[json!({ "by": ["user:ana"] })]);
    futures::future::join_all((0..100).map(|_| world.submit(&plan))).await;
    let both = [json!({ "by": ["user:ana"] }), json!({ "by": ["user:ben"] })];
    world.submit(&asking("user:olga", &both)).await;
    for (role, who, expected) in [
        (Role::Admin, "user:root", 0),
        (Role::Publisher, "user:olga", 0),
        (Role::Participant, "user:ben", 1),
    ] {
        let (items, records) = inbox(&world, role, who).await;
        assert!(items == expected && records < 50, "{who}: {items} items, {records} records");
    }
}

#[tokio::test]
async fn holds_for_other_owners_are_not_read() {
    let world = TestApi::open().await;
    let plan = asking("user:olga", &[json!({})]);
    futures::future::join_all((0..100).map(|_| world.submit(&plan))).await;
    world.submit(&asking("user:ben", &[json!({})])).await;
    for (who, expected) in [("user:eve", 0), ("user:ben", 1)] {
        let (items, records) = inbox(&world, Role::Publisher, who).await;
        assert!(items == expected && records < 50, "{who}: {items} items, {records} records");
    }
}

#[tokio::test]
async fn the_inbox_is_filtered_by_reason_and_text() {
    let world = TestApi::open().await;
    let steps = json!([
        { "id": "ask", "uses": "input", "with": { "says": "Where?" } },
        { "id": "pay", "uses": "echo", "approval": true },
    ]);
    world.submit(&json!({ "kind": "trip", "goal": "Visit Lima", "steps": steps })).await;
    world.submit(&asking("user:local", &[json!(true)])).await;
    for (query, expected) in [
        ("waiting=input", vec!["ask"]),
        ("waiting=approval", vec!["pay", "s0"]),
        ("text=LIMA", vec!["ask", "pay"]),
        ("text=lima&waiting=approval", vec!["pay"]),
        ("waiting=any", vec!["ask", "pay", "s0"]),
        ("waiting=timer", vec![]),
    ] {
        let page = world.get(&format!("/v1/inbox?{query}")).await.json();
        let items = page["items"].as_array().unwrap().iter();
        let mut steps = Vec::from_iter(items.map(|item| item["hold"]["step"].as_str().unwrap()));
        steps.sort_unstable();
        assert_eq!(steps, expected, "{query}");
    }
    let rejected = world.get("/v1/inbox?waiting=soon").await;
    assert_eq!(rejected.json()["errors"][0]["pointer"], "?waiting");
}

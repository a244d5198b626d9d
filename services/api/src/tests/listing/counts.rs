//! Counts by state.

use serde_json::json;
use standfast_engine::installation::tokens::Role;

use super::submit_many;
use crate::tests::{TestApi, request};

/// Returns the counts that are not exactly zero, with `+` after a lower bound.
async fn counts(world: &TestApi, query: &str, headers: &[(&str, &str)]) -> String {
    let path = format!("/v1/tasks/counts?{query}");
    let body = world.send(request("GET", &path, headers, "")).await.json();
    let each = body["states"].as_array().unwrap().iter().map(|it| {
        let bound = if it["exact"] == true { "" } else { "+" };
        format!("{}={}{bound}", it["state"].as_str().unwrap(), it["count"])
    });
    Vec::from_iter(each.filter(|count| !count.ends_with("=0"))).join(" ")
}

#[tokio::test]
async fn counts_follow_the_filter_and_the_callers_permissions() {
    let world = TestApi::open().await;
    submit_many(&world, 5, |n, plan| {
        plan["owner"] = json!(if n < 2 { "user:ana" } else { "user:ben" });
        if n % 2 == 0 {
            plan["kind"] = json!("asks");
            plan["steps"][0]["approval"] = json!(true);
        }
    })
    .await;
    assert_eq!(counts(&world, "", &[]).await, "queued=2 waiting=3");
    assert_eq!(counts(&world, "kind=asks", &[]).await, "waiting=3");
    assert_eq!(counts(&world, "waiting=approval&owner=ben", &[]).await, "waiting=2");
    assert_eq!(counts(&world, "text=ASK&created_after=2001-02-03", &[]).await, "waiting=3");
    assert_eq!(counts(&world, "created_before=2001-02-03", &[]).await, "");
    let rejected = world.get("/v1/tasks/counts?state=queued").await;
    assert_eq!(rejected.json()["errors"][0]["pointer"], "?state");
    let ana = format!("Bearer {}", world.token(Role::Participant, "user:ana").await);
    assert_eq!(counts(&world, "", &[("authorization", &ana)]).await, "queued=1 waiting=1");
}

#[tokio::test]
async fn among_many_tasks_a_rare_state_stays_exact_and_the_work_is_bounded() {
    let world = TestApi::open().await;
    submit_many(&world, 1, |_, plan| plan["steps"][0]["approval"] = json!(true)).await;
    submit_many(&world, 1_001, |_, _| {}).await;
    let before = world.store.records();
    assert_eq!(counts(&world, "", &[]).await, "queued=1001 waiting=1");
    assert!(world.store.records() - before < 10);
    assert_eq!(counts(&world, "kind=test", &[]).await, "queued=500+ waiting=1");
}

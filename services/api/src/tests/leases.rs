//! What a task may spend, as its workers and people hear of it.

use serde_json::{Value, json};
use standfast_domain::amounts::is_counted;
use standfast_protocol::leases::COUNTED_METERS;

use super::scenario::Scenario;
use super::{TestApi, TestResponse};

async fn reserve(world: &TestApi, claim: &Value, usd: &str) -> TestResponse {
    let body = json!({
        "worker": "w", "attempt": claim["attempt"], "epoch": claim["epoch"], "cost": {"usd": usd},
    });
    let path = format!("/v1/claims/{}/a/reserve", claim["task"].as_str().unwrap());
    world.post(&path, &body).await
}

#[tokio::test]
async fn an_attempt_reserves_what_a_call_costs_and_a_person_can_allow_more() {
    let world = TestApi::open().await;
    let step = json!({"id": "a", "uses": "echo", "cost": {"estimate": {"usd": 0}},
        "retry": {"backoff": "0s"}});
    let plan = json!({"kind": "test", "lease": {"limits": {"usd": "0.5"}}, "steps": [step]});
    let task = world.submit(&plan).await;
    let claim = world.claim().await;
    let fits = reserve(&world, &claim, "0.4").await;
    assert_eq!((fits.status.as_u16(), &fits.json()["stop"]), (200, &json!(false)));
    let path = format!("/v1/tasks/{task}/lease");
    let usd = &world.get(&path).await.json()["limits"][0];
    assert_eq!((&usd["spent_micros"], &usd["reserved_micros"]), (&json!(0), &json!(400_000)));

    let refused = reserve(&world, &claim, "0.7").await;
    assert_eq!((refused.status.as_u16(), refused.problem().as_str()), (409, "limit_reached"));
    let failed = json!({"status": "failed", "class": "retryable", "message": "no money",
        "cost_usd_micros": 400_000});
    assert_eq!(world.complete(&claim, failed).await.status, 200);
    let held = world.get(&format!("/v1/tasks/{task}")).await.json();
    assert_eq!((&held["state"], &held["holds"][0]["reason"]), (&json!("blocked"), &json!("limit")));

    let granted =
        world.post(&format!("/v1/tasks/{task}/answers"), &json!({"answer": "grant"})).await;
    assert_eq!(granted.status, 200, "{}", granted.json());
    let claim = world.claim().await;
    assert_eq!(reserve(&world, &claim, "0.3").await.status, 200);
}

#[tokio::test]
async fn headroom_takes_the_free_budget_and_is_neither_held_nor_charged() {
    let step = |id| json!({ "id": id, "uses": "echo", "cost": { "estimate": { "usd": 0.1 } } });
    let lease = json!({ "lease": { "limits": { "usd": 1 } } });
    let task = Scenario::start_with(json!([step("a"), step("b")]), lease).await;
    let (a, b) = (task.claim("a").await, task.claim("b").await);
    let headroom = async |claim: &Value, usd: f64| {
        let room = task.report(claim, "headroom", json!({ "cost": { "usd": usd } })).await;
        ["reserved_micros", "unspent_micros"].map(|it| room[it]["usd"].as_u64().unwrap())
    };
    assert_eq!(headroom(&a, 0.6).await, [600_000, 1_000_000]);
    assert_eq!(headroom(&b, 5.0).await, [400_000, 1_000_000]);
    assert_eq!(headroom(&a, 0.6).await, [600_000, 1_000_000]);
    task.assert_state("running").await;
    task.complete(&a, json!({})).await;
    assert_eq!(headroom(&b, 5.0).await, [900_000, 900_000]);
    task.complete(&b, json!({})).await;
    task.assert_state("completed").await;
}

#[test]
fn workers_know_what_is_counted_without_them() {
    for meter in COUNTED_METERS {
        assert!(is_counted(meter), "{meter}");
    }
    assert!(!is_counted("usd") && !is_counted("tokens"));
}

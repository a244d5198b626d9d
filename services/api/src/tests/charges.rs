//! What an attempt is charged if it does not report its whole cost.

use serde_json::{Value, json};

use super::scenario::{Scenario, step, with};

fn priced(id: &str, needs: &[&str]) -> Value {
    with(step(id, needs), json!({ "cost": { "estimate": { "usd": 0.4, "tokens": 10 } } }))
}

async fn start(steps: Value) -> Scenario {
    Scenario::start_with(steps, json!({ "lease": { "limits": { "usd": 1, "tokens": 100 } } })).await
}

/// Returns the cents and tokens that a task has spent.
async fn spent(task: &Scenario) -> (u64, u64) {
    let view = task.get("").await;
    let of = |meter: &str| {
        let limit = view["limits"].as_array().unwrap().iter().find(|it| it["meter"] == meter);
        limit.unwrap()["spent_micros"].as_u64().unwrap()
    };
    (of("usd") / 10_000, of("tokens") / 1_000_000)
}

#[tokio::test]
async fn each_unreported_meter_is_charged_its_estimate() {
    let success = json!({ "status": "succeeded" });
    let failure = |class| json!({ "status": "failed", "class": class, "message": "m" });
    let over_budget = json!({ "type": "LimitReached" });
    for (report, expected) in [
        (json!({ "outcome": success }), (40, 10)),
        (json!({ "outcome": success, "cost": { "tokens": 3 } }), (40, 3)),
        (json!({ "outcome": success, "cost": { "usd": 0 } }), (0, 10)),
        (json!({ "outcome": { "status": "succeeded", "cost_usd_micros": 50_000 } }), (5, 10)),
        (json!({ "outcome": failure("timeout") }), (40, 10)),
        (json!({ "outcome": failure("rate_limited") }), (0, 0)),
        (json!({ "outcome": failure("retryable"), "error": over_budget }), (0, 0)),
    ] {
        let task = start(json!([priced("a", &[])])).await;
        let claim = task.claim("a").await;
        task.report(&claim, "complete", report.clone()).await;
        assert_eq!(spent(&task).await, expected, "{report}");
    }
}

#[tokio::test]
async fn estimates_use_up_a_budget() {
    let task = start(json!([priced("a", &[]), priced("b", &["a"]), priced("c", &["b"])])).await;
    task.run("a", json!({})).await;
    task.run("b", json!({})).await;
    assert!(task.claims_nothing().await);
    task.assert_state("blocked").await;
}

#[tokio::test]
async fn a_reservation_stands_in_for_a_missing_report() {
    let task = start(json!([step("a", &[])])).await;
    let claim = task.claim("a").await;
    task.report(&claim, "reserve", json!({ "cost": { "usd": 0.25 } })).await;
    task.complete(&claim, json!({})).await;
    assert_eq!(spent(&task).await, (25, 0));
}

#[tokio::test]
async fn a_reused_receipt_is_not_charged_again() {
    let pay = with(priced("a", &[]), json!({ "effect": { "class": "idempotent" } }));
    let task = start(json!([pay])).await;
    task.run("a", json!({})).await;
    task.rewind(json!({ "to": "a" })).await;
    task.run("a", json!({})).await;
    task.assert_state("completed").await;
    assert_eq!(spent(&task).await, (40, 10));
}

#[tokio::test]
async fn explain_flags_a_limit_that_nothing_is_metering() {
    let task = start(json!([step("a", &[]), step("b", &["a"])])).await;
    let claim = task.claim("a").await;
    let report = json!({ "outcome": { "status": "succeeded" }, "cost": { "tokens": 3 } });
    task.report(&claim, "complete", report).await;
    let text = task.get("explain").await["stands"]["text"].to_string();
    assert!(text.contains("nothing is metering the `usd` limit"), "{text}");
    assert!(!text.contains("nothing is metering the `tokens` limit"), "{text}");
}

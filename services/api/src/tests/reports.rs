//! Report totals are computed on the server.

use serde_json::json;

use super::{TestApi, chain};

#[tokio::test]
async fn totals_cover_all_pages_and_include_ratios() {
    let world = TestApi::open().await;
    let mut plan = chain(&["a"]);
    plan["kind"] = "paid".into();
    plan["steps"][0]["on_failure"] = "fail".into();
    let failed = json!({ "status": "failed", "class": "permanent", "message": "no" });
    for mut outcome in [json!({ "status": "succeeded" }), failed.clone(), failed] {
        let task = world.submit(&plan).await;
        outcome["cost_usd_micros"] = 100.into();
        world.complete(&world.claim().await, outcome).await;
        world.get(&format!("/v1/tasks/{task}/result?wait_ms=30000")).await;
    }
    let queued = chain(&["a"]);
    futures::future::join_all((0..1_000).map(|_| world.submit(&queued))).await;
    assert!(world.get("/v1/report").await.json()["next_cursor"].is_string());

    let report = world.get("/v1/report/totals").await.json();
    let expected = json!({
        "kind": "", "completed": 1, "failed": 2, "cancelled": 0, "open": 1_000,
        "cost_usd_micros": 300, "attempts": 3, "attempts_lost": 2, "waited_for_people_ms": 0,
        "cost_per_completed_usd_micros": 300, "attempts_lost_percent": 67,
    });
    assert_eq!(report["total"], expected);
    assert_eq!(report["kinds"][1]["open"], 1_000);
    assert_eq!(report["kinds"][1].get("attempts_lost_percent"), None);
    let filtered = world.get("/v1/report/totals?kind=paid").await.json();
    assert_eq!(filtered["kinds"], json!([report["kinds"][0]]));
}

//! The budget that a tenant's tasks share.

use serde_json::{Value, json};

use super::Client;
use crate::tests::scenario::{step, with};

const BUDGET: &str = "/v1/tenants/acme/budget";

fn costly() -> Value {
    json!([with(step("a", &[]), json!({ "cost": { "estimate": { "usd": 2 } } }))])
}

#[tokio::test]
async fn tasks_wait_at_the_budget_until_it_is_raised_or_removed() {
    let shop = Client::back_end().await;
    let (acme, staff) = (shop.tenant("acme"), &shop.staff);
    // It also applies to a task that is already open.
    acme.submit(costly(), json!({})).await;
    acme.ok("PUT", BUDGET, json!({ "limits": { "usd": 3 }, "per": "month" })).await;
    staff.run("a", json!({})).await;
    for limits in [json!({ "usd": 5 }), json!({})] {
        let task = acme.submit(costly(), json!({})).await;
        assert!(staff.claims_nothing().await);
        task.assert_state("blocked").await;
        let grant = task.send("own", "POST", "answers", json!({ "answer": "grant" })).await;
        assert_eq!(grant.status, 409);
        let explanation = task.get("explain").await.to_string();
        assert!(explanation.contains("tenant budget acme usd="), "{explanation}");
        assert!(!explanation.contains("grant"), "{explanation}");
        shop.tenant("globex").submit(costly(), json!({})).await;
        assert_eq!(staff.run("a", json!({})).await["tenant"], "globex");
        acme.ok("PUT", BUDGET, json!({ "limits": limits, "per": "month" })).await;
        staff.run("a", json!({})).await;
        task.assert_state("completed").await;
    }
    assert_eq!(acme.get(BUDGET).await, json!({ "tenant": "acme", "limits": [] }));
}

#[tokio::test]
async fn running_child_tasks_reserve_from_it() {
    let acme = Client::back_end().await.tenant("acme");
    acme.ok("PUT", BUDGET, json!({ "limits": { "usd": 5 }, "per": "day" })).await;
    let children = json!({ "plan": { "kind": "child", "steps": costly() }, "each": [1, 2, 3] });
    let task =
        acme.submit(json!([{ "id": "all", "uses": "task", "with": children }]), json!({})).await;
    task.claim("a").await;
    task.run("a", json!({})).await;
    assert!(task.claims_nothing().await);
    let usd = &acme.get(BUDGET).await["limits"][0];
    assert_eq!(json!([usd["spent_micros"], usd["reserved_micros"]]), json!([2_000_000, 2_000_000]));
}

#[tokio::test]
async fn a_child_with_a_fixed_share_of_its_parents_lease_is_counted_once() {
    let acme = Client::back_end().await.tenant("acme");
    acme.ok("PUT", BUDGET, json!({ "limits": { "usd": 5 }, "per": "day" })).await;
    let child = json!({ "plan": { "kind": "child", "steps": costly() } });
    let steps = json!([{ "id": "one", "uses": "task", "with": child, "on_stop": "detach" }]);
    let task = acme.submit(steps, json!({ "lease": { "limits": { "usd": 9 } } })).await;
    task.run("a", json!({})).await;
    task.assert_state("completed").await;
    let usd = &acme.get(BUDGET).await["limits"][0];
    assert_eq!(json!([usd["spent_micros"], usd["reserved_micros"]]), json!([2_000_000, 0]));
}

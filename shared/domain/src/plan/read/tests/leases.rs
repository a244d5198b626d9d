//! Tests of leases and cost estimates.

use serde_json::json;

use super::{accepted, faults_of, refused, with_fields, with_step};
use crate::ids::Meter;

#[test]
fn leases_and_estimates_are_parsed_and_validated() {
    let plan = accepted(with_fields(json!({"lease": {
        "for": "48h",
        "tools": ["exec", "search.*", "queue:gpu"],
        "effects": ["idempotent"],
        "limits": {"usd": {"ask": 0.5, "limit": 2}, "attempts": 30, "tokens": "1000"}
    }})));
    let limit = |name: &str| plan.lease.limits[&Meter::new(name).unwrap()];
    assert_eq!((limit("usd").ask, limit("usd").limit), (Some(500_000), Some(2_000_000)));
    assert_eq!(limit("attempts").limit, Some(30_000_000));
    let wrong = [
        (json!({"tools": ["a b"]}), "/lease/tools/0: expected a handler or a queue"),
        (json!({"limits": {"usd": -1}}), "/lease/limits/usd: expected an amount"),
        (json!({"limits": {"attempts": 1.5}}), "/lease/limits/attempts: expected an integer"),
        (json!({"limits": {"usd": {}}}), "/lease/limits/usd: expected `ask`, `limit` or both"),
        (json!({"limits": {"usd": {"ask": 2, "limit": 1}}}), "/lease/limits/usd/ask: `ask` must"),
    ];
    for (lease, fault) in wrong {
        let faults = faults_of(&with_fields(json!({"lease": lease})));
        assert!(faults.starts_with(fault), "{faults}");
    }
    let estimated = accepted(with_step(json!({"cost": {"estimate": {"usd": 0.4, "tokens": 0}}})));
    assert_eq!(estimated.steps[1].estimate.len(), 2, "zero is an estimate too");
    refused(
        with_step(json!({"cost": {"estimate": {"attempts": 1}}})),
        "/steps/1/cost/estimate/attempts: `attempts` is counted automatically; remove its estimate",
    );
}

//! Tests of plans against their submitter's ceiling.

use std::sync::Arc;

use serde_json::{Value, json};

use super::*;
use crate::plan::read::read;
use crate::rules::permissions::{Identity, Role};

fn ceiling(value: Value) -> Ceiling {
    serde_json::from_value(value).unwrap()
}

fn under(ceiling: Ceiling, plan: &Value) -> Vec<String> {
    let me = Identity::new(Principal::new("user:me").unwrap(), Role::Publisher);
    let me = Identity { ceiling: Arc::new(ceiling), ..me };
    let draft = read(plan);
    assert_eq!(draft.faults, []);
    let faults = me.plan_violations(&draft.plan);
    faults.into_iter().map(|fault| format!("{}: {}", fault.pointer, fault.message)).collect()
}

fn plan() -> Value {
    json!({
        "kind": "k",
        "retention": "30d",
        "owner": "user:boss",
        "approvers": ["group:finance", "user:eve"],
        "viewers": ["user:ben"],
        "steps": [
            {"id": "a", "uses": "http", "queue": "night", "timeout": {"attempt": "2h"}},
            {"id": "wait", "uses": "timer", "with": {"for": "1h"}},
            {
                "id": "b", "uses": "exec", "retry": {"max_attempts": 9},
                "effect": {"class": "irreversible"},
            },
        ],
        "finally": [{"id": "c", "uses": "exec"}],
    })
}

#[test]
fn everything_beyond_a_ceiling_is_told_at_once_by_its_place() {
    let bound = json!({
        "handlers": ["http"], "queues": ["default"], "effects": ["none"],
        "limits": {"max_attempts": 3, "attempt_timeout": "1h", "retention": "7d"},
        "approvers": ["group:*"], "viewers": ["user:ben"],
    });
    insta::assert_snapshot!(under(ceiling(bound), &plan()).join("\n"));
}

#[test]
fn an_unlimited_ceiling_restricts_only_the_owner() {
    let violations = under(Ceiling::default(), &plan());
    assert_eq!(
        violations,
        ["/owner: you cannot set `user:boss` as owner; omit `owner` to own the task yourself"]
    );
}

#[test]
fn default_values_are_checked_against_the_ceiling() {
    let bound = json!({"limits": {"max_attempts": 2, "attempt_timeout": "10m"}});
    let violations =
        under(ceiling(bound), &json!({"kind": "k", "steps": [{"id": "a", "uses": "http"}]}));
    assert_eq!(
        violations,
        [
            "/steps/0/retry/max_attempts: 3 attempts exceed your limit of 2",
            "/steps/0/timeout/attempt: 30m exceeds your limit of 10m",
        ]
    );
}

#[test]
fn a_pattern_matches_one_principal_a_kind_or_anyone() {
    let ana = Principal::new("user:ana").unwrap();
    for (text, takes) in
        [("*", true), ("user:*", true), ("user:ana", true), ("group:*", false), ("user:an", false)]
    {
        let naming = PrincipalPattern::new(text).unwrap();
        assert_eq!((naming.matches(&ana), naming.to_string().as_str()), (takes, text));
    }
    assert!(PrincipalPattern::new("ana").unwrap().matches(&ana));
    for text in ["", "robot:ana", "user:a*", "robot:*", "**", "user*"] {
        assert!(PrincipalPattern::new(text).is_err(), "{text}");
    }
}

#[test]
fn a_ceiling_round_trips_and_rejects_invalid_input() {
    let text = json!({
        "handlers": ["http"], "effects": ["idempotent"], "owners": ["user:*"],
        "limits": {"attempt_timeout": "1h30m"},
    });
    let read = ceiling(text.clone());
    assert_eq!(serde_json::to_value(&read).unwrap(), text);
    assert_eq!(serde_json::to_value(Ceiling::default()).unwrap(), json!({}));
    for wrong in [
        json!({"handler": []}),
        json!({"limits": {"attempt_timeout": "soon"}}),
        json!({"owners": ["robot:ana"]}),
        json!({"effects": ["wild"]}),
    ] {
        assert!(serde_json::from_value::<Ceiling>(wrong.clone()).is_err(), "{wrong}");
    }
    let none: Ceiling = ceiling(json!({"limits": {"max_attempts": 0}}));
    assert_eq!(none.faults().len(), 1);
}

//! Shorthands equal their long forms, and the schema accepts the same input as the parser.

use std::sync::LazyLock;

use serde_json::{Value, json};
use standfast_domain::plan::Plan;
use standfast_domain::plan::read::{read, read_added_steps};
use standfast_domain::plan::schema::plan_schema;
use standfast_domain::time::Span;

static SCHEMA: LazyLock<jsonschema::Validator> =
    LazyLock::new(|| jsonschema::draft202012::new(&plan_schema()).expect("a valid schema"));

fn base() -> Value {
    json!({"kind": "k", "steps": [
        {"id": "a", "uses": "exec", "artifact": "f"},
        {"id": "b", "uses": "exec"},
    ]})
}

fn plan_with(field: &str, value: Value) -> Value {
    let mut plan = base();
    plan[field] = value;
    plan
}

fn step_with(field: &str, value: Value) -> Value {
    let mut plan = base();
    plan["steps"][1][field] = value;
    plan
}

fn as_child(plan: &Value) -> Value {
    json!({"kind": "k", "steps": [{"id": "c", "uses": "task", "with": {"plan": plan}}]})
}

fn accepted(plan: &Value) -> Plan {
    assert!(SCHEMA.is_valid(plan), "the schema rejects {plan}");
    read(plan).into_plan().expect("a valid plan")
}

fn assert_equivalent(short: &Value, long: &Value) {
    assert_eq!(accepted(short), accepted(long));
    assert_eq!(accepted(&as_child(short)), accepted(&as_child(long)));
    assert_eq!(read_added_steps(&short["steps"], ""), (accepted(long).steps, Vec::new()));
}

#[test]
fn step_shorthands_equal_their_long_forms() {
    let undo = |retry: Value| json!({"uses": "exec", "with": {}, "retry": retry});
    for (field, short, long) in [
        ("needs", json!("a"), json!(["a"])),
        ("if", json!(false), json!("false")),
        ("if", json!("${{ input.n > 1 }}\n"), json!("input.n > 1")),
        ("timeout", json!("30s"), json!({"attempt": "30s"})),
        ("retry", json!(5), json!({"max_attempts": 5})),
        ("approval", json!(true), json!({})),
        ("approval", json!({"evidence": "x"}), json!({"evidence": ["x"]})),
        ("effect", json!("irreversible"), json!({"class": "irreversible"})),
        ("undo", undo(json!(2)), undo(json!({"max_attempts": 2}))),
    ] {
        assert_equivalent(&step_with(field, short), &step_with(field, long));
    }
    assert_equivalent(&step_with("approval", json!(false)), &base());
}

#[test]
fn plan_shorthands_equal_their_long_forms() {
    for (field, short, long) in [
        ("approvers", json!("ana"), json!(["user:ana"])),
        ("artifacts", json!("a/f"), json!(["a/f"])),
        ("labels", json!({"n": 1, "on": true}), json!({"n": "1", "on": "true"})),
        ("deadline", json!("6h"), json!({"in": "6h", "then": "pause"})),
        ("deadline", json!("2036-01-01 10:00+01:00"), json!({"at": "2036-01-01T09:00:00Z"})),
        ("lease", json!({"tools": "exec"}), json!({"tools": ["exec"]})),
        ("lease", json!({"approve": "checkable"}), json!({"approve": ["checkable"]})),
        ("complete_when", json!("${{ true }}"), json!("true")),
    ] {
        assert_equivalent(&plan_with(field, short), &plan_with(field, long));
    }
}

#[test]
fn annotations_do_not_change_the_plan() {
    for field in ["$schema", "x-defaults"] {
        assert_equivalent(&plan_with(field, json!("text")), &base());
    }
    for field in ["name", "description", "x-note"] {
        assert_equivalent(&step_with(field, json!("text")), &base());
    }
}

#[test]
fn the_schema_and_the_parser_agree_on_durations() {
    for (text, seconds) in [
        ("5 minutes", 300),
        ("1h 30m", 5_400),
        ("1.5h", 5_400),
        ("1w", 604_800),
        ("PT5M", 300),
        ("P1DT0.5H", 88_200),
    ] {
        let plan = accepted(&plan_with("retention", json!(text)));
        assert_eq!(plan.retention, Some(Span::from_secs(seconds)), "{text}");
    }
    for text in ["5", "P", "PT", "P1DT", "P1M", "1M", "1 year", ".5h", "1.2.3s", "1h 30", "1秒"] {
        let plan = plan_with("retention", json!(text));
        assert!(!SCHEMA.is_valid(&plan) && !read(&plan).faults.is_empty(), "{text}");
    }
}

#[test]
fn errors_point_at_the_shorthand_and_echo_it() {
    for (field, value, found) in [
        ("retry", json!("3"), "found the string \"3\""),
        ("timeout", json!(30), "found the number 30"),
        ("needs", json!("张三"), "found `张三`"),
        ("effect", json!("maybe"), "found `maybe`"),
        ("name", json!([]), "found an array"),
    ] {
        let plan = step_with(field, value);
        let errors = read(&plan).faults;
        assert!(!SCHEMA.is_valid(&plan), "{plan}");
        assert_eq!(errors[0].pointer, format!("/steps/1/{field}"));
        assert!(errors.len() == 1 && errors[0].message.contains(found), "{errors:?}");
    }
}

#[test]
fn likely_typos_produce_warnings() {
    for (command, warnings) in [
        (json!(["echo hi"]), 1),
        (json!(["echo ${{ input.n }}"]), 1),
        (json!(["echo", "${{ input.a }} {{ input.n }}"]), 1),
        (json!(["${{ plan.dir }}/run", "a b", "{{ .Id }} {{ user.input }}"]), 0),
        (json!(["/opt/My App/run"]), 0),
    ] {
        let plan = as_child(&step_with("with", json!({"command": command})));
        assert_eq!(accepted(&plan).typo_warnings().len(), warnings, "{command}");
    }
    assert_eq!(accepted(&step_with("args", json!("{{ input.n }}"))).typo_warnings(), []);
}

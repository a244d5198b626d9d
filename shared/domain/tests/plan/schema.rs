//! Checks that the published schema is current and agrees with the parser.

#![expect(
    clippy::disallowed_methods,
    reason = "the published file is read here; the domain itself never does"
)]

use std::path::PathBuf;

use serde_json::{Value, json};
use standfast_domain::plan::read::read;
use standfast_domain::plan::schema::plan_schema;

const UPDATE: &str = "UPDATE_SCHEMA";

fn published() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../docs/plan.schema.json")
}

fn validator() -> jsonschema::Validator {
    let schema = plan_schema();
    jsonschema::meta::validate(&schema).expect("the schema follows its own meta-schema");
    jsonschema::draft202012::new(&schema).expect("a valid schema")
}

/// A realistic plan that uses the main features.
fn example() -> Value {
    json!({
        "kind": "release-notes",
        "goal": "Release notes of the last 20 commits, published after a person has read them",
        "input": {"count": 20},
        "owner": "user:ana",
        "viewers": ["ben", "group:tools"],
        "labels": {"team": "tools"},
        "deadline": {"at": "2036-11-29T16:20:00+01:00", "then": "fail"},
        "artifacts": ["draft/RELEASE_NOTES.md"],
        "steps": [
            {
                "id": "log",
                "uses": "exec",
                "with": {"command": ["git", "-C", "${{ plan.dir }}", "log", "-n",
                    "${{ string(input.count) }}", "--format=%h %s"]},
                "timeout": {"queue": "1h", "attempt": "30s", "heartbeat": "10s", "total": "2h"}
            },
            {
                "id": "draft",
                "needs": ["log"],
                "uses": "exec",
                "with": {"command": ["${{ plan.dir }}/draft-notes"],
                    "stdin": "${{ steps.log.output.stdout }}"},
                "artifact": "RELEASE_NOTES.md",
                "retry": {"max_attempts": 4, "backoff": "1s", "factor": 2, "max_backoff": "1m",
                    "max_elapsed": "10m"},
                "checkpoint": "drafted"
            },
            {
                "id": "wait",
                "needs": ["draft"],
                "uses": "timer",
                "with": {"for": "${{ input.wait }}"}
            },
            {
                "id": "publish",
                "needs": ["wait"],
                "uses": "exec",
                "with": {"command": ["cp", "inputs/draft/RELEASE_NOTES.md",
                    "${{ plan.dir }}/published/notes.md"]},
                "on_failure": {"redo": "draft", "max": 2}
            }
        ],
        "finally": [
            {
                "id": "tidy",
                "uses": "exec",
                "with": {"command": ["rm", "-rf", "${{ plan.dir }}/.draft"]}
            }
        ],
        "complete_when": "steps.publish.status == \"succeeded\""
    })
}

#[test]
fn the_published_schema_is_current() {
    let mut schema = plan_schema();
    // Otherwise the key order depends on the features that other workspace crates enable.
    schema.sort_all_objects();
    let mut current = serde_json::to_string_pretty(&schema).expect("a schema is JSON");
    current.push('\n');
    let path = published();
    if std::env::var_os(UPDATE).is_some() {
        std::fs::write(&path, &current).expect("docs/plan.schema.json can be written");
    }
    let stored = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(
        stored == current,
        "docs/plan.schema.json is not current: run \
         `{UPDATE}=1 cargo test -p standfast-domain --test plan` and commit the file"
    );
}

#[test]
fn the_example_is_accepted_by_schema_and_reader() {
    let errors: Vec<String> =
        validator().iter_errors(&example()).map(|error| error.to_string()).collect();
    assert_eq!(errors, Vec::<String>::new());
    assert_eq!(read(&example()).faults, []);
}

#[test]
fn the_schemas_own_example_is_accepted_by_both() {
    let example = plan_schema()["examples"][0].clone();
    assert!(validator().is_valid(&example));
    assert_eq!(read(&example).faults, []);
}

#[test]
fn schema_violations_are_also_rejected_by_the_parser() {
    let validator = validator();
    for (pointer, value) in [
        ("/kind", json!("a b")),
        ("/kind", json!(7)),
        ("/goal", json!("x".repeat(4097))),
        ("/input", json!([])),
        ("/owner", json!("robot:ana")),
        ("/viewers", json!("robot:ben")),
        ("/labels/team", json!("a\nb")),
        ("/labels/a b", json!("x")),
        ("/labels/team", json!([1])),
        ("/idempotency_key", json!(" x")),
        ("/artifacts/0", json!("draft")),
        ("/deadline/in", json!("1h")),
        ("/deadline", json!({"then": "fail"})),
        ("/deadline/then", json!("explode")),
        ("/retention", json!("1 month")),
        ("/retention", json!("")),
        ("/complete_when", json!("x".repeat(1025))),
        ("/lease", json!({"for": "soon"})),
        ("/lease", json!({"approve": ["none"]})),
        ("/approvers", json!(["a b"])),
        ("/steps", json!([])),
        ("/steps/0", json!({"id": "log"})),
        ("/steps/0/id", json!("a/b")),
        ("/steps/0/uses", json!("approval")),
        ("/steps/0/uses", json!("input")),
        ("/steps/0/uses", json!("signal")),
        ("/steps/0/approval", json!("yes")),
        ("/steps/0/approval", json!({"by": "robot:ana"})),
        ("/steps/0/approval", json!({"on_expiry": "approve"})),
        ("/steps/0/approval", json!({"consequences": "none"})),
        ("/steps/0/uses", json!("task")),
        ("/steps/0/effect", json!({})),
        ("/steps/0/nedes", json!([])),
        ("/steps/0/with", json!("x")),
        ("/steps/0/if", json!("")),
        ("/steps/0/timeout/queue", json!(60)),
        ("/steps/0/timeout/heartbeat", json!("often")),
        ("/steps/0/timeout/attempt", json!(30)),
        ("/steps/1/needs", json!(["log", "log"])),
        ("/steps/1/retry/max_attempts", json!(0)),
        ("/steps/1/retry/max_attempts", json!(1001)),
        ("/steps/1/retry/factor", json!(0.5)),
        ("/steps/1/retry/backoff", json!("30m1h")),
        ("/steps/1/artifact", json!("../x")),
        ("/steps/1/artifact", json!("a//x")),
        ("/steps/1/artifact", json!("/x")),
        ("/steps/1/checkpoint", json!("a b")),
        ("/steps/2/with", json!({})),
        ("/steps/2/with", json!({"for": "1s", "until": "2036-11-29T16:20:00Z"})),
        ("/steps/2/with/for", json!(1.5)),
        ("/steps/2/with/for", json!("-1s")),
        ("/steps/2/queue", json!("q")),
        ("/steps/3/on_failure", json!("explode")),
        ("/steps/3/on_failure", json!({"redo": "draft"})),
        ("/finally/0/undo", json!({})),
    ] {
        let mut plan = example();
        let (parent, field) = pointer.rsplit_once('/').expect("a pointer has a slash");
        match plan.pointer_mut(parent).expect("the path exists in the example") {
            Value::Array(items) => items[field.parse::<usize>().expect("a number")] = value.clone(),
            object => object[field] = value.clone(),
        }
        assert!(!read(&plan).faults.is_empty(), "the parser accepts {value} at {pointer}");
        assert!(!validator.is_valid(&plan), "the schema accepts {value} at {pointer}");
    }
}

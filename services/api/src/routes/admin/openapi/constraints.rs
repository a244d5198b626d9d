//! The constraints on requests, as JSON Schema keywords.
//!
//! Schema attributes accept only literals. These tables use the constants that the handlers
//! enforce, and `tests/openapi.rs` sends requests on both sides of each limit.

use serde_json::{Value, json};
use standfast_domain::ids::{NAME_BYTES_MAX, PRINCIPAL_BYTES_MAX};
use standfast_domain::plan::read::{ARTIFACT_BYTES_MAX as ARTIFACT_NAME_BYTES_MAX, GOAL_BYTES_MAX};
use standfast_domain::state::hold::{Answer, HoldReason};
use standfast_domain::state::notification::Occurrence;
use standfast_domain::state::outcome::FailureClass;
use standfast_engine::installation::webhooks::OVERLAP_MAX;
use standfast_protocol::limits::{
    ANNOUNCED_MAX, ARTIFACTS_MAX, BATCH_TASKS_MAX, KEY_BYTES_MAX, LABEL_FILTERS_MAX,
    NOTE_BYTES_MAX, PAGE_LIMIT_DEFAULT, PAGE_LIMIT_MAX, SEND_TIMEOUT_MS_MAX, SEND_WINDOW_MS_MAX,
    WAIT_MS_MAX, WORDS_BYTES_MAX,
};
use standfast_protocol::paths;
use standfast_protocol::stops::DIGEST_CHARS_MIN;
use standfast_protocol::tasks::TaskState;

use super::entries;
use crate::routes::tasks::commands::bulk::CHANGES_PER_PAGE;

/// Constrains request bodies: the schemas that reject unknown fields.
pub(super) fn add_to_schemas(schemas: &mut Value) {
    for (name, schema) in entries(schemas).filter(|(_, it)| it["additionalProperties"] == false) {
        for (field, property) in entries(&mut schema["properties"]) {
            merge(property, for_field(name, field));
        }
    }
    schemas["Outcome"]["oneOf"][0]["properties"]["artifacts"]["maxItems"] = ARTIFACTS_MAX.into();
}

pub(super) fn add_to_parameter(path: &str, parameter: &mut Value) {
    let text = |field: &str| parameter[field].as_str().unwrap_or_default();
    let keywords = match (text("in"), text("name")) {
        ("path", "id" | "task") => task_id(),
        ("path", "step") => step_id(),
        ("path", "name") if [paths::ARTIFACT, paths::CLAIM_ARTIFACT].contains(&path) => {
            length(1, ARTIFACT_NAME_BYTES_MAX)
        }
        ("path", "name") => name(),
        ("header", "Idempotency-Key") => length(1, KEY_BYTES_MAX),
        (_, "limit") => {
            json!({ "minimum": 1, "maximum": PAGE_LIMIT_MAX, "default": PAGE_LIMIT_DEFAULT })
        }
        (_, "label") => json!({ "maxItems": LABEL_FILTERS_MAX, "items": { "pattern": "=" } }),
        (_, "state") => one_of(TaskState::ALL.iter().map(|state| state.as_str())),
        (_, other) => for_field("", other),
    };
    merge(&mut parameter["schema"], keywords);
}

fn for_field(schema: &str, field: &str) -> Value {
    match (schema, field) {
        (_, "reason" | "note") => json!({ "maxLength": NOTE_BYTES_MAX }),
        ("AmendRequest", "goal") => json!({ "maxLength": GOAL_BYTES_MAX }),
        (_, "wait_ms") => json!({ "maximum": WAIT_MS_MAX }),
        ("TriggerRequest", "queue") => json!({}), // another application names it
        (_, "worker" | "queue") | ("AnnouncedHandler" | "AddWebhookRequest", "name") => name(),
        (_, "queues") | ("ClaimRequest", "handlers") => {
            json!({ "maxItems": ANNOUNCED_MAX, "items": name() })
        }
        ("Announce", "handlers") => json!({ "maxItems": ANNOUNCED_MAX }),
        (_, "cost") => json!({ "propertyNames": name(), "additionalProperties": { "minimum": 0 } }),
        (_, "owner") | ("EscalateRequest" | "HandOverRequest", "to") => json!({
            "pattern": "^((user|service|worker|group):)?[A-Za-z0-9][A-Za-z0-9._@|+-]*$",
            "maxLength": PRINCIPAL_BYTES_MAX,
        }),
        (_, "as_of" | "created_after" | "created_before") => json!({ "format": "date-time" }),
        (_, "waiting") => one_of(HoldReason::ALL.iter().map(|it| it.as_str()).chain(["any"])),
        ("RotateWebhookRequest", "overlap_ms") => range(0, OVERLAP_MAX.0),
        ("AddWebhookRequest", "url") => json!({ "format": "uri" }),
        ("AddWebhookRequest", "events") => {
            json!({ "items": one_of(Occurrence::ALL.map(Occurrence::as_str)) })
        }
        ("AnswerRequest", "answer") => one_of(Answer::ALL.iter().map(|answer| answer.as_str())),
        ("AnswerRequest" | "StopRequest", "digest") => {
            json!({ "pattern": format!("^[0-9a-f]{{{DIGEST_CHARS_MIN},64}}$") })
        }
        ("BatchItem", "idempotency_key") => length(1, KEY_BYTES_MAX),
        ("BatchRequest" | "ResultsRequest", "tasks") => json!({ "maxItems": BATCH_TASKS_MAX }),
        ("CountRewindsRequest" | "RewindManyRequest" | "CorrectedOutput", "step") => step_id(),
        ("CountRewindsRequest" | "RewindManyRequest", "class") => {
            one_of(FailureClass::ALL.map(FailureClass::as_str))
        }
        ("RewindManyRequest", "limit") => range(1, CHANGES_PER_PAGE as u64),
        ("RewindRequest", "input") => json!({ "minProperties": 1 }),
        ("IntentRequest", "says" | "target") => json!({ "maxLength": WORDS_BYTES_MAX }),
        ("IntentRequest", "window_ms") => range(1, SEND_WINDOW_MS_MAX),
        ("IntentRequest", "request_timeout_ms") => range(1, SEND_TIMEOUT_MS_MAX),
        ("SignalRequest", "name" | "key" | "id") => json!({ "maxLength": KEY_BYTES_MAX }),
        _ => json!({}),
    }
}

fn name() -> Value {
    json!({ "pattern": "^[A-Za-z0-9][A-Za-z0-9._-]*$", "maxLength": NAME_BYTES_MAX })
}

fn step_id() -> Value {
    let rest = NAME_BYTES_MAX - 1;
    json!({ "pattern": format!("^[A-Za-z0-9][A-Za-z0-9._-]{{0,{rest}}}(~undo-[0-9]+)?$") })
}

fn task_id() -> Value {
    json!({ "pattern": "^t[0-3][0-9a-f]-[0-9a-z]{13}$" })
}

fn length(min: usize, max: usize) -> Value {
    json!({ "minLength": min, "maxLength": max })
}

fn range(min: u64, max: u64) -> Value {
    json!({ "minimum": min, "maximum": max })
}

/// A pattern rather than an `enum`, which would change the field's type in generated clients.
fn one_of(words: impl IntoIterator<Item = &'static str>) -> Value {
    json!({ "pattern": format!("^({})$", Vec::from_iter(words).join("|").replace('.', r"\.")) })
}

fn merge(schema: &mut Value, keywords: Value) {
    match keywords {
        Value::Object(keywords) => {
            keywords.into_iter().for_each(|(keyword, value)| merge(&mut schema[keyword], value));
        }
        value => *schema = value,
    }
}

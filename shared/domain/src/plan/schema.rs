//! Generates the JSON Schema (2020-12) of a plan from the parser's grammar.
//!
//! The parser rejects everything that the schema rejects. It also checks references, cycles, redos
//! and byte limits, which a schema cannot express.

mod flow;

use schemars::{JsonSchema, SchemaGenerator};
use serde_json::{Map, Value, json};

pub(super) use self::flow::{
    busy, concurrency, concurrency_max, conversation, debounce, key, period, priority, rate,
    rate_limit, singleton, singleton_mode, start, weight,
};
use super::approval_request::{EVIDENCE_MAX, QUORUM_MAX};
use super::grammar::{
    APPROVAL, APPROVAL_STEP, CHECK, CONSEQUENCES, COST, DEADLINE, EFFECT, ESCALATION,
    EXTENSION_PREFIX, INPUT_STEP, LEASE, LIMIT, ONCE, ObjectSpec, PLAN, QUORUM, REDO, RETRY,
    SIGNAL_STEP, STEP, StepKind, TASK, TIMEOUT, TIMER, UNDO, args_of_wait,
};
use super::read::{
    ARTIFACT_BYTES_MAX, ATTEMPTS_MAX, EXPRESSION_BYTES_MAX, FINALLY_MAX, GOAL_BYTES_MAX,
    IDEMPOTENCY_KEY_BYTES_MAX, LABEL_BYTES_MAX, LABELS_MAX, METERS_MAX, PRINCIPAL_LIST_MAX,
    SOURCE_BYTES_MAX, STEPS_MAX, TOOLS_MAX, WORDS_BYTES_MAX,
};
use super::{CHILDREN_MAX, EffectClass};
use crate::amounts::{AMOUNT_MAX, ONE};
use crate::ids::StepId;
use crate::time::duration;

/// Where the schema is published.
pub const PLAN_SCHEMA_ID: &str = "https://standfast.dev/schema/plan.json";
/// A principal as written in a plan, where the `user:` prefix is optional.
const PRINCIPAL_PATTERN: &str =
    "^((user|service|worker|group):)?[A-Za-z0-9][A-Za-z0-9._@|+-]{0,119}$";

/// Returns the JSON Schema of a plan, including its shorthands.
pub fn plan_schema() -> Value {
    let mut schema = object(&PLAN);
    let head = json!({
        "$schema": "https://json-schema.org/draft/2020-12/schema",
        "$id": PLAN_SCHEMA_ID,
        "title": "Standfast plan",
        "description": "Defines a task: its goal, steps and completion conditions.",
        "examples": [example()],
        "$defs": {
            "step": step(),
            "duration": { "type": "string", "pattern": duration::pattern() },
        },
    });
    extend(&mut schema, head);
    schema
}

fn example() -> Value {
    json!({
        "kind": "greeting",
        "goal": "Greet a person, an hour later",
        "input": { "name": "Ana" },
        "steps": [
            { "id": "wait", "uses": "timer", "with": { "for": "1h" } },
            {
                "id": "greet",
                "needs": ["wait"],
                "uses": "exec",
                "with": { "command": ["echo", "Hello, ${{ input.name }}"] },
                "timeout": { "attempt": "30s" },
                "retry": { "max_attempts": 3, "backoff": "1s" }
            }
        ]
    })
}

fn extend(schema: &mut Value, more: Value) {
    if let (Value::Object(schema), Value::Object(more)) = (schema, more) {
        schema.extend(more);
    }
}

/// Builds the schema of an object, with a description for each field.
fn object(shape: &ObjectSpec) -> Value {
    let mut properties = Map::new();
    for field in shape.fields {
        let mut form = (field.schema)();
        extend(&mut form, json!({ "description": field.description }));
        properties.insert(field.name.to_owned(), form);
    }
    json!({
        "type": "object",
        "additionalProperties": false,
        "patternProperties": { format!("^{EXTENSION_PREFIX}"): {} },
        "required": shape.required,
        "properties": properties,
    })
}

/// Accepts `shorthand` in place of an object. Unlike `anyOf`, this keeps editors' errors specific.
fn or_shorthand(mut object: Value, shorthand: Value) -> Value {
    let types = json!(["object", shorthand["type"]]);
    extend(&mut object, json!({ "type": types, "if": { "type": "object" }, "else": shorthand }));
    object
}

/// Accepts a single item in place of a list.
fn one_or_many(list: Value) -> Value {
    json!({ "anyOf": [list["items"], list] })
}

fn step() -> Value {
    let mut wait = object(&TIMER);
    extend(&mut wait, json!({ "oneOf": [{ "required": ["for"] }, { "required": ["until"] }] }));
    let is =
        |word: &str| json!({ "properties": { "uses": { "const": word } }, "required": ["uses"] });
    let (mut step, not_a_task) = (object(&STEP), without(StepKind::Task));
    let rules = json!({
        "description": "One step of a plan.",
        "dependentSchemas": { "with": { "properties": { "args": any_object() } } },
        "allOf": [
            { "if": is("timer"), "then": waiting("timer", wait) },
            { "if": is("task"), "then": waiting("task", object(&TASK)), "else": not_a_task },
            { "if": is("approval"), "then": waiting("approval", object(&APPROVAL_STEP)) },
            { "if": is("signal"), "then": waiting("signal", object(&SIGNAL_STEP)) },
            { "if": is("input"), "then": waiting("input", object(&INPUT_STEP)) },
        ],
    });
    extend(&mut step, rules);
    step
}

/// Describes a step that no worker runs.
fn waiting(uses: &str, with: Value) -> Value {
    let mut schema = without(StepKind::Handler);
    schema["properties"]["with"] = with;
    schema["properties"]["args"] = match args_of_wait(uses).unwrap_or_default() {
        [] => Value::Bool(false),
        names => json!({ "propertyNames": { "enum": names } }),
    };
    schema["required"] = json!(["with"]);
    schema
}

fn without(kind: StepKind) -> Value {
    let names = kind.own_fields().map(|name| (name.to_owned(), Value::Bool(false)));
    json!({ "properties": names.collect::<Map<String, Value>>() })
}

/// Builds a string schema with the pattern of the type that validates the string.
fn pattern_of<T: JsonSchema>() -> Value {
    let schema = T::json_schema(&mut SchemaGenerator::default());
    json!({ "type": "string", "pattern": schema.get("pattern") })
}

pub(super) fn name() -> Value {
    pattern_of::<StepId>()
}

pub(super) fn principal() -> Value {
    json!({ "type": "string", "pattern": PRINCIPAL_PATTERN })
}

pub(super) fn principals() -> Value {
    one_or_many(json!({ "type": "array", "items": principal(), "maxItems": PRINCIPAL_LIST_MAX }))
}

pub(super) fn text() -> Value {
    json!({ "type": "string", "maxLength": GOAL_BYTES_MAX })
}

pub(super) fn any_object() -> Value {
    json!({ "type": "object" })
}

pub(super) fn labels() -> Value {
    json!({
        "type": "object",
        "maxProperties": LABELS_MAX,
        "propertyNames": name(),
        "additionalProperties": {
            "type": ["string", "number", "boolean"],
            "maxLength": LABEL_BYTES_MAX,
            "pattern": "^[^\\u0000-\\u001f\\u007f-\\u009f]*$"
        },
        "examples": [{ "team": "tools" }]
    })
}

pub(super) fn sensitive() -> Value {
    let name = json!({ "type": "string", "pattern": "^[^./,]{1,200}$" });
    let names = json!({ "type": "array", "items": name, "maxItems": super::sensitive::NAMES_MAX });
    json!({ "anyOf": [{ "type": "boolean" }, name, names] })
}

pub(super) fn idempotency_key() -> Value {
    json!({
        "type": "string",
        "maxLength": IDEMPOTENCY_KEY_BYTES_MAX,
        "pattern": "^[^\\x00-\\x20\\x7f]([^\\x00-\\x1f\\x7f]*[^\\x00-\\x20\\x7f])?$"
    })
}

pub(super) fn artifact_list() -> Value {
    one_or_many(json!({
        "type": "array",
        "uniqueItems": true,
        "items": { "type": "string", "pattern": "^[A-Za-z0-9][A-Za-z0-9._-]{0,63}/." },
        "examples": [["draft/RELEASE_NOTES.md"]]
    }))
}

pub(super) fn deadline() -> Value {
    let mut schema = object(&DEADLINE);
    schema["then"] = json!({ "oneOf": [{ "required": ["in"] }, { "required": ["at"] }] });
    or_shorthand(schema, json!({ "type": "string", "anyOf": [span(), time()] }))
}

pub(super) fn deadline_then() -> Value {
    json!({ "enum": ["pause", "fail", "stop"] })
}

pub(super) fn span() -> Value {
    json!({ "type": "string", "$ref": "#/$defs/duration", "examples": ["30s", "1h 30m", "7d"] })
}

pub(super) fn time() -> Value {
    json!({
        "type": "string",
        "pattern": TIME_PATTERN,
        "examples": ["2026-11-29T16:20:00+01:00"]
    })
}

const TIME_PATTERN: &str =
    "^[0-9]{4}-[0-9]{2}-[0-9]{2}[Tt ][0-9]{2}:[0-9]{2}(:[0-9.]+)?([Zz]|[+-][0-9:]{5})$";
const TEMPLATE_PATTERN: &str = "\\$\\{\\{";

pub(super) fn span_or_template() -> Value {
    json!({
        "type": "string",
        "anyOf": [span(), { "pattern": TEMPLATE_PATTERN }],
        "examples": ["30s", "${{ input.wait }}"]
    })
}

pub(super) fn time_or_template() -> Value {
    json!({
        "type": "string",
        "anyOf": [{ "pattern": TIME_PATTERN }, { "pattern": TEMPLATE_PATTERN }],
        "examples": ["2026-11-29T16:20:00+01:00", "${{ input.at }}"]
    })
}

pub(super) fn expression() -> Value {
    json!({
        "type": ["string", "boolean"],
        "maxLength": EXPRESSION_BYTES_MAX,
        "pattern": "\\S",
        "examples": ["steps.publish.status == \"succeeded\""]
    })
}

pub(super) fn steps() -> Value {
    json!({
        "type": "array",
        "minItems": 1,
        "maxItems": STEPS_MAX,
        "items": { "$ref": "#/$defs/step" }
    })
}

pub(super) fn finally() -> Value {
    json!({ "type": "array", "maxItems": FINALLY_MAX, "items": { "$ref": "#/$defs/step" } })
}

pub(super) fn uses() -> Value {
    let mut schema = name();
    extend(&mut schema, json!({ "examples": ["exec", "timer", "approval"] }));
    schema
}

pub(super) fn child_plan() -> Value {
    json!({ "$ref": "#" })
}

pub(super) fn list_or_template() -> Value {
    json!({
        "anyOf": [{ "type": "array" }, { "type": "string", "pattern": TEMPLATE_PATTERN }],
        "examples": [["a", "b"], "${{ steps.search.output.json.pages }}"]
    })
}

pub(super) fn join() -> Value {
    json!({ "oneOf": [{ "enum": ["all", "any", "settled", "none"] }, object(&QUORUM)] })
}

pub(super) fn children() -> Value {
    json!({ "type": "integer", "minimum": 1, "maximum": CHILDREN_MAX })
}

pub(super) fn on_child_failure() -> Value {
    json!({ "enum": ["fail", "continue", "stop_siblings"] })
}

pub(super) fn on_stop() -> Value {
    json!({ "enum": ["stop", "wait", "detach"] })
}

pub(super) fn approval() -> Value {
    or_shorthand(object(&APPROVAL), boolean())
}

pub(super) fn lease() -> Value {
    object(&LEASE)
}

pub(super) fn tools() -> Value {
    let pattern = "^(queue:)?([A-Za-z0-9][A-Za-z0-9._-]{0,63}\\*?|\\*)$";
    one_or_many(json!({
        "type": "array",
        "maxItems": TOOLS_MAX,
        "items": { "type": "string", "pattern": pattern },
        "examples": [["exec", "search.*", "queue:gpu"]]
    }))
}

pub(super) fn sources() -> Value {
    let item = json!({ "type": "string", "minLength": 1, "maxLength": SOURCE_BYTES_MAX });
    one_or_many(json!({
        "type": "array",
        "maxItems": TOOLS_MAX,
        "items": item,
        "examples": [["prices", "crm/customers/*"]]
    }))
}

pub(super) fn standing() -> Value {
    let pattern = "^([A-Za-z0-9][A-Za-z0-9._-]{0,63}\\*?|\\*)$";
    one_or_many(json!({
        "type": "array",
        "maxItems": TOOLS_MAX,
        "items": { "type": "string", "pattern": pattern },
        "examples": [["refund", "shell.*"]]
    }))
}

pub(super) fn amount() -> Value {
    json!({
        "anyOf": [
            { "type": "number", "minimum": 0, "maximum": AMOUNT_MAX / ONE },
            { "type": "string", "pattern": "^\\$?[0-9]+(\\.[0-9]+)?$" }
        ],
        "examples": [0.5]
    })
}

/// Builds the schema of an object that is keyed by meter.
fn by_meter(each: Value) -> Value {
    json!({
        "type": "object",
        "maxProperties": METERS_MAX,
        "propertyNames": name(),
        "additionalProperties": each
    })
}

pub(super) fn limits() -> Value {
    let mut schema = by_meter(json!({ "anyOf": [amount(), object(&LIMIT)] }));
    extend(&mut schema, json!({ "examples": [{ "usd": { "ask": 0.5, "limit": 2 } }] }));
    schema
}

pub(super) fn estimate() -> Value {
    by_meter(amount())
}

pub(super) fn cost() -> Value {
    object(&COST)
}

pub(super) fn effect_classes() -> Value {
    let classes = EffectClass::ALL.into_iter().filter(|class| *class != EffectClass::None);
    let classes: Vec<EffectClass> = classes.collect();
    one_or_many(json!({ "type": "array", "items": { "enum": classes } }))
}

pub(super) fn boolean() -> Value {
    json!({ "type": "boolean" })
}

pub(super) fn anything() -> Value {
    json!({})
}

pub(super) fn on_expiry() -> Value {
    json!({ "oneOf": [{ "enum": ["fail", "skip"] }, object(&ESCALATION)] })
}

pub(super) fn description_text() -> Value {
    json!({ "type": "string", "maxLength": EXPRESSION_BYTES_MAX })
}

pub(super) fn description_texts() -> Value {
    one_or_many(json!({ "type": "array", "maxItems": EVIDENCE_MAX, "items": description_text() }))
}

pub(super) fn consequences() -> Value {
    object(&CONSEQUENCES)
}

pub(super) fn approver_quorum() -> Value {
    json!({ "type": "integer", "minimum": 1, "maximum": QUORUM_MAX })
}

pub(super) fn needs() -> Value {
    one_or_many(json!({ "type": "array", "uniqueItems": true, "items": name() }))
}

pub(super) fn timeout() -> Value {
    or_shorthand(object(&TIMEOUT), span())
}

pub(super) fn retry() -> Value {
    or_shorthand(object(&RETRY), attempts())
}

pub(super) fn attempts() -> Value {
    json!({ "type": "integer", "minimum": 1, "maximum": ATTEMPTS_MAX })
}

pub(super) fn factor() -> Value {
    json!({ "type": "number", "minimum": 1, "maximum": 100 })
}

pub(super) fn artifact() -> Value {
    json!({
        "type": "string",
        "minLength": 1,
        "maxLength": ARTIFACT_BYTES_MAX,
        "pattern": "^(?!(.*/)?\\.{0,2}(/|$))[^\\u0000-\\u001f\\u007f-\\u009f]+$",
        "examples": ["RELEASE_NOTES.md"]
    })
}

pub(super) fn on_failure() -> Value {
    json!({ "oneOf": [{ "enum": ["fail", "continue", "pause"] }, object(&REDO)] })
}

pub(super) fn effect() -> Value {
    let mut schema = object(&EFFECT);
    let checkable = json!({ "properties": { "class": { "const": EffectClass::Checkable } } });
    schema["dependentSchemas"] = json!({ "check": checkable });
    or_shorthand(schema, effect_class())
}

pub(super) fn effect_class() -> Value {
    json!({ "type": "string", "enum": EffectClass::ALL })
}

pub(super) fn short_text() -> Value {
    json!({ "type": "string", "maxLength": WORDS_BYTES_MAX })
}

pub(super) fn check() -> Value {
    object(&CHECK)
}

pub(super) fn undo() -> Value {
    object(&UNDO)
}

pub(super) fn handler() -> Value {
    let mut schema = name();
    let waits = ["timer", "task", "approval", "input", "signal"];
    let known = json!({ "enum": waits });
    extend(&mut schema, json!({ "not": known, "examples": ["exec", "http"] }));
    schema
}

pub(super) fn once() -> Value {
    json!({ "anyOf": [key(), object(&ONCE)] })
}

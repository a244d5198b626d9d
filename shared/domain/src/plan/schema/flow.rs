//! The schemas of the flow control fields.

use serde_json::{Value, json};

use super::{EXPRESSION_BYTES_MAX, TEMPLATE_PATTERN, object, or_shorthand, span, time};
use crate::flow::{CONCURRENCY_MAX, PRIORITY_MAX};
use crate::plan::flow::RATE_MAX;
use crate::plan::grammar::CONVERSATION;
use crate::plan::grammar::{CONCURRENCY, DEBOUNCE, RATE, SINGLETON, START};

pub(in crate::plan) fn key() -> Value {
    json!({
        "type": ["string", "number", "boolean"],
        "minLength": 1,
        "maxLength": EXPRESSION_BYTES_MAX,
        "examples": ["customer-${{ input.customer }}"]
    })
}

pub(in crate::plan) fn priority() -> Value {
    json!({ "type": "integer", "minimum": 0, "maximum": PRIORITY_MAX })
}

pub(in crate::plan) fn concurrency() -> Value {
    or_shorthand(object(&CONCURRENCY), concurrency_max())
}

pub(in crate::plan) fn concurrency_max() -> Value {
    json!({ "type": "integer", "minimum": 1, "maximum": CONCURRENCY_MAX })
}

pub(in crate::plan) fn rate() -> Value {
    or_shorthand(object(&RATE), json!({ "type": "string", "pattern": "^[0-9]+( */| per )" }))
}

pub(in crate::plan) fn rate_limit() -> Value {
    json!({ "type": "integer", "minimum": 1, "maximum": RATE_MAX })
}

pub(in crate::plan) fn period() -> Value {
    let units = ["second", "minute", "hour", "day", "s", "m", "min", "h", "d"];
    json!({ "anyOf": [span(), { "enum": units }] })
}

pub(in crate::plan) fn weight() -> Value {
    json!({ "anyOf": [
        { "type": "integer", "minimum": 0, "maximum": RATE_MAX },
        { "type": "string", "pattern": TEMPLATE_PATTERN },
    ] })
}

pub(in crate::plan) fn start() -> Value {
    or_shorthand(object(&START), json!({ "type": "string", "anyOf": [span(), time()] }))
}

pub(in crate::plan) fn singleton() -> Value {
    json!({ "anyOf": [key(), object(&SINGLETON)] })
}

pub(in crate::plan) fn singleton_mode() -> Value {
    json!({ "enum": ["skip", "replace", "join"] })
}

pub(in crate::plan) fn debounce() -> Value {
    or_shorthand(object(&DEBOUNCE), span())
}

pub(in crate::plan) fn conversation() -> Value {
    object(&CONVERSATION)
}

pub(in crate::plan) fn busy() -> Value {
    json!({ "enum": ["queue", "steer", "interrupt", "reject"] })
}

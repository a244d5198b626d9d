//! Converts AMQP headers to strings.

use lapin::BasicProperties;
use lapin::types::{AMQPValue, FieldTable};
use serde_json::{Value, json};
use standfast_ports::{JSON_HEADERS, TYPE_HEADER};

/// Converts headers to strings. Values of other types become JSON.
pub(super) fn text_headers(table: Option<&FieldTable>) -> Vec<(String, String)> {
    let text = |value| match to_json(value) {
        Value::String(text) => text,
        other => other.to_string(),
    };
    table.into_iter().flatten().map(|(name, value)| (name.to_string(), text(value))).collect()
}

/// Also records an event's `type` property, and which of its headers are JSON.
pub(super) fn event_headers(properties: &BasicProperties) -> Vec<(String, String)> {
    let table = properties.headers().as_ref();
    let typed = table.into_iter().flatten().filter(|(_, value)| !to_json(value).is_string());
    let typed = Value::from_iter(typed.map(|(name, _)| name.as_str()));
    let mut headers = vec![(JSON_HEADERS.to_owned(), typed.to_string())];
    headers.extend(properties.kind().iter().map(|kind| (TYPE_HEADER.to_owned(), kind.to_string())));
    headers.extend(
        text_headers(table)
            .into_iter()
            .filter(|(name, _)| name != JSON_HEADERS && name != TYPE_HEADER),
    );
    headers
}

fn to_json(value: &AMQPValue) -> Value {
    match value {
        AMQPValue::Void => Value::Null,
        AMQPValue::Boolean(it) => json!(it),
        AMQPValue::ShortShortInt(it) => json!(it),
        AMQPValue::ShortShortUInt(it) => json!(it),
        AMQPValue::ShortInt(it) => json!(it),
        AMQPValue::ShortUInt(it) => json!(it),
        AMQPValue::LongInt(it) => json!(it),
        AMQPValue::LongUInt(it) => json!(it),
        AMQPValue::LongLongInt(it) => json!(it),
        AMQPValue::Timestamp(it) => json!(it),
        AMQPValue::Float(it) => json!(it.to_string().parse::<f64>().ok()),
        AMQPValue::Double(it) => json!(it),
        AMQPValue::DecimalValue(it) => {
            json!(f64::from(it.value.cast_signed()) / 10_f64.powi(it.scale.into()))
        }
        AMQPValue::ShortString(it) => it.to_string().into(),
        AMQPValue::LongString(it) => it.to_string().into(),
        AMQPValue::ByteArray(it) => {
            str::from_utf8(it.as_slice()).map_or_else(|_| json!(it.as_slice()), Value::from)
        }
        AMQPValue::FieldArray(items) => items.as_slice().iter().map(to_json).collect(),
        AMQPValue::FieldTable(fields) => {
            fields.into_iter().map(|(name, it)| (name.to_string(), to_json(it))).collect()
        }
    }
}

//! Parses single values. Errors have the form "expected …, found …".

use std::ops::RangeInclusive;

use serde_json::Value;

use super::faults::{found, quoted};
use crate::ids::{NameError, Principal};
use crate::time::{SPAN_MAX, Span, Time};

/// The maximum size of an expression: about one screen, so that it can be reviewed.
pub const EXPRESSION_BYTES_MAX: usize = 1024;
/// The maximum size of an effect's `says` or `target`: a line or two.
pub const WORDS_BYTES_MAX: usize = 256;
/// The maximum size of a goal: about a page.
pub const GOAL_BYTES_MAX: usize = 4 * 1024;
/// The maximum size of a label's value, so that it fits in a column of a list.
pub const LABEL_BYTES_MAX: usize = 128;
/// The maximum size of an idempotency key, so that it fits in an AMQP message ID.
pub const IDEMPOTENCY_KEY_BYTES_MAX: usize = 255;
/// The maximum size of an artifact's path: the file name limit of common file systems.
pub const ARTIFACT_BYTES_MAX: usize = 255;

/// Reads a string of at most `bytes_max` bytes.
pub(super) fn text(value: &Value, what: &str, bytes_max: usize) -> Result<String, String> {
    let Value::String(text) = value else {
        return Err(format!("expected {what} as a string, found {}", found(value)));
    };
    if text.len() > bytes_max {
        return Err(format!("expected {what} of at most {bytes_max} bytes, found {}", text.len()));
    }
    Ok(text.clone())
}

/// Reads an effect's `says` or `target`.
pub(super) fn short_text(value: &Value) -> Result<String, String> {
    text(value, "a summary", WORDS_BYTES_MAX)
}

/// Reads a descriptive field of a request: a sentence or two, which may contain templates.
pub(super) fn description_text(value: &Value) -> Result<String, String> {
    text(value, "a description", EXPRESSION_BYTES_MAX)
}

/// Reads the source of a condition, which may be a boolean or be wrapped in `${{ }}`.
pub(super) fn expression(value: &Value) -> Result<String, String> {
    if let Value::Bool(constant) = value {
        return Ok(constant.to_string());
    }
    let text = text(value, "an expression", EXPRESSION_BYTES_MAX)?;
    let inner = text.trim().strip_prefix("${{").and_then(|rest| rest.strip_suffix("}}"));
    let source = inner.filter(|inner| !inner.contains("${{")).map_or(text.as_str(), str::trim);
    if source.trim().is_empty() {
        return Err("expected an expression, found an empty string".to_owned());
    }
    Ok(source.to_owned())
}

/// Validates a string that only documents the plan.
pub(super) fn annotation(value: &Value) -> Result<(), String> {
    text(value, "an annotation", GOAL_BYTES_MAX).map(drop)
}

/// Reads a name and validates it with the constructor `new`.
pub(super) fn name<T>(
    value: &Value,
    new: impl FnOnce(String) -> Result<T, NameError>,
) -> Result<T, String> {
    let Value::String(text) = value else {
        return Err(format!("expected a name as a string, found {}", found(value)));
    };
    new(text.clone()).map_err(|fault| fault.to_string())
}

pub(super) fn principal(value: &Value) -> Result<Principal, String> {
    Some(approver(value)?).filter(|it| !it.is_end_user()).ok_or_else(|| {
        "only a step can name `end_user`; write `approval: {by: end_user}` on the step".to_owned()
    })
}

/// Reads a principal or `end_user`.
pub(super) fn approver(value: &Value) -> Result<Principal, String> {
    name(value, Principal::from_approver_input)
}

/// Reads a duration.
pub(super) fn span(value: &Value) -> Result<Span, String> {
    value.as_str().and_then(Span::parse).ok_or_else(|| {
        let days = SPAN_MAX.0 / 86_400_000;
        format!(
            "expected a duration such as `30s`, `1h 30m` or `7d`, up to `{days}d`, found {}",
            found(value)
        )
    })
}

/// Reads a duration greater than zero.
pub(super) fn positive_span(value: &Value) -> Result<Span, String> {
    let span = span(value)?;
    if span == Span::from_millis(0) {
        return Err(format!("expected a duration greater than 0, found {}", found(value)));
    }
    Ok(span)
}

/// Reads a timestamp. The date and time must be separated by `T` or a space.
pub(super) fn time(value: &Value) -> Result<Time, String> {
    let parted = |text: &&str| matches!(text.as_bytes().get(10), Some(b'T' | b't' | b' '));
    value.as_str().filter(parted).and_then(Time::parse).ok_or_else(|| {
        let example = "2026-11-29T16:20:00+01:00";
        format!("expected a time with a UTC offset, such as `{example}`, found {}", found(value))
    })
}

/// Returns the field that a shorthand for a duration or a time sets: `in` or `at`.
pub(super) fn time_field(value: &Value) -> &'static str {
    if value.as_str().is_some_and(|text| text.get(4..5) == Some("-")) { "at" } else { "in" }
}

/// Reads an integer within `range`.
pub(super) fn integer(value: &Value, range: RangeInclusive<u32>) -> Result<u32, String> {
    let number = value.as_u64().and_then(|number| u32::try_from(number).ok());
    number.filter(|number| range.contains(number)).ok_or_else(|| {
        let (least, most) = (range.start(), range.end());
        format!("expected an integer from {least} to {most}, found {}", found(value))
    })
}

/// Reads a backoff multiplier from 1 to 100.
pub(super) fn factor(value: &Value) -> Result<f64, String> {
    value
        .as_f64()
        .filter(|factor| (1.0..=100.0).contains(factor))
        .ok_or_else(|| format!("expected a number from 1 to 100, found {}", found(value)))
}

/// Reads the value of a label.
pub(super) fn label(value: &Value) -> Result<String, String> {
    if value.is_number() || value.is_boolean() {
        return Ok(value.to_string());
    }
    let text = text(value, "a label value", LABEL_BYTES_MAX)?;
    if text.chars().any(char::is_control) {
        return Err(format!("expected no control characters, found {}", quoted(&text)));
    }
    Ok(text)
}

/// Reads an idempotency key. It must also be valid in an HTTP header, which strips surrounding
/// spaces.
pub(super) fn idempotency_key(value: &Value) -> Result<String, String> {
    let text = text(value, "a key", IDEMPOTENCY_KEY_BYTES_MAX)?;
    if text.is_empty()
        || text.bytes().any(|byte| byte.is_ascii_control())
        || text.trim_ascii() != text
    {
        return Err(format!(
            "expected 1 to {IDEMPOTENCY_KEY_BYTES_MAX} bytes without control characters or \
             surrounding spaces, found {}",
            quoted(&text)
        ));
    }
    Ok(text)
}

/// Reads an artifact's path, which must stay inside the attempt's directory.
pub(super) fn artifact(value: &Value) -> Result<String, String> {
    let text = text(value, "a path", ARTIFACT_BYTES_MAX)?;
    let inside = text.split('/').all(|part| !matches!(part, "" | "." | ".."));
    if !inside || text.chars().any(char::is_control) {
        return Err(format!(
            "expected a path within the attempt's directory, such as `out/notes.md`, without \
             `.`, `..` and control characters, found {}",
            quoted(&text)
        ));
    }
    Ok(text)
}

/// Reads one of the keywords in `words`.
pub(super) fn one_of<T: Copy>(value: &Value, words: &[(&str, T)]) -> Result<T, String> {
    let known = |text: &str| words.iter().find(|(word, _)| *word == text);
    value.as_str().and_then(known).map(|(_, meaning)| *meaning).ok_or_else(|| {
        let list: Vec<String> = words.iter().map(|(word, _)| format!("`{word}`")).collect();
        format!("expected one of {}, found {}", list.join(", "), found(value))
    })
}

/// Reads `true` or `false`.
pub(super) fn boolean(value: &Value) -> Result<bool, String> {
    value.as_bool().ok_or_else(|| format!("expected `true` or `false`, found {}", found(value)))
}

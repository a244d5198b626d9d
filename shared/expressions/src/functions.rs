//! The functions that expressions may call. The number of arguments has been checked when the
//! expression was parsed.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use crate::ExpressionError;
use crate::ast::BuiltinFunction;
use crate::cost::CostMeter;
use crate::operators::finite;
use crate::value::{ExprList, ExprText, ExprValue};

pub(crate) fn call<'a>(
    function: BuiltinFunction,
    arguments: Vec<ExprValue<'a>>,
    meter: &mut CostMeter,
) -> Result<ExprValue<'a>, ExpressionError> {
    let mut arguments = arguments.into_iter();
    let first = arguments.next().unwrap_or(ExprValue::Null);
    let second = arguments.next();
    match function {
        BuiltinFunction::Size => size(&first, meter),
        BuiltinFunction::String => to_text(first, meter),
        BuiltinFunction::Int => to_int(&first),
        BuiltinFunction::UInt => to_uint(&first),
        BuiltinFunction::Double => to_double(&first),
        BuiltinFunction::Contains => search(first, second, meter, |text, part| text.contains(part)),
        BuiltinFunction::StartsWith => {
            search(first, second, meter, |text, part| text.starts_with(part))
        }
        BuiltinFunction::EndsWith => {
            search(first, second, meter, |text, part| text.ends_with(part))
        }
        BuiltinFunction::Trim => trim(first, meter),
        BuiltinFunction::UrlEncode => url_encode(first, meter),
        BuiltinFunction::Split => split(first, second, meter),
        BuiltinFunction::Join => join(&first, second, meter),
    }
}

/// The text of a scalar: what `string()` gives, and what a template puts into a text.
pub(crate) fn to_text<'a>(
    item: ExprValue<'a>,
    meter: &mut CostMeter,
) -> Result<ExprValue<'a>, ExpressionError> {
    let text = match item {
        ExprValue::Text(_) => return Ok(item),
        ExprValue::Bool(value) => value.to_string(),
        ExprValue::Int(value) => value.to_string(),
        ExprValue::UInt(value) => value.to_string(),
        ExprValue::Double(value) => value.to_string(),
        ExprValue::Null | ExprValue::List(_) | ExprValue::Map(_) => {
            return Err(unexpected("string()", "a string, number or bool", &item));
        }
    };
    meter.charge_bytes(text.len())?;
    Ok(ExprValue::text(text))
}

fn size<'a>(item: &ExprValue<'_>, meter: &mut CostMeter) -> Result<ExprValue<'a>, ExpressionError> {
    let size = match item {
        ExprValue::Text(text) => {
            meter.charge_bytes(text.len())?;
            text.chars().count()
        }
        ExprValue::List(list) => list.len(),
        ExprValue::Map(object) => object.len(),
        other => return Err(unexpected("size()", "a string, list or map", other)),
    };
    Ok(ExprValue::Int(i64::try_from(size).unwrap_or(i64::MAX)))
}

fn to_int<'a>(item: &ExprValue<'_>) -> Result<ExprValue<'a>, ExpressionError> {
    let value = match item {
        ExprValue::Int(value) => Some(*value),
        ExprValue::UInt(value) => i64::try_from(*value).ok(),
        // Both ends are excluded, as in CEL; within them the cast only cuts the fraction.
        ExprValue::Double(value) if value.abs() < -(i64::MIN as f64) => Some(*value as i64),
        ExprValue::Double(_) => None,
        ExprValue::Text(text) => text.parse().ok(),
        other => return Err(unexpected("int()", "a number or string", other)),
    };
    value.map(ExprValue::Int).ok_or_else(|| not_converted("int", item))
}

fn to_uint<'a>(item: &ExprValue<'_>) -> Result<ExprValue<'a>, ExpressionError> {
    let value = match item {
        ExprValue::Int(value) => u64::try_from(*value).ok(),
        ExprValue::UInt(value) => Some(*value),
        ExprValue::Double(value) if *value >= 0.0 && *value < u64::MAX as f64 => {
            Some(*value as u64)
        }
        ExprValue::Double(_) => None,
        ExprValue::Text(text) => text.parse().ok(),
        other => return Err(unexpected("uint()", "a number or string", other)),
    };
    value.map(ExprValue::UInt).ok_or_else(|| not_converted("uint", item))
}

fn to_double<'a>(item: &ExprValue<'_>) -> Result<ExprValue<'a>, ExpressionError> {
    match item {
        ExprValue::Int(value) => Ok(ExprValue::Double(*value as f64)),
        ExprValue::UInt(value) => Ok(ExprValue::Double(*value as f64)),
        ExprValue::Double(value) => Ok(ExprValue::Double(*value)),
        ExprValue::Text(text) => match text.parse() {
            Ok(value) => finite(value, "double()"),
            Err(_) => Err(not_converted("double", item)),
        },
        other => Err(unexpected("double()", "a number or string", other)),
    }
}

fn search<'a>(
    text: ExprValue<'_>,
    part: Option<ExprValue<'_>>,
    meter: &mut CostMeter,
    found: fn(&str, &str) -> bool,
) -> Result<ExprValue<'a>, ExpressionError> {
    let (text, part) = two_texts("a search", text, part)?;
    meter.charge_bytes(text.len() + part.len())?;
    Ok(ExprValue::Bool(found(&text, &part)))
}

fn trim<'a>(text: ExprValue<'a>, meter: &mut CostMeter) -> Result<ExprValue<'a>, ExpressionError> {
    let ExprValue::Text(text) = text else {
        return Err(unexpected("trim()", "a string", &text));
    };
    meter.charge_bytes(text.len())?;
    match text {
        ExprText::Borrowed(text) => Ok(ExprValue::Text(ExprText::Borrowed(text.trim()))),
        ExprText::Shared(text) => Ok(ExprValue::text(text.trim())),
    }
}

/// Percent-encodes everything except the unreserved characters of RFC 3986.
fn url_encode<'a>(
    item: ExprValue<'a>,
    meter: &mut CostMeter,
) -> Result<ExprValue<'a>, ExpressionError> {
    const ENCODED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    match item {
        ExprValue::Text(text) => {
            meter.charge_bytes(3 * text.len())?;
            Ok(ExprValue::text(utf8_percent_encode(&text, ENCODED).to_string()))
        }
        ExprValue::Null | ExprValue::List(_) | ExprValue::Map(_) => {
            Err(unexpected("urlEncode()", "a string, number or bool", &item))
        }
        scalar => to_text(scalar, meter),
    }
}

fn split<'a>(
    text: ExprValue<'_>,
    separator: Option<ExprValue<'_>>,
    meter: &mut CostMeter,
) -> Result<ExprValue<'a>, ExpressionError> {
    let (text, separator) = two_texts("split()", text, separator)?;
    if separator.is_empty() {
        return Err(ExpressionError::new("split() expects a non-empty separator"));
    }
    meter.charge_bytes(text.len())?;
    let mut parts = Vec::new();
    for part in text.split(&*separator) {
        meter.charge_bytes(part.len())?;
        parts.push(ExprValue::text(part));
    }
    Ok(ExprValue::list(parts))
}

fn join<'a>(
    list: &ExprValue<'_>,
    separator: Option<ExprValue<'_>>,
    meter: &mut CostMeter,
) -> Result<ExprValue<'a>, ExpressionError> {
    let ExprValue::List(list) = list else {
        return Err(unexpected("join()", "a list of strings", list));
    };
    let separator = match separator {
        None => ExprText::Borrowed(""),
        Some(ExprValue::Text(separator)) => separator,
        Some(other) => return Err(unexpected("join()", "a string as separator", &other)),
    };
    joined(list, &separator, meter)
}

fn joined<'a>(
    list: &ExprList<'_>,
    separator: &str,
    meter: &mut CostMeter,
) -> Result<ExprValue<'a>, ExpressionError> {
    let mut text = String::new();
    for (position, element) in list.iter().enumerate() {
        let ExprValue::Text(part) = element else {
            return Err(unexpected("join()", "a list of strings", &element));
        };
        meter.charge_bytes(part.len() + separator.len())?;
        if position > 0 {
            text.push_str(separator);
        }
        text.push_str(&part);
    }
    Ok(ExprValue::text(text))
}

fn two_texts<'a>(
    of: &str,
    text: ExprValue<'a>,
    part: Option<ExprValue<'a>>,
) -> Result<(ExprText<'a>, ExprText<'a>), ExpressionError> {
    match (text, part) {
        (ExprValue::Text(text), Some(ExprValue::Text(part))) => Ok((text, part)),
        (ExprValue::Text(_), other) => {
            Err(unexpected(of, "a string", &other.unwrap_or(ExprValue::Null)))
        }
        (other, _) => Err(unexpected(of, "a string", &other)),
    }
}

fn unexpected(of: &str, expected: &str, found: &ExprValue<'_>) -> ExpressionError {
    ExpressionError::new(format!("{of} expects {expected}, found {}", found.type_name()))
}

fn not_converted(to: &str, item: &ExprValue<'_>) -> ExpressionError {
    match item {
        // The text is a value of the task's and may be long or private, so it is not repeated.
        ExprValue::Text(_) => ExpressionError::new(format!(
            "{to}() expects a string that contains a number within its range"
        )),
        _ => ExpressionError::new(format!("{to}() expects a number within its range")),
    }
}

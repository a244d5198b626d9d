//! Validates the fields of an input, collecting all errors with their JSON Pointers.

use serde_json::{Map, Value};

use super::InputFault;

/// Reads the fields of one input and collects validation errors.
pub(super) struct InputFields<'a> {
    object: Option<&'a Map<String, Value>>,
    faults: Vec<InputFault>,
}

impl<'a> InputFields<'a> {
    /// Records an error if the input is not an object, and one for each field not in `known`.
    pub(super) fn new(input: &'a Value, known: &[&str]) -> Self {
        let mut fields = Self { object: input.as_object(), faults: Vec::new() };
        let Some(object) = fields.object else {
            fields.fault("", format!("expected an object, found {}", type_name(input)));
            return fields;
        };
        for name in object.keys().filter(|name| !known.contains(&name.as_str())) {
            let message = format!("unknown field `{name}`; expected one of {}", known.join(", "));
            fields.fault(&format!("/{}", escape(name)), message);
        }
        fields
    }

    /// Returns an optional field.
    pub(super) fn get(&self, name: &str) -> Option<&'a Value> {
        self.object.and_then(|object| object.get(name))
    }

    /// Returns a required field, or records an error if it is missing.
    pub(super) fn required(&mut self, name: &str) -> Option<&'a Value> {
        let value = self.get(name);
        if value.is_none() && self.object.is_some() {
            self.fault("", format!("field `{name}` is missing"));
        }
        value
    }

    /// Reads an object of strings, such as environment variables.
    pub(super) fn texts(&mut self, name: &str) -> Vec<(String, String)> {
        let Some(value) = self.get(name).filter(|value| !is_template(value)) else {
            return Vec::new();
        };
        let Some(object) = value.as_object() else {
            let message = format!("expected an object of strings, found {}", type_name(value));
            self.fault(&format!("/{name}"), message);
            return Vec::new();
        };
        let mut texts = Vec::with_capacity(object.len());
        for (key, value) in object {
            match scalar_text(value) {
                Some(text) => texts.push((key.clone(), text)),
                None => {
                    let message = format!("expected a string, found {}", type_name(value));
                    self.fault(&format!("/{name}/{}", escape(key)), message);
                }
            }
        }
        texts
    }

    /// Reads an integer in an inclusive range. A template yields `None` without an error.
    pub(super) fn number(&mut self, name: &str, from: u64, to: u64) -> Option<u64> {
        let value = self.get(name).filter(|value| !is_template(value))?;
        let number = value.as_u64().filter(|number| (from..=to).contains(number));
        if number.is_none() {
            let message =
                format!("expected an integer from {from} to {to}, found {}", display_value(value));
            self.fault(&format!("/{name}"), message);
        }
        number
    }

    /// Reads a number of bytes, or a size such as `1MB` or `512 KiB`.
    pub(super) fn size(&mut self, name: &str, most: u64) -> Option<u64> {
        let size = self.get(name).and_then(Value::as_str).and_then(parse_size);
        size.filter(|it| (1..=most).contains(it)).or_else(|| self.number(name, 1, most))
    }

    /// Records a validation error.
    pub(super) fn fault(&mut self, pointer: &str, message: impl Into<String>) {
        self.faults.push(InputFault { pointer: pointer.to_owned(), message: message.into() });
    }

    /// Returns the collected errors.
    pub(super) fn finish(self) -> Vec<InputFault> {
        self.faults
    }
}

fn parse_size(text: &str) -> Option<u64> {
    let (number, unit) = text.split_at(text.find(char::is_alphabetic)?);
    let units = [("b", 1), ("kb", 1_000), ("kib", 1 << 10), ("mb", 1_000_000), ("mib", 1 << 20)];
    let (_, bytes) = units.into_iter().find(|(name, _)| unit.eq_ignore_ascii_case(name))?;
    Some((number.trim().parse::<f64>().ok()? * f64::from(bytes)).round() as u64)
}

/// Returns true if the value is a string containing a template, which may evaluate to any type.
pub(super) fn is_template(value: &Value) -> bool {
    value.as_str().is_some_and(|text| text.contains("${{"))
}

/// Converts a string, number or boolean to a string.
fn scalar_text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    }
}

/// Returns the items of a non-empty list. Any other type is a list of one item.
pub(super) fn one_or_more(value: &Value) -> Option<&[Value]> {
    let items = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
    (!items.is_empty()).then_some(items)
}

/// Returns the name of a value's type, for error messages.
pub(super) fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "a boolean",
        Value::Number(_) => "a number",
        Value::String(_) => "a string",
        Value::Array(_) => "a list",
        Value::Object(_) => "an object",
    }
}

/// Formats and truncates a value for an error message.
pub(super) fn display_value(value: &Value) -> String {
    format!("`{}`", super::shorten(&value.to_string(), 80))
}

/// Escapes a key for a JSON Pointer (RFC 6901, section 3).
pub(super) fn escape(key: &str) -> String {
    key.replace('~', "~0").replace('/', "~1")
}

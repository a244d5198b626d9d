//! Protects unquoted values such as `01234`, `+4915112345678` and `1.10`, whose spelling is lost
//! when they are parsed as numbers.
//!
//! Fields that can only hold strings keep the source text. Elsewhere a number may be intended, so
//! the value stays a number and YAML files get a warning.

use std::collections::BTreeMap;

use serde_json::Value;
use serde_json::value::RawValue;
use standfast_domain::plan::Fault;
use standfast_domain::plan::faults::join;

/// An unquoted YAML number or boolean.
pub struct Literal<'a> {
    /// Its JSON Pointer within the document.
    pub pointer: String,
    /// Its source text.
    pub text: &'a str,
    /// Its line, starting at 1.
    pub line: u64,
}

impl Literal<'_> {
    /// Returns a warning if parsing changed the spelling of a number in user data.
    pub fn warning(&self, document: &Value) -> Option<Fault> {
        let Self { pointer, text, line } = self;
        let number = document.pointer(pointer)?.as_number()?;
        // `0.000001` is unchanged, although JSON prints it with an exponent.
        let is_unchanged = number.to_string() == *text
            || number.as_f64().is_some_and(|float| float.to_string() == *text);
        if is_unchanged || field(document, pointer) == Field::Setting {
            return None;
        }
        let message = format!(
            "`{text}` on line {line} is read as the number {number}; write \"{text}\" for a \
             string, or {number} for the number"
        );
        Some(Fault { pointer: pointer.clone(), message })
    }
}

/// Replaces a value with its source text if its field only holds strings. Returns whether it did.
pub fn preserve(document: &mut Value, pointer: &str, text: &str) -> bool {
    let is_string = field(document, pointer) == Field::String;
    let Some(value) = document.pointer_mut(pointer).filter(|_| is_string) else { return false };
    *value = text.into();
    true
}

/// Applies [`preserve`] to the floating-point numbers of a document parsed from JSON `source`.
pub fn preserve_json(source: &str, mut document: Value) -> Value {
    let mut pending = vec![(String::new(), source)];
    while let Some((pointer, source)) = pending.pop() {
        let child = |key: &str| join(&pointer, key);
        match document.pointer(&pointer).filter(|value| has_float(value)) {
            Some(Value::Object(_)) => {
                let fields = serde_json::from_str::<BTreeMap<String, &RawValue>>(source);
                pending
                    .extend(fields.into_iter().flatten().map(|(key, it)| (child(&key), it.get())));
            }
            Some(Value::Array(_)) => {
                let items = serde_json::from_str::<Vec<&RawValue>>(source).into_iter().flatten();
                pending
                    .extend(items.enumerate().map(|(at, it)| (child(&at.to_string()), it.get())));
            }
            Some(_) => _ = preserve(&mut document, &pointer, source),
            None => {}
        }
    }
    document
}

fn has_float(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.iter().any(has_float),
        Value::Object(fields) => fields.values().any(has_float),
        scalar => scalar.is_f64(),
    }
}

#[derive(PartialEq)]
enum Field {
    /// Always a string, such as a command argument.
    String,
    /// Passed to handlers or callers as any JSON value.
    Data,
    /// Read by Standfast, such as a budget of `0.50`.
    Setting,
}

/// Classifies a location in a plan or batch, including the plans of child tasks.
fn field(document: &Value, pointer: &str) -> Field {
    let tokens: Vec<&str> = pointer.split('/').collect();
    for at in 1..tokens.len() {
        match tokens[at..] {
            ["labels", _] => return Field::String,
            ["signal", "key"] | ["webhook", "secret", ..] => return Field::String,
            ["input" | "output", ..] | ["signal", "payload", ..] => return Field::Data,
            ["with", ref rest @ ..] => {
                let uses = document.pointer(&join(&tokens[..at].join("/"), "uses"));
                match (uses.and_then(Value::as_str), rest) {
                    (Some("task"), ["plan", ..]) => {}
                    (Some("exec"), ["command" | "env", _])
                    | (Some("http"), ["headers" | "query", _]) => return Field::String,
                    _ => return Field::Data,
                }
            }
            _ => {}
        }
    }
    Field::Setting
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::super::{batch, parse};
    use super::*;

    const STRING_FIELDS: &str = r#"{"labels": {"a/b": X}, "steps": [
        {"uses": "exec", "with": {"command": ["echo", X], "env": {"V": X}},
         "undo": {"uses": "http", "with": {"headers": {"v": X}, "query": {"v": X}}}},
        {"uses": "task", "with": {"plan": {"labels": {"v": X},
         "finally": [{"uses": "exec", "with": {"command": [X]}}]}}}]}"#;

    fn read(text: &str) -> (Value, Vec<Fault>) {
        let mut warnings = Vec::new();
        (parse("the plan", Path::new("-"), text, &mut warnings).unwrap(), warnings)
    }

    #[test]
    fn string_fields_keep_the_source_text() {
        let yaml = "01234 +4915112345678 1.10 3.0 1e3 0x1F True 12e3456 123456789012345678901234";
        for (prefix, literals) in [("---\n", yaml), ("", "1.10 3.0 1E3")] {
            for literal in literals.split(' ') {
                let quoted = STRING_FIELDS.replace('X', &format!("\"{literal}\""));
                let expected: Value = serde_json::from_str(&quoted).unwrap();
                let text = format!("{prefix}{}\n", STRING_FIELDS.replace('X', literal));
                assert_eq!(read(&text), (expected.clone(), Vec::new()), "{literal}");
                let batch = batch::parse(Path::new("-"), &text.repeat(2), true, &mut Vec::new());
                assert_eq!(batch.unwrap().unwrap()[1].plan, expected, "{literal}");
            }
        }
    }

    #[test]
    fn respelled_data_stays_a_number_with_a_warning() {
        for literal in ["01234", "+4915112345678", "1.10", "1e3", "0x1F", "0.12345678901234567891"]
        {
            let text = "input: {labels: {v: X}}\nsteps: [{uses: mine, with: {query: {v: X}}}]";
            let (plan, warnings) = read(&text.replace('X', literal));
            assert_eq!(warnings.len(), 2, "{literal}");
            assert!(warnings.iter().all(|it| plan.pointer(&it.pointer).unwrap().is_number()));
            assert!(warnings[1].message.starts_with(&format!("`{literal}` on line 2")));
        }
    }

    #[test]
    fn ordinary_numbers_and_settings_have_no_warning() {
        let text = "input: {a: [0, -7, 1.0, 0.0000001, True, '01']}\nlease: {limits: {usd: 0.50}}";
        assert_eq!(read(text).1, []);
    }

    #[test]
    fn an_alias_is_resolved_for_each_field() {
        let (plan, warnings) = read("input: {v: &v 1.10}\nlabels: {v: *v}");
        assert_eq!(plan, serde_json::json!({"input": {"v": 1.1}, "labels": {"v": "1.10"}}));
        assert_eq!(warnings.len(), 1);
    }
}

//! `--input NAME=VALUE`: overrides the inputs that a plan declares.

use std::collections::BTreeMap;

use serde_json::{Map, Value};
use standfast_domain::json::{self, JsonLimits};
use standfast_domain::masking::MASK;
use standfast_sdk::Client;

use crate::failure::CliError;
use crate::values;

/// Overrides a plan's inputs. An undeclared name is rejected, because it is probably a typo.
pub fn set(plan: &mut Value, inputs: &[String]) -> Result<(), CliError> {
    for (name, value) in fields(inputs, &plan["input"])? {
        let declared = plan.get_mut("input").and_then(Value::as_object_mut);
        match declared {
            Some(declared) if declared.contains_key(&name) => {
                declared.insert(name, value);
            }
            declared => return Err(unknown(&name, declared.map(|map| &*map))),
        }
    }
    Ok(())
}

/// Adds fields to the `input` of a schedule or trigger, which need not declare them.
pub fn add(definition: &mut Value, inputs: &[String]) -> Result<(), CliError> {
    for input in inputs {
        let declared = [&definition["plan"]["input"], &definition["input"]];
        let declared =
            declared.into_iter().filter_map(Value::as_object).flat_map(Map::clone).collect();
        for (name, value) in fields(std::slice::from_ref(input), &declared)? {
            let written = input.strip_prefix(&format!("{name}="));
            if value.is_number() && written.is_some_and(|it| it != value.to_string().as_str()) {
                crate::output::note(&format!(
                    "warning: `{input}` is read as the number {value}; for a string, write \
                     {name}='\"…\"'"
                ));
            }
            match &mut definition["input"] {
                fields @ (Value::Null | Value::Object(_)) => fields[name] = value,
                _ => return Err(CliError::new("the file's `input` must be an object")),
            }
        }
    }
    Ok(())
}

/// Reads new values for the input of an existing task; `None` if there are none.
pub async fn for_task(
    client: &Client,
    task: &str,
    inputs: &[String],
) -> Result<Option<BTreeMap<String, Value>>, CliError> {
    if inputs.is_empty() {
        return Ok(None);
    }
    let current = client.input(task).await?;
    Ok(Some(BTreeMap::from_iter(fields(inputs, &current)?)))
}

/// Reads each `--input` as a JSON object or as `NAME=VALUE`.
fn fields(inputs: &[String], current: &Value) -> Result<Vec<(String, Value)>, CliError> {
    let mut fields = Vec::new();
    for text in inputs {
        match values::input_object(text)? {
            Some(object) => fields.extend(object),
            None => fields.push(input_assignment(text, current)?),
        }
    }
    Ok(fields)
}

/// Reads `--input`. A field that is a string in `current` stays one, so `1.10` keeps its zero.
fn input_assignment(text: &str, current: &Value) -> Result<(String, Value), CliError> {
    match text.split_once('=') {
        Some((name, value))
            if current[name] == MASK && !read("input", name, value)?.is_string() =>
        {
            let message = format!("the type of `{name}` is unknown, because its value is masked");
            Err(CliError::usage(message).and(format!("pass JSON: --input '{{\"{name}\": …}}'")))
        }
        Some((name, value)) if current[name].is_string() => {
            let quoted =
                json::read(value.as_bytes(), JsonLimits::VALUE).ok().filter(Value::is_string);
            Ok((name.to_owned(), quoted.unwrap_or_else(|| value.into())))
        }
        _ => assignment("input", text),
    }
}

/// Parses a flag's `NAME=VALUE`.
pub fn assignment(flag: &str, text: &str) -> Result<(String, Value), CliError> {
    let (name, value) = text.split_once('=').ok_or_else(|| {
        CliError::usage(format!("invalid `--{flag} {text}`: expected NAME=VALUE"))
    })?;
    Ok((name.to_owned(), read(flag, name, value)?))
}

/// Parses a value as JSON, falling back to a string, as for `[draft] notes`.
fn read(flag: &str, name: &str, value: &str) -> Result<Value, CliError> {
    let faults = match json::read(value.as_bytes(), JsonLimits::VALUE) {
        Ok(value) => return Ok(value),
        Err(faults) => faults,
    };
    // Well-formed but unsupported JSON, such as 1e999 or duplicate keys, is an error.
    if serde_json::from_str::<serde::de::IgnoredAny>(value).is_ok() || is_number(value) {
        let faults = faults.into_iter().map(|fault| (fault.pointer, fault.message));
        let message = format!("invalid JSON in --{flag}; for a string, write {name}='\"…\"'");
        return Err(CliError::usage(message).with_faults(faults));
    }
    Ok(Value::String(value.to_owned()))
}

/// Returns whether the text looks like a number of any size.
fn is_number(text: &str) -> bool {
    let digits = text.strip_prefix('-').unwrap_or(text);
    digits.starts_with(|first: char| first.is_ascii_digit()) && text.parse::<f64>().is_ok()
}

fn unknown(name: &str, declared: Option<&Map<String, Value>>) -> CliError {
    let names: Vec<String> =
        declared.into_iter().flat_map(Map::keys).map(|name| format!("`{name}`")).collect();
    let advice = match names.is_empty() {
        true => "declare it under `input:` in the plan".to_owned(),
        false => format!("available inputs: {}", names.join(", ")),
    };
    CliError::usage(format!("the plan has no input `{name}`")).and(advice)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::exit::Exit;

    fn with(inputs: &[&str]) -> Result<Value, CliError> {
        let mut plan = json!({"input": {"count": 20, "name": "Ana"}});
        let inputs: Vec<String> = inputs.iter().map(|&input| input.to_owned()).collect();
        set(&mut plan, &inputs).map(|()| plan["input"].clone())
    }

    #[test]
    fn values_are_json_or_text() {
        let cases = [
            ("count=7", json!({"count": 7, "name": "Ana"})),
            ("name=Ben", json!({"count": 20, "name": "Ben"})),
            ("name=", json!({"count": 20, "name": ""})),
            ("name=\"7\"", json!({"count": 20, "name": "7"})),
            ("count={\"a\":[1]}", json!({"count": {"a": [1]}, "name": "Ana"})),
            ("name=a=b", json!({"count": 20, "name": "a=b"})),
            ("name=[draft] notes", json!({"count": 20, "name": "[draft] notes"})),
            (r#"{"count": "7", "name": "a=b"}"#, json!({"count": "7", "name": "a=b"})),
            ("count=null", json!({"count": null, "name": "Ana"})),
        ];
        for (input, expected) in cases {
            assert_eq!(with(&[input]).unwrap(), expected, "{input}");
        }
        assert_eq!(with(&["count=1", "count=2"]).unwrap()["count"], 2);
    }

    #[test]
    fn a_value_that_cannot_be_kept_is_refused() {
        for value in ["1e999", "99999999999999999999", "{\"a\":1,\"a\":2}"] {
            let failure = with(&[&format!("count={value}")]).unwrap_err();
            assert_eq!(failure.exit, Exit::Usage, "{value}: {failure:?}");
        }
    }

    #[test]
    fn an_unknown_name_lists_those_that_exist() {
        let failure = with(&["cuont=1"]).unwrap_err();
        assert_eq!(failure.exit, Exit::Usage);
        assert_eq!(failure.message, "the plan has no input `cuont`");
        assert_eq!(failure.lines, ["available inputs: `count`, `name`"]);
        let mut plan = json!({"kind": "k"});
        let failure = set(&mut plan, &["a=1".to_owned()]).unwrap_err();
        assert!(failure.lines[0].starts_with("declare it"));
        assert_eq!(with(&["count"]).unwrap_err().exit, Exit::Usage);
    }

    #[test]
    fn the_type_of_a_masked_input_is_not_guessed() {
        let current = json!({ "pin": MASK });
        assert_eq!(input_assignment("pin=1234", &current).unwrap_err().exit, Exit::Usage);
        assert_eq!(input_assignment("pin=none", &current).unwrap().1, "none");
    }

    #[test]
    fn a_string_input_stays_a_string() {
        for value in ["1.10", "1e999", "99999999999999999999", "true", "null", "[1.10]", " 7"] {
            assert_eq!(with(&[&format!("name={value}")]).unwrap()["name"], value);
        }
    }
}

//! Parses the `NAME=VALUE` arguments of `standfast start`.

use serde::de::IgnoredAny;
use serde_json::{Map, Value};
use standfast_domain::json::{self, JsonLimits};

use crate::failure::CliError;

/// Returns the function's input.
pub fn parse(arguments: &[String]) -> Result<Map<String, Value>, CliError> {
    let mut input = Map::new();
    for argument in arguments {
        let Some((name, text)) = argument.split_once('=').filter(|(name, _)| is_name(name)) else {
            let error = CliError::usage(format!("invalid argument `{argument}`"));
            return Err(error.and("expected NAME=VALUE; quote a value that contains spaces"));
        };
        if input.insert(name.to_owned(), value(name, text)?).is_some() {
            return Err(CliError::usage(format!("argument `{name}` is given twice")));
        }
    }
    Ok(input)
}

fn is_name(name: &str) -> bool {
    !name.is_empty() && name.chars().all(|c| c.is_alphanumeric() || "_-$".contains(c))
}

/// Reads JSON, or else a string. The parameter's type is unknown, so a number that would lose its
/// spelling is rejected: `1.10` may be a price or a version.
fn value(name: &str, text: &str) -> Result<Value, CliError> {
    let as_string = || format!("for a string, write {name}='\"…\"'");
    match json::read(text.as_bytes(), JsonLimits::PLAN) {
        Ok(Value::Number(number)) if number.to_string() != text => {
            let error = CliError::usage(format!("`{name}={text}` is ambiguous"));
            Err(error.and(format!("for a number, write {name}={number}")).and(as_string()))
        }
        Ok(value) => Ok(value),
        // Well-formed but unsupported JSON, such as 1e999 or duplicate keys.
        Err(errors) if serde_json::from_str::<IgnoredAny>(text).is_ok() => {
            let errors = errors.into_iter().map(|error| (error.pointer, error.message));
            let error = CliError::usage(format!("invalid JSON in argument `{name}`"));
            Err(error.with_faults(errors).and(as_string()))
        }
        Err(_) => Ok(Value::String(text.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::exit::Exit;

    fn input(arguments: &[&str]) -> Result<Value, CliError> {
        let arguments: Vec<String> = arguments.iter().map(|&it| it.to_owned()).collect();
        parse(&arguments).map(Value::Object)
    }

    #[test]
    fn a_value_is_json_or_else_the_string_as_typed() {
        for (text, expected) in [
            ("7", json!(7)),
            ("-1.5", json!(-1.5)),
            ("true", json!(true)),
            ("[1, {\"a\": null}]", json!([1, { "a": null }])),
            ("\"17\"", json!("17")),
        ] {
            assert_eq!(input(&[&format!("x={text}")]).unwrap()["x"], expected, "{text}");
        }
        for text in ["", "Order 17", "01234", "+4915", "a=b", "[draft] notes", "${{ x }}", "1.2.3"]
        {
            assert_eq!(input(&[&format!("x={text}")]).unwrap()["x"], text);
        }
    }

    #[test]
    fn an_argument_that_would_be_altered_or_dropped_is_rejected() {
        for (arguments, hint) in [
            (&["x=1.10"][..], "for a number, write x=1.1"),
            (&["x=1e3"], "is ambiguous"),
            (&["x=99999999999999999999"], "for a string"),
            (&["x=1e999"], "for a string"),
            (&["x={\"a\":1,\"a\":2}"], "invalid JSON"),
            (&["x=1", "x=2"], "given twice"),
            (&["x=Order", "17"], "quote a value"),
            (&["=1"], "expected NAME=VALUE"),
            (&["is it x=1"], "expected NAME=VALUE"),
        ] {
            let error = input(arguments).unwrap_err();
            assert_eq!(error.exit, Exit::Usage);
            assert!(error.to_lines().concat().contains(hint), "{arguments:?}: {error:?}");
        }
    }
}

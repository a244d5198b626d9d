//! Reads several plans from one file: JSON Lines, a JSON array, or YAML documents.

use std::path::Path;

use serde_json::Value;
use serde_json::value::RawValue;
use standfast_domain::json::{self, JsonLimits};
use standfast_domain::plan::Fault;
use standfast_protocol::batches::BatchItem;

use super::literals;
use super::yaml::{self, YamlError};
use crate::failure::CliError;

/// Bytes of a batch file. It is parsed completely before anything is submitted.
pub const BYTES_MAX: usize = 64 << 20;

/// Returns the items of a batch, or `None` if the text is a single plan, valid or not.
/// With `is_batch`, any number of plans is a batch.
pub fn parse(
    file: &Path,
    text: &str,
    is_batch: bool,
    warnings: &mut Vec<Fault>,
) -> Result<Option<Vec<BatchItem>>, CliError> {
    let has_separator = text.split(['\n', '\r']).any(|line| line.starts_with("---"));
    let json = without_comments(text);
    let first = json.trim_start().trim_start_matches('[');
    let documents = match !has_separator && super::is_json(file, first.as_bytes()) {
        true => json_documents(&json, is_batch),
        false => yaml_documents(text, is_batch || has_separator, warnings),
    };
    let items = documents.and_then(|documents| match &documents[..] {
        _ if is_batch => items(documents).map(Some),
        [] => Ok(None),
        [only] if list(only).is_none() && only.get("plan").is_none() => Ok(None),
        _ => items(documents).map(Some),
    });
    items.map_err(|errors| {
        let message = format!("failed to read the plans in {}; none was submitted", file.display());
        CliError::new(message).with_fault_lines(errors)
    })
}

/// Blanks comment lines. They cannot be part of a JSON string, which has no raw line breaks.
fn without_comments(text: &str) -> String {
    let is_comment = |line: &str| ["#", "//"].iter().any(|it| line.trim_start().starts_with(it));
    text.split_inclusive('\n').map(|line| if is_comment(line) { "\n" } else { line }).collect()
}

/// Splits consecutive JSON values. Returns none if the only plan is invalid.
fn json_documents(text: &str, is_batch: bool) -> Result<Vec<Value>, Vec<String>> {
    let (mut documents, mut errors) = (Vec::new(), Vec::new());
    let mut stream = serde_json::Deserializer::from_str(text).into_iter::<&RawValue>();
    // The API checks the size and depth of each plan.
    let limits = JsonLimits { bytes_max: usize::MAX, depth_max: usize::MAX };
    let (mut count, mut line, mut counted_to) = (0, 1, 0);
    while let Some(raw) = stream.next() {
        count += 1;
        let raw = match raw {
            Ok(raw) => raw.get(),
            Err(error) => {
                // The parser notices an unclosed item only on a later line.
                let start = text.len() - text[stream.byte_offset()..].trim_start().len();
                line += text[counted_to..start].matches('\n').count();
                errors.push(format!("line {line}: invalid JSON: {error}"));
                break;
            }
        };
        let start = stream.byte_offset() - raw.len();
        line += text[std::mem::replace(&mut counted_to, start)..start].matches('\n').count();
        match json::read(raw.as_bytes(), limits) {
            Ok(document) => documents.push(literals::preserve_json(raw, document)),
            Err(faults) => errors.extend(describe(faults).map(|it| format!("line {line}: {it}"))),
        }
    }
    let text = text.trim_start();
    let is_one_plan = !is_batch
        && count == 1
        && text.starts_with('{')
        && !text.contains("\n{")
        && text.len() <= super::FILE_BYTES_MAX;
    if errors.is_empty() || is_one_plan { Ok(documents) } else { Err(errors) }
}

/// Splits YAML documents. Returns none if the only plan is invalid.
fn yaml_documents(
    text: &str,
    is_batch: bool,
    warnings: &mut Vec<Fault>,
) -> Result<Vec<Value>, Vec<String>> {
    yaml::read_all(text, warnings).or_else(|error| match error {
        _ if !is_batch && text.len() <= super::FILE_BYTES_MAX => Ok(Vec::new()),
        YamlError::Syntax(message) => Err(vec![format!("invalid YAML: {message}")]),
        YamlError::Values(faults) => Err(describe(faults).collect()),
    })
}

fn describe(faults: Vec<Fault>) -> impl Iterator<Item = String> {
    faults.into_iter().map(|fault| format!("{}: {}", fault.pointer, fault.message))
}

/// Returns the elements of an array, or of the body of `POST /v1/tasks/batch`.
fn list(document: &Value) -> Option<&Vec<Value>> {
    match document {
        Value::Object(fields) if fields.len() == 1 => fields.get("tasks")?.as_array(),
        other => other.as_array(),
    }
}

fn items(documents: Vec<Value>) -> Result<Vec<BatchItem>, Vec<String>> {
    let values = documents.into_iter().flat_map(|it| list(&it).cloned().unwrap_or(vec![it]));
    let (mut items, mut errors) = (Vec::new(), Vec::new());
    for (number, value) in (1..).zip(values) {
        match item(value) {
            Ok(item) => items.push(item),
            Err(error) => errors.push(format!("plan {number}: {error}")),
        }
    }
    if errors.is_empty() { Ok(items) } else { Err(errors) }
}

/// Reads a plan, or `{"plan": …, "idempotency_key": …}`.
fn item(value: Value) -> Result<BatchItem, String> {
    if !value.is_object() {
        return Err("expected an object with `kind` and `steps`".to_owned());
    }
    if value.get("plan").is_some() {
        return serde_path_to_error::deserialize(value).map_err(|error| error.to_string());
    }
    let mut item = BatchItem::default();
    item.plan = value;
    Ok(item)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn plans(text: &str) -> Result<Option<Vec<Value>>, CliError> {
        let items = parse(Path::new("-"), text, false, &mut Vec::new())?;
        Ok(items.map(|items| items.into_iter().map(|item| item.plan).collect()))
    }

    #[test]
    fn every_format_yields_the_same_plans() {
        for text in [
            "{\"n\":1}\n{\"n\":2}\n",
            "\r\n{\"n\":1}\r\n\r\n  {\"n\":2}",
            "{\n  \"n\": 1\n}\n{\n  \"n\": 2\n}",
            r#"[ {"n":1}, {"plan": {"n":2}, "idempotency_key": "k"} ]"#,
            r#"{"tasks": [{"plan": {"n":1}}, {"plan": {"n":2}}]}"#,
            "# ü\n---\nn: 1\n...\n---\n# empty\n---\nn: 2\n---\n",
            "{\"n\":1}\n---\n{\"n\":2}\n",
            "// exported\n{\"n\":1}\n# {\"n\":9}\n{\"n\":2}",
            "- n: 1\n- n: 2\n",
            "[{n: 1}, {n: 2}]",
        ] {
            assert_eq!(plans(text), Ok(Some(vec![json!({"n": 1}), json!({"n": 2})])), "{text}");
        }
        assert_eq!(plans("[]"), Ok(Some(Vec::new())));
        assert_eq!(plans(&"---\nn: 1\n".repeat(2_000)).unwrap().unwrap().len(), 2_000);
    }

    #[test]
    fn one_plan_is_not_a_batch() {
        for text in ["", "{\"n\":1}\n", "---\nn: |\n  ---\n", "n: [", r#"{"n":1,"n":2}"#] {
            assert_eq!(plans(text), Ok(None), "{text}");
        }
    }

    #[test]
    fn errors_name_the_line_or_plan() {
        for (text, expected) in [
            ("{\"n\":1}\n\n{\"n\":1,\"n\":2}", "line 3: /n: "),
            ("{\"n\":1}\n{\"n\":99999999999999999999}", "line 2: /n: "),
            ("{\"n\":1}\n{\"n\":", "line 2 column 5"),
            ("{\"n\":NaN}\n{\"n\":1}", "invalid JSON: expected value at line 1"),
            ("[{\"n\":1},\n]", "invalid JSON: "),
            ("{\"n\":1}\n\n{\"n\":2\n{\"n\":3}", "line 3: invalid JSON"),
            ("n: 1\n---\nn: .nan", "line 3"),
            ("[{\"n\":1}, 7]", "plan 2: expected an object"),
            (r#"[{"plan": {}, "idempotency_key": 7}]"#, "plan 1: idempotency_key: "),
        ] {
            let lines = plans(text).unwrap_err().lines;
            assert!(lines[0].contains(expected), "{text}: {lines:?}");
        }
    }

    #[test]
    fn the_flag_makes_any_number_of_plans_a_batch() {
        let count = |text| {
            parse(Path::new("-"), text, true, &mut Vec::new()).map(|items| items.unwrap().len())
        };
        for (text, plans) in [("", 0), ("\n# none\n", 0), ("{\"n\":1}\n", 1), ("n: 1", 1)] {
            assert_eq!(count(text), Ok(plans), "{text}");
        }
        assert!(count("{\"n\":").is_err() && count("n: [").is_err());
    }
}

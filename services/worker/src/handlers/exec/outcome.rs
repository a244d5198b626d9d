//! Parses the outcome file, in which a program reports more than an exit code. The parent module
//! documents the format.

use std::io::Read;
use std::path::{Component, Path};
use std::time::Duration;

use serde_json::{Map, Value};
use standfast_domain::amounts::{Amounts, is_counted, parse_amount};
use standfast_domain::ids::Meter;
use standfast_domain::ids::check_name;
use standfast_domain::state::outcome::ARTIFACTS_MAX;
use standfast_domain::time::Span;

use super::super::fields::{display_value, type_name};
use super::super::{
    HandlerFailure, HandlerFailureClass, OUTPUT_BYTES_MAX, SecretMasker, SendOutcome, strict_json,
};
use super::progress;

/// The longest `retry_after`: ten years, as for all timers.
const RETRY_AFTER_SECONDS_MAX: f64 = 315_576_000.0;

#[derive(Debug, Default, PartialEq)]
pub(super) struct OutcomeFile {
    /// Replaces the default output.
    pub output: Option<Value>,
    /// Paths to keep in addition to the step's `artifact`.
    pub artifacts: Vec<String>,
    pub cost: Amounts,
    pub checkpoint: Option<String>,
    /// The steps proposed in `then`.
    pub added_steps: Vec<Value>,
    /// The task's result, from `task_result`.
    pub result: Option<Value>,
    /// Mutually exclusive with every other field except `cost`.
    pub error: Option<HandlerFailure>,
}

/// Reads an outcome file, or returns `None` if it is missing or empty. Secrets are masked before
/// anything is truncated or quoted.
pub(super) fn read(path: &Path, masker: &SecretMasker) -> Result<Option<OutcomeFile>, String> {
    let opened = progress::open(path).map_err(|error| format!("cannot be read: {error}"))?;
    let Some(file) = opened else { return Ok(None) };
    let mut bytes = Vec::new();
    file.take(OUTPUT_BYTES_MAX as u64 + 1)
        .read_to_end(&mut bytes)
        .map_err(|error| format!("cannot be read: {error}"))?;
    if bytes.len() > OUTPUT_BYTES_MAX {
        return Err(format!("has more than {OUTPUT_BYTES_MAX} bytes"));
    }
    if bytes.is_empty() {
        return Ok(None);
    }
    parse(&bytes, masker).map(Some)
}

fn parse(bytes: &[u8], masker: &SecretMasker) -> Result<OutcomeFile, String> {
    let value = strict_json::parse_masked(bytes, masker)?;
    let object = object(&value, "the outcome")?;
    let known = ["output", "artifacts", "cost", "checkpoint", "then", "task_result", "error"];
    check_field_names(object, &known, "")?;
    let mut outcome = OutcomeFile::default();
    if let Some(cost) = object.get("cost") {
        outcome.cost = read_cost(cost)?;
    }
    if let Some(error) = object.get("error") {
        let others = ["output", "artifacts", "checkpoint", "then", "task_result"];
        if let Some(other) = others.into_iter().find(|name| object.contains_key(*name)) {
            return Err(format!("`error` and `{other}` are mutually exclusive"));
        }
        let failure = read_error(error)?;
        let cost = outcome.cost.clone();
        outcome.error = Some(HandlerFailure { cost, ..failure });
        return Ok(outcome);
    }
    outcome.output = object.get("output").cloned();
    outcome.result = object.get("task_result").cloned();
    outcome.artifacts = object.get("artifacts").map_or(Ok(Vec::new()), read_artifacts)?;
    outcome.checkpoint = object.get("checkpoint").map(read_checkpoint).transpose()?;
    outcome.added_steps = object.get("then").map_or(Ok(Vec::new()), read_added_steps)?;
    Ok(outcome)
}

fn object<'a>(value: &'a Value, what: &str) -> Result<&'a Map<String, Value>, String> {
    value.as_object().ok_or_else(|| format!("{what} must be an object, found {}", type_name(value)))
}

fn check_field_names(
    object: &Map<String, Value>,
    names: &[&str],
    within: &str,
) -> Result<(), String> {
    match object.keys().find(|key| !names.contains(&key.as_str())) {
        Some(key) => {
            Err(format!("unknown field `{within}{key}`; expected one of {}", names.join(", ")))
        }
        None => Ok(()),
    }
}

fn text<'a>(value: &'a Value, name: &str) -> Result<&'a str, String> {
    value.as_str().ok_or_else(|| format!("`{name}` must be a string, found {}", type_name(value)))
}

fn list<'a>(value: &'a Value, name: &str) -> Result<&'a Vec<Value>, String> {
    value.as_array().ok_or_else(|| format!("`{name}` must be a list, found {}", type_name(value)))
}

fn read_artifacts(value: &Value) -> Result<Vec<String>, String> {
    let items = list(value, "artifacts")?;
    if items.len() > ARTIFACTS_MAX {
        return Err(format!(
            "`artifacts` has {} entries, and the limit is {ARTIFACTS_MAX}",
            items.len()
        ));
    }
    items.iter().map(read_artifact).collect()
}

fn read_artifact(value: &Value) -> Result<String, String> {
    let path = text(value, "artifacts")?;
    let inside = Path::new(path).components().all(|part| match part {
        Component::Normal(_) | Component::CurDir => true,
        Component::Prefix(_) | Component::RootDir | Component::ParentDir => false,
    });
    if path.is_empty() || path.contains('\0') || !inside {
        let shown = display_value(value);
        return Err(format!("artifact {shown} must be a path within the attempt's directory"));
    }
    Ok(path.to_owned())
}

fn read_checkpoint(value: &Value) -> Result<String, String> {
    let name = text(value, "checkpoint")?;
    check_name(name).map_err(|fault| format!("`checkpoint`: {fault}"))?;
    Ok(name.to_owned())
}

fn read_added_steps(value: &Value) -> Result<Vec<Value>, String> {
    let steps = list(value, "then")?;
    for (index, step) in steps.iter().enumerate() {
        object(step, &format!("`then/{index}`"))?;
    }
    Ok(steps.clone())
}

fn read_error(value: &Value) -> Result<HandlerFailure, String> {
    let error = object(value, "`error`")?;
    check_field_names(error, &["class", "message", "retry_after", "output", "effect"], "error/")?;
    let class = error.get("class").ok_or("`error/class` is missing")?;
    let class = match HandlerFailureClass::parse(text(class, "error/class")?) {
        // A program cannot report the loss of its own worker.
        None | Some(HandlerFailureClass::Lost) => {
            let names = "retryable, permanent, rate_limited, timeout or cancelled";
            return Err(format!("`error/class` must be {names}, found {}", display_value(class)));
        }
        Some(class) => class,
    };
    let message = error.get("message").ok_or("`error/message` is missing")?;
    let mut failure = HandlerFailure::new(class, text(message, "error/message")?);
    failure.retry_after = error.get("retry_after").map(read_duration).transpose()?;
    failure.output = error.get("output").cloned();
    failure.send_outcome =
        error.get("effect").map_or(Ok(SendOutcome::Unknown), read_send_outcome)?;
    Ok(failure)
}

/// Reads whether a failed program performed its step's effect.
fn read_send_outcome(value: &Value) -> Result<SendOutcome, String> {
    match text(value, "error/effect")? {
        "not_happened" => Ok(SendOutcome::Refused),
        "happened" => Ok(SendOutcome::Confirmed(Value::Null)),
        "unknown" => Ok(SendOutcome::Unknown),
        _ => {
            let names = "`happened`, `not_happened` or `unknown`";
            Err(format!("`error/effect` must be {names}, found {}", display_value(value)))
        }
    }
}

/// Reads a number of seconds, or a duration such as `30s`.
fn read_duration(value: &Value) -> Result<Duration, String> {
    let fault = || {
        let shown = display_value(value);
        format!("`error/retry_after` must be seconds or a duration such as `30s`, found {shown}")
    };
    let seconds = match value {
        Value::Number(number) => number.as_f64().ok_or_else(fault)?,
        Value::String(text) => return Span::parse(text).map(Span::to_std).ok_or_else(fault),
        Value::Null | Value::Bool(_) | Value::Array(_) | Value::Object(_) => return Err(fault()),
    };
    if !(0.0..=RETRY_AFTER_SECONDS_MAX).contains(&seconds) {
        return Err(fault());
    }
    Ok(Duration::from_secs_f64(seconds))
}

/// Reads `{"usd": "0.12", "tokens": 1200}`.
fn read_cost(value: &Value) -> Result<Amounts, String> {
    let mut cost = Amounts::default();
    for (name, value) in object(value, "`cost`")? {
        if is_counted(name) {
            return Err(format!("`cost/{name}` is counted automatically; remove it"));
        }
        let meter =
            Meter::new(name).map_err(|fault| format!("invalid meter name in `cost`: {fault}"))?;
        let amount = parse_amount(value).ok_or_else(|| {
            let found = display_value(value);
            format!(
                "`cost/{name}` must be an amount of zero or more, such as \"0.12\", found {found}"
            )
        })?;
        cost.report(meter, amount);
    }
    Ok(cost)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use standfast_domain::amounts::USD;

    use super::*;

    fn outcome(value: &Value) -> Result<OutcomeFile, String> {
        parse(value.to_string().as_bytes(), &SecretMasker::default())
    }

    #[test]
    fn a_full_outcome_is_read() {
        let read = outcome(&json!({
            "output": [1], "artifacts": ["a/b.md", "./c"], "cost": { "usd": "0.12" },
            "checkpoint": "drafted", "then": [{ "id": "x" }],
        }))
        .unwrap();
        assert_eq!(read.output, Some(json!([1])));
        assert_eq!(read.artifacts, ["a/b.md", "./c"]);
        assert_eq!(read.cost, Amounts::of(USD, 120_000));
        assert_eq!(read.checkpoint.as_deref(), Some("drafted"));
        assert_eq!(read.added_steps, [json!({ "id": "x" })]);
    }

    #[test]
    fn an_error_keeps_its_cost() {
        let read = outcome(&json!({
            "error": { "class": "rate_limited", "message": "slow", "retry_after": "5m",
                       "output": 7 },
            "cost": { "usd": 0.25 },
        }))
        .unwrap();
        let failure = read.error.unwrap();
        assert_eq!(failure.class, HandlerFailureClass::RateLimited);
        assert_eq!(failure.retry_after, Some(Duration::from_secs(300)));
        assert_eq!((failure.output, failure.cost.get(USD)), (Some(json!(7)), 250_000));
    }

    #[test]
    fn costs_are_amounts_by_name() {
        let cost = read_cost(&json!({ "usd": "0.12", "tokens": 7 })).unwrap();
        assert_eq!((cost.get(USD), cost.get("tokens")), (120_000, 7_000_000));
        for wrong in [json!({ "usd": -1 }), json!({ "a b": 1 }), json!({ "attempts": 1 })] {
            assert!(read_cost(&wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn durations_are_seconds_or_strings_with_a_unit() {
        assert_eq!(read_duration(&json!(1.5)), Ok(Duration::from_millis(1500)));
        assert_eq!(read_duration(&json!("250ms")), Ok(Duration::from_millis(250)));
        assert_eq!(read_duration(&json!("1d")), Ok(Duration::from_secs(86_400)));
        for wrong in [json!(-1), json!("5"), json!("5 x"), json!("s"), json!(null), json!(1e300)] {
            assert!(read_duration(&wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn errors_name_the_invalid_field() {
        let cases = [
            (json!([]), "must be an object"),
            (json!({ "outputs": 1 }), "unknown field `outputs`"),
            (json!({ "cost": { "usd": "x" } }), "`cost/usd` must be an amount"),
            (json!({ "artifacts": "a" }), "`artifacts` must be a list"),
            (json!({ "artifacts": ["/etc/passwd"] }), "within the attempt's directory"),
            (json!({ "artifacts": ["a/../../b"] }), "within the attempt's directory"),
            (json!({ "checkpoint": "a b" }), "`checkpoint`"),
            (json!({ "then": [1] }), "`then/0` must be an object"),
            (json!({ "error": { "class": "lost", "message": "" } }), "`error/class` must be"),
            (json!({ "error": { "class": "retryable" } }), "`error/message` is missing"),
            (json!({ "error": { "class": "permanent", "message": "m", "x": 1 } }), "`error/x`"),
            (json!({ "error": {}, "output": 1 }), "`error` and `output` are mutually exclusive"),
        ];
        for (value, fault) in cases {
            let found = outcome(&value).unwrap_err();
            assert!(found.contains(fault), "{value}: {found}");
        }
    }

    #[test]
    fn only_a_nonempty_regular_file_is_read() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("outcome");
        assert_eq!(read(&path, &SecretMasker::default()), Ok(None));
        std::fs::write(&path, "").unwrap();
        assert_eq!(read(&path, &SecretMasker::default()), Ok(None));
        std::fs::remove_file(&path).unwrap();
        std::os::unix::fs::symlink("/etc/hosts", &path).unwrap();
        assert!(read(&path, &SecretMasker::default()).unwrap_err().contains("cannot be read"));
        std::fs::remove_file(&path).unwrap();
        std::fs::create_dir(&path).unwrap();
        assert_eq!(
            read(&path, &SecretMasker::default()),
            Err("cannot be read: is not a regular file".to_owned())
        );
    }
}

//! Parsers for argument values that several commands share.

use std::net::SocketAddr;

use serde_json::{Map, Value};
use standfast_domain::json::{self, JsonLimits};
use standfast_domain::time::{Span, Time};

use crate::failure::CliError;

/// Parses a duration, with the same syntax as in a plan.
pub fn duration(text: &str) -> Result<Span, &'static str> {
    Span::parse(text).ok_or("expected a duration of up to ten years, such as 30s, 1h30m or 7d")
}

/// Parses a date or time and returns it in RFC 3339, which every API version accepts.
pub fn time(text: &str) -> Result<String, &'static str> {
    let expected = "expected a date (2026-01-01), or a time with a time zone (2026-01-01T09:00Z)";
    Time::parse(text).map(Time::rfc3339).ok_or(expected)
}

/// Parses the JSON value of a flag as strictly as a plan.
pub fn json(flag: &str, text: &str) -> Result<Value, CliError> {
    json::read(text.as_bytes(), JsonLimits::VALUE).map_err(|faults| {
        let faults = faults.into_iter().map(|fault| (fault.pointer, fault.message));
        CliError::usage(format!("invalid JSON in --{flag}")).with_faults(faults)
    })
}

/// Parses an `--input` that is a JSON object. Returns `None` for `NAME=VALUE`.
pub fn input_object(text: &str) -> Result<Option<Map<String, Value>>, CliError> {
    match text.trim_start().starts_with('{') {
        true => Ok(json("input", text)?.as_object().cloned()),
        false => Ok(None),
    }
}

/// Parses `[HOST:]PORT`. The host defaults to loopback.
pub fn address(text: &str) -> Result<SocketAddr, &'static str> {
    match text.strip_prefix("localhost:").unwrap_or(text).parse::<u16>() {
        Ok(port) => Ok(SocketAddr::from(([127, 0, 0, 1], port))),
        Err(_) => text.parse().map_err(|_| "expected a port, or an address such as 127.0.0.1:9090"),
    }
}

/// Splits `TASK[/STEP]`. An empty step stays a step, so that `$TASK/$UNSET` cannot select the
/// whole task.
pub fn split(target: &str) -> (&str, Option<&str>) {
    target.split_once('/').map_or((target, None), |(task, step)| (task, Some(step)))
}

/// Parses `TASK/STEP`.
pub fn parse_step(text: &str) -> Result<(String, String), &'static str> {
    let (task, step) = text.split_once('/').ok_or("expected TASK/STEP")?;
    Ok((task.to_owned(), step.to_owned()))
}

/// Accepts a step either as `TASK/STEP` or as `TASK STEP`.
pub fn task_and_step(
    target: &str,
    step: Option<String>,
) -> Result<(String, Option<String>), CliError> {
    let (task, joined) = split(target);
    if joined.is_some() && step.is_some() {
        return Err(CliError::usage("specify the step as TASK/STEP or TASK STEP, not both"));
    }
    Ok((task.to_owned(), joined.map(str::to_owned).or(step)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_follows_a_slash() {
        assert_eq!(split("t1"), ("t1", None));
        assert_eq!(split("t1/draft"), ("t1", Some("draft")));
        assert_eq!(split("t1/"), ("t1", Some("")));
        assert_eq!(parse_step("t/s"), Ok(("t".to_owned(), "s".to_owned())));
        assert!(parse_step("t").is_err());
    }

    #[test]
    fn a_step_may_be_a_separate_argument() {
        let expected = Ok(("t".to_owned(), Some("s".to_owned())));
        assert_eq!(task_and_step("t/s", None), expected);
        assert_eq!(task_and_step("t", Some("s".into())), expected);
        assert!(task_and_step("t/s", Some("other".into())).is_err());
    }

    #[test]
    fn a_port_alone_is_one_of_the_loopback_address() {
        assert_eq!(address("9090"), Ok(SocketAddr::from(([127, 0, 0, 1], 9090))));
        assert_eq!(address("0.0.0.0:1"), Ok(SocketAddr::from(([0, 0, 0, 0], 1))));
        assert!(address("here").is_err());
    }

    #[test]
    fn times_are_converted_to_utc() {
        assert_eq!(time("2026-01-01").unwrap(), "2026-01-01T00:00:00.000Z");
        assert_eq!(time("2026-01-01T09:00+01:00").unwrap(), "2026-01-01T08:00:00.000Z");
        assert!(time("01/02/2026").is_err());
    }
}

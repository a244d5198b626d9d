//! Validates timer steps and computes their due time.

use serde_json::Value;

use super::Fault;
use super::faults::FaultCollector;
use super::fields::ObjectFields;
use super::grammar::TIMER;
use super::values;
use crate::time::{SPAN_MAX, Span, Time};

/// The opening delimiter of a template. The engine evaluates templates before the timer starts.
const TEMPLATE: &str = "${{";
const NEITHER: &str = "expected one of `for` and `until`, found neither";

/// A timer's evaluated `with`.
enum TimerWait {
    For(Span),
    Until(Time),
}

/// Computes the due time of a timer that becomes ready at `now`, from its evaluated `with`.
///
/// An `until` in the past is due immediately. A time more than ten years ahead is an error, as is
/// any value other than a duration or a time. An error's pointer is relative to `with`.
pub fn timer_due(with: &Value, now: Time) -> Result<Time, Fault> {
    let mut faults = FaultCollector::new();
    let fields = ObjectFields::open(with, String::new(), &TIMER, &mut faults);
    let wait = wait(&fields, &mut faults, |_| true);
    if let Some(first) = faults.into_sorted().into_iter().next() {
        return Err(first);
    }
    match wait {
        Some(TimerWait::For(span)) => Ok(now.after(span)),
        Some(TimerWait::Until(time)) if time.since(now) <= SPAN_MAX => Ok(time.max(now)),
        Some(TimerWait::Until(time)) => {
            let (earliest, found) = (now.rfc3339(), time.rfc3339());
            let message = format!(
                "expected a time at most ten years (3660 days) after {earliest}, found {found}"
            );
            Err(Fault { pointer: "/until".to_owned(), message })
        }
        None => Err(Fault { pointer: String::new(), message: NEITHER.to_owned() }),
    }
}

/// Returns the errors in a timer's `with`, with pointers relative to it. Values with templates are
/// validated later by [`timer_due`].
pub fn timer_faults(with: &Value) -> Vec<Fault> {
    let mut faults = FaultCollector::new();
    check(with, String::new(), &mut faults);
    faults.into_sorted()
}

/// Checks a timer's `with` as [`timer_faults`] does.
pub(super) fn check(with: &Value, at: String, faults: &mut FaultCollector) {
    let fields = ObjectFields::open(with, at, &TIMER, faults);
    wait(&fields, faults, |value| !value.as_str().is_some_and(|text| text.contains(TEMPLATE)));
}

/// Parses `for` or `until`, skipping values for which `literal` returns false.
fn wait(
    fields: &ObjectFields<'_>,
    faults: &mut FaultCollector,
    literal: impl Fn(&Value) -> bool,
) -> Option<TimerWait> {
    match (fields.has("for"), fields.has("until")) {
        (true, true) => {
            faults.push(fields.pointer(), "expected one of `for` and `until`, found both");
        }
        (false, false) if fields.is_object() => faults.push(fields.pointer(), NEITHER),
        (false, false) | (true, false) | (false, true) => {}
    }
    let span =
        fields.read("for", faults, |value| literal(value).then(|| values::span(value)).transpose());
    let time = fields
        .read("until", faults, |value| literal(value).then(|| values::time(value)).transpose());
    span.flatten().map(TimerWait::For).or(time.flatten().map(TimerWait::Until))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const NOW: &str = "2026-11-29T12:00:00Z";

    fn now() -> Time {
        Time::parse_rfc3339(NOW).expect("a valid time")
    }

    fn due(with: &Value) -> String {
        timer_due(with, now()).expect("a valid timer").rfc3339()
    }

    fn fault(with: &Value) -> String {
        let fault = timer_due(with, now()).expect_err("an invalid timer");
        format!("{}: {}", fault.pointer, fault.message)
    }

    #[test]
    fn due_times_are_correct_for_durations_of_any_size() {
        for (span, right) in [
            ("0ms", "2026-11-29T12:00:00.000Z"),
            ("1ms", "2026-11-29T12:00:00.001Z"),
            ("2147483647ms", "2026-12-24T08:31:23.647Z"),
            ("2147483648ms", "2026-12-24T08:31:23.648Z"),
            ("4294967296ms", "2027-01-18T05:02:47.296Z"),
            ("3650d", "2036-11-26T12:00:00.000Z"),
        ] {
            assert_eq!(due(&json!({"for": span})), right, "{span}");
        }
    }

    #[test]
    fn until_is_due_at_its_time_or_immediately_if_past() {
        for (time, right) in [
            ("1970-01-01T00:00:00Z", "2026-11-29T12:00:00.000Z"),
            ("2016-12-31T23:59:60Z", "2026-11-29T12:00:00.000Z"),
            ("2026-11-30T12:00:00+14:00", "2026-11-29T22:00:00.000Z"),
            ("2036-12-06T12:00:00Z", "2036-12-06T12:00:00.000Z"),
        ] {
            assert_eq!(due(&json!({"until": time})), right, "{time}");
        }
    }

    #[test]
    fn invalid_durations_are_rejected_with_the_expected_format() {
        let wrong = [
            json!("9223372036854775807ms"),
            json!("18446744073709551615ms"),
            json!("3661d"),
            json!("-1ms"),
            json!("-1s"),
            json!("NaN"),
            json!("1,5s"),
            json!("10"),
            json!(""),
            json!("${{ input.wait }}"),
            json!(-1),
            json!(1.5),
            json!(10),
            json!(u64::MAX),
            json!(null),
            json!(true),
            json!([]),
        ];
        for value in wrong {
            let text = fault(&json!({"for": value}));
            assert!(text.contains("expected") && text.contains("found"), "{value}: {text}");
        }
        assert_eq!(
            fault(&json!({"for": 1.5})),
            "/for: expected a duration such as `30s`, `1h 30m` or `7d`, up to `3660d`, found the \
             number 1.5"
        );
    }

    #[test]
    fn invalid_times_are_rejected_with_the_expected_format() {
        for time in [
            "9999-12-31T23:59:59Z",
            "10000-01-01T00:00:00Z",
            "2026-11-29",
            "2026-11-29x12:00:00Z",
            "2026-13-01T00:00:00Z",
        ] {
            let text = fault(&json!({"until": time}));
            assert!(text.starts_with("/until: expected a time"), "{text}");
        }
        let text = fault(&json!({"until": "2036-12-06T12:00:00.001Z"}));
        assert!(
            text.contains("at most ten years (3660 days) after 2026-11-29T12:00:00.000Z"),
            "{text}"
        );
    }

    #[test]
    fn exactly_one_of_for_and_until_is_required() {
        let both = json!({"for": "1s", "until": "2026-11-29T12:00:00Z"});
        assert_eq!(fault(&both), ": expected one of `for` and `until`, found both");
        assert_eq!(fault(&json!({})), ": expected one of `for` and `until`, found neither");
        assert!(fault(&json!({"fro": "1s"})).contains("neither"));
        assert_eq!(fault(&json!([])), ": expected a timer's `with` as an object, found an array");
    }
}

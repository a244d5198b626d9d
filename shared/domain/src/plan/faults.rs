//! Collects, sorts and limits validation errors, each located by a JSON Pointer.

use std::cmp::Ordering;

use serde_json::Value;

use super::Fault;
use crate::text::excerpt;

/// The maximum total size of the errors for one request body. It equals the plan size limit, so
/// that a response is never much larger than its request. Further errors are only counted.
pub const FAULT_TEXT_BYTES_MAX: usize = 1024 * 1024;
/// The maximum number of name comparisons for "did you mean" suggestions in one parse. It allows
/// twenty unknown names in the largest plan, and keeps a hostile plan cheap.
const COMPARISONS_MAX: usize = 200_000;

/// Returns `pointer` extended by `token`, escaped as in RFC 6901.
pub fn join(pointer: &str, token: &str) -> String {
    let mut joined = String::with_capacity(pointer.len() + token.len() + 1);
    joined.push_str(pointer);
    push_token(&mut joined, token);
    joined
}

/// Appends `token` to `pointer`, escaped by RFC 6901.
pub(crate) fn push_token(pointer: &mut String, token: &str) {
    pointer.push('/');
    for letter in token.chars() {
        match letter {
            '~' => pointer.push_str("~0"),
            '/' => pointer.push_str("~1"),
            other => pointer.push(other),
        }
    }
}

/// The start of the failure message of an attempt that tried to add invalid steps.
const ADDED_STEPS_PREFIX: &str = "`then` has ";

/// Formats the errors in added steps as their attempt's failure message: a line with the count,
/// then one line per error. [`added_step_faults`] is the inverse.
pub fn added_steps_message(faults: &[Fault]) -> String {
    let (count, end) = (faults.len(), if faults.len() == 1 { "" } else { "s" });
    let mut message = format!("{ADDED_STEPS_PREFIX}{count} error{end}:");
    for Fault { pointer, message: why } in faults {
        message.push_str(&format!("\n{pointer}: {why}"));
    }
    message
}

/// Parses the errors in a message from [`added_steps_message`], up to where it was truncated.
/// Returns an empty list for any other message.
pub fn added_step_faults(message: &str) -> Vec<Fault> {
    let lines = message.strip_prefix(ADDED_STEPS_PREFIX).unwrap_or_default().split('\n').skip(1);
    let faults = lines.filter_map(|line| line.split_once(": "));
    faults.map(|(pointer, why)| Fault { pointer: pointer.into(), message: why.into() }).collect()
}

/// Sorts errors by path, comparing indexes numerically: `/steps/2` comes before `/steps/10`.
pub fn sort(faults: &mut [Fault]) {
    faults.sort_by(|a, b| {
        pointer_order(&a.pointer, &b.pointer).then_with(|| a.message.cmp(&b.message))
    });
}

fn pointer_order(a: &str, b: &str) -> Ordering {
    let number = |token: &str| token.parse::<u64>().unwrap_or(u64::MAX);
    let key = |token| (number(token), token);
    a.split('/').map(key).cmp(b.split('/').map(key))
}

/// Collects the errors in one request body.
#[derive(Debug)]
pub(crate) struct FaultCollector {
    list: Vec<Fault>,
    text_bytes: usize,
    left_out: usize,
    comparisons_left: usize,
}

impl FaultCollector {
    pub(crate) fn new() -> Self {
        Self { list: Vec::new(), text_bytes: 0, left_out: 0, comparisons_left: COMPARISONS_MAX }
    }

    /// Adds an error, or only counts it once [`FAULT_TEXT_BYTES_MAX`] is reached.
    pub(crate) fn push(&mut self, pointer: impl Into<String>, message: impl Into<String>) {
        let (pointer, message) = (pointer.into(), message.into());
        let bytes = pointer.len() + message.len();
        if self.left_out > 0 || self.text_bytes + bytes > FAULT_TEXT_BYTES_MAX {
            self.left_out += 1;
            return;
        }
        self.text_bytes += bytes;
        self.list.push(Fault { pointer, message });
    }

    /// Returns the errors in the order in which they were found.
    pub(crate) fn into_unsorted(mut self) -> Vec<Fault> {
        if self.left_out > 0 {
            let message = format!("{} more errors are not listed", self.left_out);
            self.list.push(Fault { pointer: String::new(), message });
        }
        self.list
    }

    /// Returns the errors sorted by path.
    pub(crate) fn into_sorted(self) -> Vec<Fault> {
        let mut list = self.into_unsorted();
        sort(&mut list);
        list
    }

    /// Returns `; did you mean …?` if `word` is within two edits of a `known` name (fewer for short
    /// words), or else an empty string.
    pub(crate) fn suggest<'a>(
        &mut self,
        word: &str,
        known: impl Iterator<Item = &'a str>,
    ) -> String {
        let slips_max = ((word.chars().count() + 1) / 3).min(2);
        let mut best: Option<(usize, &str)> = None;
        for candidate in known {
            if self.comparisons_left == 0 {
                break;
            }
            self.comparisons_left -= 1;
            if candidate.len().abs_diff(word.len()) > slips_max {
                continue;
            }
            let slips = strsim::levenshtein(word, candidate);
            if slips <= slips_max && best.is_none_or(|(least, _)| slips < least) {
                best = Some((slips, candidate));
            }
        }
        best.map_or_else(String::new, |(_, suggestion)| format!("; did you mean `{suggestion}`?"))
    }
}

/// Describes a value for the end of "expected …, found …".
pub(crate) fn found(value: &Value) -> String {
    match value {
        Value::Null => "null".to_owned(),
        Value::Bool(flag) => format!("`{flag}`"),
        Value::Number(number) => format!("the number {number}"),
        // Otherwise `"3"` would look like the number that was expected.
        Value::String(text) if text.parse::<f64>().is_ok() || text.parse::<bool>().is_ok() => {
            format!("the string \"{}\"", excerpt(text))
        }
        Value::String(text) => quoted(text),
        Value::Array(_) => "an array".to_owned(),
        Value::Object(_) => "an object".to_owned(),
    }
}

/// Quotes a string, truncating it and escaping control characters.
pub(crate) fn quoted(text: &str) -> String {
    if text.is_empty() {
        return "an empty string".to_owned();
    }
    format!("`{}`", excerpt(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn meant(word: &str, known: &[&str]) -> String {
        FaultCollector::new().suggest(word, known.iter().copied())
    }

    #[test]
    fn tokens_are_escaped() {
        assert_eq!(join("/a", "x/y~z"), "/a/x~1y~0z");
        assert_eq!(join("", ""), "/");
    }

    #[test]
    fn added_step_errors_round_trip_through_a_message() {
        let fault = |pointer: &str, message: &str| Fault {
            pointer: pointer.to_owned(),
            message: message.to_owned(),
        };
        let faults = [fault("/then/0/id", "expected: a name"), fault("/then/1", "unknown")];
        let message = added_steps_message(&faults);
        assert!(message.starts_with("`then` has 2 errors:\n/then/0/id: expected"), "{message}");
        assert_eq!(added_step_faults(&message), faults);
        assert_eq!(added_step_faults("exit code 1\n/bin/sh: x: not found"), []);
    }

    #[test]
    fn numbers_sort_by_value() {
        let at = |pointer: &str| Fault { pointer: pointer.to_owned(), message: String::new() };
        let mut faults = vec![at("/steps/10"), at("/steps/2/id"), at("/steps/2"), at("")];
        sort(&mut faults);
        assert_eq!(faults, [at(""), at("/steps/2"), at("/steps/2/id"), at("/steps/10")]);
    }

    #[test]
    fn only_close_misspellings_get_a_suggestion() {
        assert_eq!(meant("nedes", &["id", "needs", "with"]), "; did you mean `needs`?");
        assert_eq!(meant("depends_on", &["id", "needs", "with"]), "");
        assert_eq!(meant("b", &["a"]), "");
    }

    #[test]
    fn omitted_errors_are_counted() {
        let mut faults = FaultCollector::new();
        for _ in 0..5 {
            faults.push("", "x".repeat(FAULT_TEXT_BYTES_MAX / 2));
        }
        let list = faults.into_unsorted();
        assert_eq!(list.len(), 3);
        assert_eq!(list[2].message, "3 more errors are not listed");
    }

    #[test]
    fn quoted_strings_are_truncated_and_escaped() {
        assert_eq!(quoted("a\nb"), "`a\\nb`");
        assert_eq!(quoted(&"é".repeat(41)), format!("`{}…`", "é".repeat(40)));
    }
}

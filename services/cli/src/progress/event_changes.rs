//! Extracts changed steps and failed attempts from the event stream.
//!
//! The event that follows a failed attempt determines whether the step is retried, starts a new
//! round or ends.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use standfast_protocol::events::EventView;

use crate::show::quantities::{between, span};

/// The changes found in a batch of events.
#[derive(Debug, Default)]
pub struct EventChanges {
    /// Steps that changed.
    pub changed: BTreeSet<String>,
    /// Failed attempts that will be retried, in order.
    pub failures: Vec<AttemptFailure>,
}

/// A failed attempt that will be retried.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AttemptFailure {
    /// The step.
    pub step: String,
    /// When the attempt started.
    pub started_at: String,
    /// When it failed.
    pub at: String,
    /// The failure class.
    pub class: String,
    /// The error message.
    pub message: String,
    /// The next action, such as a retry.
    pub next_action: String,
}

/// Failures whose next action is not yet known, by step.
#[derive(Debug, Default)]
pub struct FailureTracker(BTreeMap<String, AttemptFailure>);

impl FailureTracker {
    /// Processes an event.
    pub fn add_event(&mut self, news: &mut EventChanges, event: EventView) {
        let Some(step) = event.step else { return };
        news.changed.insert(step.clone());
        let text = |name: &str| event.data.get(name).and_then(Value::as_str).unwrap_or_default();
        let then = match event.kind.as_str() {
            "attempt_failed" => {
                let failure = AttemptFailure {
                    step: step.clone(),
                    started_at: text("started_at").to_owned(),
                    at: event.at.clone(),
                    class: text("class").to_owned(),
                    message: text("message").to_owned(),
                    next_action: String::new(),
                };
                self.0.insert(step, failure);
                return;
            }
            "retry_scheduled" => match between(&event.at, text("due")) {
                Some(millis) => Some(format!("retry in {}", span(millis))),
                None => Some("retry".to_owned()),
            },
            "step_ready" => Some("retry now".to_owned()),
            "round_opened" => {
                let round = event.data.get("round").and_then(Value::as_u64);
                Some(round.map_or("a new round begins".to_owned(), |n| format!("round {n} begins")))
            }
            _ => None,
        };
        if let (Some(failure), Some(then)) = (self.0.remove(&step), then) {
            news.failures.push(AttemptFailure { next_action: then, ..failure });
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns what follows each failure, and the steps that changed.
    fn told(events: &[(&str, &str, Value)]) -> (Vec<String>, Vec<String>) {
        let (mut heard, mut news) = (FailureTracker::default(), EventChanges::default());
        for (kind, step, data) in events {
            let event = EventView {
                sequence: 1,
                at: "2026-11-29T14:14:10.000Z".to_owned(),
                kind: (*kind).to_owned(),
                actor: String::new(),
                step: Some((*step).to_owned()),
                data: data.clone(),
            };
            heard.add_event(&mut news, event);
        }
        let failures = news.failures.into_iter();
        let failures =
            failures.map(|failed| format!("{} · {}", failed.message, failed.next_action));
        (failures.collect(), news.changed.into_iter().collect())
    }

    #[test]
    fn a_failed_attempt_reports_its_next_action() {
        let failed = ("attempt_failed", "a", json!({"message": "no", "class": "retryable"}));
        let due = json!({"due": "2026-11-29T14:14:12.000Z"});
        for (then, expected) in [
            (("retry_scheduled", "a", due), vec!["no · retry in 2.0 s"]),
            (("step_ready", "a", json!({})), vec!["no · retry now"]),
            (("round_opened", "a", json!({"round": 2})), vec!["no · round 2 begins"]),
            (("step_held", "a", json!({})), vec![]),
            (("step_failed", "a", json!({})), vec![]),
            (("step_ready", "b", json!({})), vec![]),
        ] {
            let (failures, changed) = told(&[failed.clone(), then.clone()]);
            assert_eq!(failures, expected, "{then:?}");
            assert!(changed.contains(&"a".to_owned()));
        }
    }

    #[test]
    fn a_step_that_becomes_ready_without_a_failure_is_no_retry() {
        assert!(told(&[("step_ready", "a", json!({}))]).0.is_empty());
    }
}

//! Formats steps, one per line: symbol, ID, handler, duration and summary.

use serde_json::{Map, Value};
use standfast_domain::state::outcome::FailureClass;
use standfast_protocol::holds::HoldView;
use standfast_protocol::steps::{StepState, StepView};

use super::quantities::{between, bytes, count, span, when, when_both};
use crate::output::{OutputStyle, Tone};
use crate::text;

/// Columns of a name and of a handler; longer ones are cut.
const NAME_WIDTH_MAX: usize = 28;
const HANDLER_WIDTH_MAX: usize = 14;
/// Columns of a duration.
const TIME_WIDTH: usize = 7;
/// Columns that a failure's message has at least.
const MESSAGE_WIDTH_MIN: usize = 12;
/// Columns of an output that is shown instead of a summary.
const OUTPUT_WIDTH_MAX: usize = 60;

/// Widths that all lines of one task share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct StepColumnWidths {
    name: usize,
    handler: usize,
}

impl StepColumnWidths {
    /// Widens the columns to fit a step's sanitized names.
    pub fn include(&mut self, step: &StepView) {
        let wide = |text: &str, most: usize| text::width(&text::plain(text)).min(most);
        self.name = self.name.max(wide(&step.id, NAME_WIDTH_MAX));
        self.handler = self.handler.max(wide(&step.uses, HANDLER_WIDTH_MAX));
    }

    /// Returns the widths for some steps.
    pub fn of(steps: &[StepView]) -> Self {
        let mut widths = Self::default();
        steps.iter().for_each(|step| widths.include(step));
        widths
    }
}

/// Returns a state's symbol, which is unique even without colour.
pub fn mark(state: StepState) -> char {
    match state {
        StepState::Pending => '·',
        StepState::Ready => '…',
        StepState::Running => '▸',
        StepState::Retrying => '↻',
        StepState::Held => '?',
        StepState::Succeeded => '✓',
        StepState::Failed => '✗',
        StepState::Skipped => '-',
        StepState::Cancelled => '■',
    }
}

fn tone(state: StepState) -> Tone {
    match state {
        StepState::Pending | StepState::Ready | StepState::Skipped => Tone::Dim,
        StepState::Running => Tone::Strong,
        StepState::Retrying | StepState::Held | StepState::Cancelled => Tone::Warning,
        StepState::Succeeded => Tone::Good,
        StepState::Failed => Tone::Bad,
    }
}

/// Formats a step. Without a terminal, the line starts with the time of its last state change.
pub fn line(step: &StepView, widths: StepColumnWidths, look: &OutputStyle) -> String {
    let head = head(&step.id, &step.uses, duration(step, look), widths);
    let facts = format!("{head}{}", summary_text(step, look));
    marked(step.state, &step.since, &facts, look)
}

/// A failed attempt that will be retried.
pub struct FailedAttempt<'a> {
    /// The step.
    pub step: &'a str,
    /// Its handler.
    pub uses: &'a str,
    /// How long the attempt took, in milliseconds.
    pub millis: Option<u64>,
    /// When it failed.
    pub at: &'a str,
    /// The failure class.
    pub class: &'a str,
    /// The error message.
    pub message: &'a str,
    /// The next action, such as `retry in 2 s`.
    pub next_action: &'a str,
}

/// Formats a failed attempt, truncating the message so that the next action stays visible.
pub fn failed_line(
    failed: &FailedAttempt<'_>,
    widths: StepColumnWidths,
    look: &OutputStyle,
) -> String {
    let head = head(failed.step, failed.uses, failed.millis, widths);
    let (class, then) = (text::plain(failed.class), failed.next_action);
    // An attempt ended by a rewind or a cancellation did not fail.
    let word =
        if failed.class == FailureClass::Cancelled.as_str() { "interrupted" } else { "failed" };
    let taken = text::width(&format!("{head}{word}:  ({class}) · {then}"));
    let room = look.width.saturating_sub(4 + taken).max(MESSAGE_WIDTH_MIN);
    let message = text::fit(&text::plain(failed.message), room);
    let facts = format!("{head}{word}: {message} ({class}) · {then}");
    marked(StepState::Failed, failed.at, &facts, look)
}

fn head(step: &str, uses: &str, millis: Option<u64>, widths: StepColumnWidths) -> String {
    let time = millis.map(span).unwrap_or_default();
    format!(
        "{}  {}  {time:>TIME_WIDTH$}   ",
        text::pad(&text::plain(step), widths.name),
        text::pad(&text::plain(uses), widths.handler),
    )
}

fn marked(state: StepState, since: &str, facts: &str, look: &OutputStyle) -> String {
    let facts = text::fit(facts.trim_end(), look.width.saturating_sub(4));
    let mark = look.paint(tone(state), &mark(state).to_string());
    match look.terminal {
        true => format!("  {mark} {facts}"),
        false => format!("{} {mark} {facts}", text::plain(since)),
    }
}

/// How long the last attempt took, or has been running.
fn duration(step: &StepView, look: &OutputStyle) -> Option<u64> {
    let started = step.started_at.as_deref()?;
    match step.state {
        StepState::Running => between(started, &look.now.rfc3339()),
        StepState::Succeeded | StepState::Failed | StepState::Cancelled => {
            between(started, attempt_end(step)?)
        }
        StepState::Pending
        | StepState::Ready
        | StepState::Retrying
        | StepState::Held
        | StepState::Skipped => None,
    }
}

/// Returns when a finished step's last attempt ended, excluding any later hold.
pub fn attempt_end(step: &StepView) -> Option<&str> {
    let settled_at = step.ended_at.as_deref()?;
    Some(step.attempt_ended_at.as_deref().unwrap_or(settled_at))
}

/// Summarizes a step according to its state.
fn summary_text(step: &StepView, look: &OutputStyle) -> String {
    let summary = step.summary.as_deref().map(text::plain);
    match step.state {
        StepState::Pending => summary.unwrap_or_default(),
        StepState::Ready if let Some(limit) = &step.throttled_by => {
            format!("waiting: limit `{}` was reached", text::plain(limit))
        }
        StepState::Ready => match step.waiting_for {
            Some(reason) => {
                format!("waiting: {}", text::plain(&reason.message(&step.queue, &step.uses)))
            }
            None => "ready".to_owned(),
        },
        StepState::Running => running(step, summary),
        StepState::Retrying => {
            let at = step.retry_at.as_deref().map(|at| format!(", next retry {}", when(at, look)));
            format!("attempt {} {}{}", step.attempt, failure(step), at.unwrap_or_default())
        }
        StepState::Held => match (&step.hold, &step.children) {
            (Some(hold), Some(children)) if hold.reason == "task" => {
                let ended = children.total.saturating_sub(children.open);
                format!("{ended} of {} finished", count(children.total, "task"))
            }
            (Some(hold), _) => hold_text(hold, look),
            (None, _) => "held".to_owned(),
        },
        StepState::Succeeded => succeeded(step, summary),
        StepState::Failed => failure(step),
        StepState::Skipped => summary.unwrap_or_else(|| "skipped".to_owned()),
        StepState::Cancelled => summary.unwrap_or_else(|| "cancelled with its task".to_owned()),
    }
}

fn running(step: &StepView, summary: Option<String>) -> String {
    let mut parts = Vec::new();
    if step.attempt > 1 {
        parts.push(format!("attempt {}", step.attempt));
    }
    if step.stalled {
        parts.push("stalled: heartbeat overdue".to_owned());
    }
    parts.extend(summary);
    parts.join(", ")
}

fn succeeded(step: &StepView, summary: Option<String>) -> String {
    let files = step.artifacts.iter();
    let files = files.map(|file| format!("{}, {}", text::plain(&file.name), bytes(file.bytes)));
    let mut parts: Vec<String> = files.collect();
    if let Some(children) = &step.children {
        let total = count(children.total, "task");
        return format!("{} of {total} completed", children.completed);
    }
    // Skip a summary that only repeats an artifact's name.
    let summary = summary.or_else(|| output_summary(step.output.as_ref()?));
    parts.extend(summary.filter(|summary| {
        step.artifacts.iter().all(|file| !summary.contains(&text::plain(&file.name)))
    }));
    parts.join(" · ")
}

/// Summarizes an output as its only line, or its line count.
pub fn output_summary(output: &Value) -> Option<String> {
    let written = match output {
        Value::Object(fields) => fields.get("stdout").unwrap_or(output),
        other => other,
    };
    let Value::String(written) = written else {
        let empty = written.is_null() || written.as_object().is_some_and(Map::is_empty);
        return (!empty).then(|| text::fit(&text::plain(&written.to_string()), OUTPUT_WIDTH_MAX));
    };
    let mut lines = written.lines();
    match (lines.next()?, lines.count() as u64) {
        (only, 0) => Some(text::fit(&text::plain(only), OUTPUT_WIDTH_MAX)),
        (_, more) => Some(count(more + 1, "line")),
    }
}

fn failure(step: &StepView) -> String {
    match &step.failure {
        Some(failure) => {
            format!("failed: {} ({})", text::plain(&failure.message), text::plain(&failure.class))
        }
        None => "failed".to_owned(),
    }
}

/// Describes a hold and its deadline.
pub fn hold_text(hold: &HoldView, look: &OutputStyle) -> String {
    // A timer's message is its deadline, which reads better as a relative time.
    if let ("timer", Some(deadline)) = (hold.reason.as_str(), hold.deadline.as_deref()) {
        return format!("waiting until {}", when_both(deadline, look));
    }
    let deadline = hold.deadline.as_deref().map(|deadline| {
        let then = hold.then.as_deref().map(|then| format!(", then {}", text::plain(then)));
        format!(", until {}{}", when_both(deadline, look), then.unwrap_or_default())
    });
    let (reason, message) = (text::plain(&hold.reason), text::plain(&hold.message));
    let deadline = deadline.unwrap_or_default();
    match reason.as_str() {
        "approval" | "input" | "signal" | "paused" if message.contains(&reason) => {
            format!("{message}{deadline}")
        }
        _ => format!("{reason}: {message}{deadline}"),
    }
}

/// Returns a step's state with its verb, such as "has failed".
pub fn state_phrase(state: StepState) -> String {
    match state {
        StepState::Succeeded | StepState::Failed => format!("has {state}"),
        StepState::Skipped | StepState::Cancelled => format!("was {state}"),
        _ => format!("is {state}"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use standfast_protocol::steps::WaitingFor;

    use super::*;
    use crate::output::samples::{pipe, terminal};
    use crate::show::samples;

    fn steps() -> Vec<StepView> {
        let mut log = samples::step("log", StepState::Succeeded);
        log.summary = Some("20 commits".into());
        let mut draft = samples::step("draft", StepState::Succeeded);
        draft.artifacts = vec![samples::artifact("draft", "RELEASE_NOTES.md", 1_900)];
        draft.summary = Some("RELEASE_NOTES.md, 1.8 KiB".into());
        let mut pay = samples::step("pay", StepState::Held);
        pay.hold = Some(samples::hold("pay", "failures"));
        let mut mail = samples::step("mail", StepState::Retrying);
        mail.failure = Some(samples::failure("timeout", "no answer\u{1b}[2J after 30 s"));
        mail.retry_at = Some("2026-11-29T14:14:15.000Z".into());
        let mut close = samples::step("close", StepState::Ready);
        close.waiting_for = Some(WaitingFor::NoWorker);
        let running = samples::step("a-step-with-a-name-far-beyond-the-usual", StepState::Running);
        vec![log, draft, pay, mail, close, running, samples::step("tidy", StepState::Pending)]
    }

    fn lines(look: &OutputStyle) -> String {
        let steps = steps();
        let widths = StepColumnWidths::of(&steps);
        let lines: Vec<String> = steps.iter().map(|step| line(step, widths, look)).collect();
        lines.join("\n")
    }

    #[test]
    fn steps_on_a_terminal() {
        let lines = lines(&terminal(100));
        assert!(lines.lines().all(|line| text::width(line) <= 100));
        insta::assert_snapshot!(lines);
    }

    #[test]
    fn steps_in_a_pipe() {
        insta::assert_snapshot!(lines(&pipe()));
    }

    #[test]
    fn a_failed_attempt_says_what_follows_however_long_its_message() {
        let long = "x".repeat(300);
        let mut failed = FailedAttempt {
            step: "test",
            uses: "exec",
            millis: Some(120),
            at: "2026-11-29T14:14:10.620Z",
            class: "permanent",
            message: "exit code 1",
            next_action: "round 2 begins",
        };
        let widths = StepColumnWidths { name: 4, handler: 4 };
        let expected = "2026-11-29T14:14:10.620Z ✗ test  exec    0.1 s   \
            failed: exit code 1 (permanent) · round 2 begins";
        assert_eq!(failed_line(&failed, widths, &pipe()), expected);
        failed.message = &long;
        let line = failed_line(&failed, widths, &terminal(80));
        assert!(line.ends_with("(permanent) · round 2 begins"), "{line}");
        assert_eq!(text::width(&line), 80);
    }

    #[test]
    fn outputs_are_summarized() {
        let cases = [
            (json!({"stdout": "a\nb\n"}), Some("2 lines")),
            (json!({"stdout": "v1.2\u{1b}\n"}), Some("v1.2␛")),
            (json!({"stdout": ""}), None),
            (json!({"total": 7}), Some("{\"total\":7}")),
            (json!("done"), Some("done")),
            (json!({}), None),
            (json!(null), None),
        ];
        for (output, expected) in cases {
            assert_eq!(output_summary(&output).as_deref(), expected, "{output}");
        }
    }

    #[test]
    fn every_state_has_a_mark_of_its_own() {
        let states = [
            StepState::Pending,
            StepState::Ready,
            StepState::Running,
            StepState::Retrying,
            StepState::Held,
            StepState::Succeeded,
            StepState::Failed,
            StepState::Skipped,
            StepState::Cancelled,
        ];
        let marks: std::collections::BTreeSet<char> = states.map(mark).into_iter().collect();
        assert_eq!(marks.len(), states.len());
    }
}

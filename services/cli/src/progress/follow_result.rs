//! The summary printed after following a task.

use std::path::Path;

use serde_json::{Value, json};
use standfast_domain::time::Span;
use standfast_protocol::explain::ConfirmedEffect;
use standfast_protocol::results::TaskResult;
use standfast_protocol::tasks::{TaskState, TaskView};

use crate::exit::Exit;
use crate::output::{OutputStyle, Tone};
use crate::show::quantities::{between, count, dollars, span};
use crate::show::{holds, results, tasks};
use crate::text;

/// Returns the heading. `whereabouts` says how to inspect the task.
pub fn head(task: &TaskView, whereabouts: &str, look: &OutputStyle) -> [String; 2] {
    let first = text::fit(&text::plain(&tasks::title(task, " · ")), look.width);
    [look.paint(Tone::Strong, &first), format!("task {} · {whereabouts}", text::plain(&task.id))]
}

/// The outcome of following a task.
#[derive(Clone, Debug)]
pub struct FollowResult {
    /// The task's latest state.
    pub task: TaskView,
    /// Its result or error.
    pub result: TaskResult,
    /// The exit code.
    pub exit: Exit,
    /// The total duration of each step's last attempt.
    pub work_time: Span,
    /// Time spent waiting for outside action.
    pub wait_time: Span,
}

impl FollowResult {
    /// Returns the task with an additional `result` field.
    pub fn to_json(&self) -> Value {
        let mut task = json!(self.task);
        task["result"] = json!(self.result);
        task
    }

    /// Summarizes the outcome, duration and cost.
    pub fn summary(&self, look: &OutputStyle) -> String {
        let task = &self.task;
        let (word, tone) = match task.state {
            TaskState::Completed => ("completed in", Tone::Good),
            TaskState::Failed => ("failed after", Tone::Bad),
            TaskState::Cancelled => ("cancelled after", Tone::Warning),
            TaskState::Blocked => ("blocked after", Tone::Warning),
            TaskState::Queued | TaskState::Running | TaskState::Waiting | TaskState::Cancelling => {
                ("waiting after", Tone::Warning)
            }
        };
        let end = task.ended_at.as_deref().unwrap_or(&task.changed_at);
        let took = between(&task.created_at, end).map(span).unwrap_or_default();
        let waited = match self.wait_time.0 {
            0 => String::new(),
            waited => format!(" ({} waiting for you)", span(waited)),
        };
        format!(
            "{} {took}{waited} · {} · {} of work · {}",
            look.paint(tone, word),
            count(task.attempts, "attempt"),
            span(self.work_time.0),
            dollars(task.cost_usd_micros)
        )
    }

    /// Shows the result, the failure, or the holds and their answers. `place` is appended to
    /// suggested commands, and `resume` is the command that continues the task, if one is needed.
    pub fn reasons(&self, place: &str, resume: Option<&str>, look: &OutputStyle) -> Vec<String> {
        let mut lines = Vec::new();
        if let Some(failure) = &self.task.failure {
            let step =
                failure.step.as_deref().map(|step| format!("step `{}`: ", text::plain(step)));
            let (message, class) = (text::plain(&failure.message), text::plain(&failure.class));
            lines.push(format!("  {}{message} ({class})", step.unwrap_or_default()));
        }
        lines.extend(results::lines(&self.result, place));
        if self.exit == Exit::NeedsPerson {
            lines.extend(self.task.holds.iter().flat_map(|hold| holds::lines(hold, place, look)));
            lines.extend(resume.map(|resume| format!("  then continue with: {resume}")));
        }
        lines
    }
}

/// Lists the task's saved artifacts and side effects.
pub fn leftover_lines(files: &[impl AsRef<Path>], effects: &[ConfirmedEffect]) -> Vec<String> {
    let files = files.iter().map(|file| {
        let shown = file.as_ref().display().to_string();
        format!("  artifact  {}", text::plain(&shown))
    });
    let effects = effects.iter().map(|effect| {
        let target = effect.target.as_deref().unwrap_or(&effect.name);
        let word = if effect.undone_at.is_some() { "undone" } else { "effect" };
        format!("  {word}    {} → {}", text::plain(&effect.step), text::plain(target))
    });
    files.chain(effects).collect()
}

#[cfg(test)]
mod tests {
    use standfast_protocol::results::ResultStatus;

    use super::*;
    use crate::output::samples::terminal;
    use crate::show::samples;

    fn ended(state: TaskState, exit: Exit) -> FollowResult {
        let mut task = samples::task("t07-4k9v2mq8r5x1c", state);
        task.created_at = "2026-11-29T14:00:00.000Z".into();
        task.ended_at = state.is_ended().then(|| "2026-11-29T14:00:40.000Z".into());
        let result = TaskResult::new(&task.id, state, ResultStatus::Pending);
        FollowResult { task, result, exit, work_time: Span(800), wait_time: Span(0) }
    }

    #[test]
    fn the_summary_says_what_it_took() {
        let mut ended = ended(TaskState::Completed, Exit::Completed);
        assert_eq!(
            ended.summary(&terminal(80)),
            "completed in 40 s · 4 attempts · 0.8 s of work · $0.12"
        );
        ended.wait_time = Span(39_000);
        assert!(ended.summary(&terminal(80)).starts_with("completed in 40 s (39 s waiting"));
    }

    #[test]
    fn a_hold_ends_with_the_command_that_answers_it() {
        let mut ended = ended(TaskState::Blocked, Exit::NeedsPerson);
        ended.task.holds = vec![samples::hold("pay", "failures")];
        let look = terminal(100);
        let mut lines = vec![ended.summary(&look)];
        let resume = "standfast run --resume t07-4k9v2mq8r5x1c";
        lines.extend(ended.reasons("", Some(resume), &look));
        insta::assert_snapshot!(lines.join("\n"));
    }

    #[test]
    fn an_uncertain_effect_ends_with_the_commands_that_settle_it() {
        let mut ended = ended(TaskState::Blocked, Exit::NeedsPerson);
        ended.task.holds = vec![samples::uncertain("pay")];
        let resume = "standfast run --resume t2c-81hx0q0000000";
        let lines = ended.reasons("", Some(resume), &terminal(100));
        insta::assert_snapshot!(lines.join("\n"));
    }

    #[test]
    fn a_failure_names_its_step() {
        let mut ended = ended(TaskState::Failed, Exit::Failed);
        let mut failure = samples::failure("permanent", "exit code 2\u{1b}");
        failure.step = Some("pay".into());
        ended.task.failure = Some(failure);
        let lines = ended.reasons("", None, &terminal(80));
        assert_eq!(lines, ["  step `pay`: exit code 2␛ (permanent)"]);
    }

    #[test]
    fn artifacts_and_side_effects_are_listed() {
        let effect = ConfirmedEffect {
            step: "publish".into(),
            name: "main".into(),
            target: Some("published/".into()),
            at: String::new(),
            receipt: None,
            can_be_undone: true,
            undone_at: None,
            sent_by: None,
        };
        let undone = ConfirmedEffect { undone_at: Some(String::new()), ..effect.clone() };
        assert_eq!(
            leftover_lines(&[Path::new("./.standfast/artifacts/t/N.md")], &[effect, undone]),
            [
                "  artifact  ./.standfast/artifacts/t/N.md",
                "  effect    publish → published/",
                "  undone    publish → published/",
            ]
        );
    }
}

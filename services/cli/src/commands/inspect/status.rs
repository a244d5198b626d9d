//! `standfast status`: a short summary of one task.

use clap::Args;
use serde_json::json;
use standfast_protocol::results::TaskResult;
use standfast_protocol::tasks::{StepCounts, TaskState, TaskView};

use crate::connect::{IfMissing, ServerArgs, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output::{self, OutputStyle};
use crate::show::quantities::when_both;
use crate::show::{results, steps, tasks};
use crate::text;

/// Holds listed in the summary; `explain` has the details.
const HOLDS_SHOWN_MAX: usize = 5;

/// The arguments of `standfast status`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast status t07-4k9v2mq8r5x1c
  standfast status t07-4k9v2mq8r5x1c --json | jq -r .state

Returns immediately, with exit code 0 for a task in any state. To wait for the task, use
`standfast result`. To see all tasks, use `standfast list`.")]
pub struct StatusArgs {
    /// Task ID
    task: String,
    /// Print the task and its result as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerArgs,
}

/// Prints the summary.
pub async fn execute(args: StatusArgs) -> Result<Exit, CliError> {
    let connection = connect(&args.server, IfMissing::Refuse).await?;
    let mut task = connection.client.get(&args.task).await?;
    let latest = task.lineage.as_ref().and_then(|it| it.latest.clone());
    if let Some(latest) = latest.filter(|latest| *latest != task.id) {
        task = connection.client.get(&latest).await?;
    }
    let result = connection.client.result(&task.id).await?;
    let is_idle = connection.embedded.is_some();
    connection.close().await;
    if args.json {
        let mut task = json!(task);
        task["result"] = json!(result);
        output::json(&task)?;
        return Ok(Exit::Completed);
    }
    let server = args.server.arguments();
    output::lines(lines(&task, &result, &server, &OutputStyle::for_stdout()))?;
    if is_idle && !task.state.is_ended() && task.state != TaskState::Blocked {
        output::note(&args.server.idle_note(Some(&task.id)));
    }
    Ok(Exit::Completed)
}

fn lines(task: &TaskView, result: &TaskResult, server: &str, style: &OutputStyle) -> Vec<String> {
    let mut rows = vec![
        ("state", tasks::state_and_reason(task)),
        ("steps", progress(&task.steps)),
        ("created", when_both(&task.created_at, style)),
    ];
    rows.extend(task.ended_at.as_ref().map(|at| ("finished", when_both(at, style))));
    rows.extend(tasks::cost(task).map(|cost| ("cost", cost)));
    rows.extend(result.error.as_ref().map(|error| ("error", error.message.clone())));
    rows.extend(task.holds.iter().take(HOLDS_SHOWN_MAX).map(|hold| {
        let step = hold.step.as_ref().map(|step| format!("step `{step}` · ")).unwrap_or_default();
        ("waiting", format!("{step}{}", steps::hold_text(hold, style)))
    }));
    if let more @ 1.. = task.holds.len().saturating_sub(HOLDS_SHOWN_MAX) {
        rows.push(("", format!("and {more} more")));
    }
    if task.state != TaskState::Completed {
        rows.push(("details", format!("standfast explain {}{server}", task.id)));
    }
    let mut lines = vec![text::plain(&format!("{} · {}", task.id, tasks::title(task, " · ")))];
    lines.extend(rows.iter().map(|(name, value)| format!("  {name:<10}{}", text::plain(value))));
    if result.error.is_none() {
        lines.extend(results::lines(result, server));
    }
    lines
}

/// Counts finished steps. Skipped steps, which include those that a rewind withdrew, are not done.
fn progress(steps: &StepCounts) -> String {
    let done = format!("{} of {} done", steps.succeeded, steps.total.saturating_sub(steps.skipped));
    match steps.skipped {
        0 => done,
        skipped => format!("{done}; {skipped} more skipped or withdrawn"),
    }
}

#[cfg(test)]
mod tests {
    use standfast_protocol::results::ResultStatus;

    use super::*;
    use crate::output::samples::terminal;
    use crate::show::samples;

    #[test]
    fn withdrawn_steps_are_not_done() {
        let steps = StepCounts { total: 9, succeeded: 2, skipped: 6, ..StepCounts::default() };
        assert_eq!(progress(&steps), "2 of 3 done; 6 more skipped or withdrawn");
    }

    #[test]
    fn a_blocked_task_shows_its_hold() {
        let mut task = samples::task("t07-4k9v2mq8r5x1c", TaskState::Blocked);
        task.holds = vec![samples::hold("pay", "failures")];
        let result = TaskResult::new(&task.id, task.state, ResultStatus::Pending);
        insta::assert_snapshot!(lines(&task, &result, " --data d", &terminal(100)).join("\n"));
    }
}

//! `standfast logs`: prints the logs of attempts.

use std::io::Write;
use std::time::Duration;

use clap::Args;
use standfast_protocol::limits::WAIT_MS_MAX;
use standfast_protocol::logs::{LogPage, LogQuery};
use standfast_protocol::steps::{StepState, StepView};
use standfast_sdk::Client;

use crate::commands::control::continuation::note_latest_generation;
use crate::connect::{IfMissing, ServerArgs, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output;
use crate::progress::all_steps;
use crate::show::quantities::bytes;
use crate::text;
use crate::values;

/// How often `--follow` checks whether a suspended function has resumed.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The arguments of `standfast logs`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast logs t07-4k9v2mq8r5x1c
  standfast logs t07-4k9v2mq8r5x1c/draft --follow")]
pub struct LogsArgs {
    /// Task ID, optionally with a step ID
    #[arg(value_name = "TASK[/STEP]")]
    task: String,
    /// Step ID; defaults to all steps that have started
    step: Option<String>,
    /// Attempt number; defaults to the latest, or to all for a function. Requires a step
    #[arg(long, value_name = "N")]
    attempt: Option<u32>,
    /// Stream the log until the attempt or function finishes
    #[arg(long, short)]
    follow: bool,
    /// Print JSON, one log chunk per line
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerArgs,
}

/// Prints the log of one step, or of all started steps.
pub async fn execute(mut args: LogsArgs) -> Result<Exit, CliError> {
    (args.task, args.step) = values::task_and_step(&args.task, args.step)?;
    if args.attempt.is_some() && args.step.is_none() {
        return Err(CliError::usage("--attempt requires a step; specify TASK/STEP"));
    }
    let connection = connect(&args.server, IfMissing::Refuse).await?;
    let reader = LogReader { client: &connection.client, args: &args };
    match &args.step {
        Some(step) if args.attempt.is_some() => reader.show_attempt(step, args.attempt).await?,
        Some(step) => reader.show(&connection.client.step(&args.task, step).await?).await?,
        None => reader.show_all().await?,
    }
    note_latest_generation(&connection.client, &args.task).await;
    connection.close().await;
    Ok(Exit::Completed)
}

fn has_ended(state: StepState) -> bool {
    use StepState::{Cancelled, Failed, Skipped, Succeeded};
    matches!(state, Succeeded | Failed | Skipped | Cancelled)
}

struct LogReader<'a> {
    client: &'a Client,
    args: &'a LogsArgs,
}

impl LogReader<'_> {
    async fn show_all(&self) -> Result<(), CliError> {
        let steps = all_steps(self.client, &self.args.task).await?;
        let mut begun: Vec<&StepView> = steps.iter().filter(|step| step.attempt > 0).collect();
        if begun.is_empty() {
            output::note("no steps have started");
        }
        // Running ones last: with `--follow` the others would never be reached.
        let is_followed = |step: &StepView| step.function && self.args.follow;
        begun.sort_by_key(|step| (is_followed(step), step.state == StepState::Running));
        for step in begun {
            if !self.args.json {
                let (id, attempt) = (text::plain(&step.id), step.attempt);
                output::line(&match step.function {
                    true => format!("── {id} ──"),
                    false => format!("── {id}, attempt {attempt} ──"),
                })?;
            }
            self.show(step).await?;
        }
        Ok(())
    }

    /// A function continues in a new attempt after each suspension, so its log spans all of them.
    async fn show(&self, step: &StepView) -> Result<(), CliError> {
        if !step.function {
            return self.show_attempt(&step.id, None).await;
        }
        let (mut attempt, mut last) = (1, step.attempt);
        let mut is_open = !has_ended(step.state);
        while attempt <= last || (is_open && self.args.follow) {
            if attempt <= last {
                self.show_attempt(&step.id, Some(attempt)).await?;
                attempt += 1;
                continue;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            let current = self.client.step(&self.args.task, &step.id).await?;
            (last, is_open) = (current.attempt, !has_ended(current.state));
        }
        Ok(())
    }

    async fn show_attempt(&self, step: &str, attempt: Option<u32>) -> Result<(), CliError> {
        let mut query =
            LogQuery { attempt, offset: Some(0), wait_ms: self.args.follow.then_some(WAIT_MS_MAX) };
        loop {
            let page = self.client.log(&self.args.task, step, &query).await?;
            self.print(&page)?;
            let more = !page.text.is_empty() || self.args.follow;
            if page.ended || !more {
                return Ok(());
            }
            // Pin the attempt, so that following ends with it. Attempt 0 means that it has not
            // started.
            query.attempt = query.attempt.or((page.attempt > 0).then_some(page.attempt));
            query.offset = Some(page.next_offset);
        }
    }

    fn print(&self, page: &LogPage) -> Result<(), CliError> {
        if self.args.json {
            return output::json_line(page);
        }
        if page.dropped_bytes > 0 {
            let size = bytes(page.dropped_bytes);
            output::line(&format!("… {size} truncated …"))?;
        }
        let mut out = std::io::stdout().lock();
        out.write_all(text::plain_lines(&page.text).as_bytes())?;
        Ok(out.flush()?)
    }
}

//! `standfast stop`: stops a task for good, or all that match a filter; or says what a stop would
//! do or has done.

use clap::Args;
use standfast_protocol::stops::StopPlanQuery;
use standfast_protocol::tasks::{StopMode, StopRequest, StopResponse, TaskState};
use standfast_sdk::Client;

use super::bulk;
use super::stop_many::{self, BulkStopOptions};
use crate::commands::inspect::list::FilterArgs;
use crate::connect::{IfMissing, ServerArgs, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output::{self, OutputStyle};
use crate::show::stops;
use crate::text;

/// What may be typed.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast stop t07-4k9v2mq8r5x1c --reason \"wrong branch\"
  standfast stop t07-4k9v2mq8r5x1c --preview --mode undo
  standfast stop t07-4k9v2mq8r5x1c --mode undo --digest 41c7d09ab2f3
  standfast stop t07-4k9v2mq8r5x1c --report
  standfast stop --state queued --label team=tools --count
  standfast stop --state queued --label team=tools --reason \"wrong branch\"
  standfast stop --waiting failures --older 2d

A stop of one task asks nothing: it is stored at once. To look first, use --preview, and stop by
the digest that it shows: if the task has moved since, nothing is stopped and the new plan is
shown. A stop by filters counts first and asks.")]
pub struct StopArgs {
    /// The task's id; without it, filters say which tasks
    task: Option<String>,
    /// Nothing new starts; halt: running attempts are told to end; drain: they may finish;
    /// undo: as halt, then what has landed is undone, the last first
    #[arg(long, value_parser = mode, default_value = "halt")]
    mode: StopMode,
    /// Show what a stop of this mode would do; stop nothing
    #[arg(long, requires = "task", conflicts_with_all = ["report", "digest", "reason"])]
    preview: bool,
    /// Stop only by the plan with this digest, whole or its first 8 digits or more
    #[arg(long, requires = "task", conflicts_with = "report")]
    digest: Option<String>,
    /// Show what the stop came to, item by item; stop nothing
    #[arg(long, requires = "task", conflicts_with_all = ["reason", "mode"])]
    report: bool,
    /// Why, for the history
    #[arg(long)]
    reason: Option<String>,
    /// With filters: only say how many tasks would be stopped
    #[arg(long, conflicts_with = "task")]
    count: bool,
    /// With filters: stop them without asking
    #[arg(long, conflicts_with = "task")]
    yes: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    filter: FilterArgs,
    #[command(flatten)]
    server: ServerArgs,
}

fn mode(word: &str) -> Result<StopMode, String> {
    StopMode::parse(word).ok_or_else(|| "expected `halt`, `drain` or `undo`".to_owned())
}

/// Stops the task, twice is once; or looks at what that would do or has done.
pub async fn execute(args: StopArgs) -> Result<Exit, CliError> {
    let filter = bulk::filter(args.filter);
    let Some(task) = args.task else {
        let StopArgs { mode, reason, count, yes, json, server: place, .. } = args;
        let how = BulkStopOptions { mode, reason, count, yes, json };
        return stop_many::execute(filter, how, &place).await;
    };
    if !filter.is_empty() {
        return Err(CliError::usage("name a task or filters, not both"));
    }
    let connection = connect(&args.server, IfMissing::Refuse).await?;
    if args.preview || args.report {
        let look = (!args.report).then_some(args.mode);
        let shown = show_stop_plan(&connection.client, &task, look, args.json, &args.server).await;
        connection.close().await;
        return shown;
    }
    let request = StopRequest { mode: args.mode, reason: args.reason, digest: args.digest };
    let stopped = connection.client.stop(&task, &request).await?;
    let works = connection.embedded.is_none();
    connection.close().await;
    match args.json {
        true => output::json(&stopped)?,
        false => print(&stopped, works, &args.server.arguments())?,
    }
    Ok(Exit::Completed)
}

/// Shows what a stop of a mode would do; without one, what the stop came to.
async fn show_stop_plan(
    client: &Client,
    task: &str,
    preview: Option<StopMode>,
    json: bool,
    place: &ServerArgs,
) -> Result<Exit, CliError> {
    let place = place.arguments();
    let show =
        |text: &[String]| output::lines(stops::lines(text, &place, &OutputStyle::for_stdout()));
    if let Some(mode) = preview {
        let plan = client.stop_plan(task, &StopPlanQuery { mode }).await?;
        match json {
            true => output::json(&plan)?,
            false => show(&plan.text)?,
        }
    } else {
        let settlement = client.settlement(task).await?;
        match json {
            true => output::json(&settlement)?,
            false => show(&settlement.text)?,
        }
    }
    Ok(Exit::Completed)
}

fn print(stopped: &StopResponse, works: bool, place: &str) -> Result<(), CliError> {
    let by = text::plain(&stopped.stop.by);
    let (id, state) = (text::plain(&stopped.id), stopped.state);
    let mode = text::plain(&stopped.stop.mode);
    output::line(&format!(
        "task {id} is {state}, stopped by {by} at {} ({mode})",
        stopped.stop.at
    ))?;
    output::note(&format!("what it comes to: standfast stop {id} --report{place}"));
    if !works && state == TaskState::Cancelling {
        let command = format!("standfast run --resume {id}{place}");
        output::note(&format!("what must still run at its end runs with: {command}"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_modes_are_refused_by_name() {
        for known in StopMode::ALL {
            assert_eq!(mode(known.as_str()), Ok(known));
        }
        assert!(mode("kill").unwrap_err().contains("`undo`"));
    }
}

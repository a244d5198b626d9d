//! `standfast cancel` and `standfast stop`: cancel tasks, preview a cancellation or report on one.

use clap::Args;
use standfast_protocol::stops::StopPlanQuery;
use standfast_protocol::tasks::{StopMode, StopRequest, StopResponse, TaskState};
use standfast_sdk::Client;

use super::bulk;
use super::continuation::name_successor;
use super::stop_many::{self, BulkStopOptions};
use crate::commands::inspect::list::FilterArgs;
use crate::connect::{IfMissing, ServerArgs, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output::{self, OutputStyle};
use crate::show::stops;
use crate::text;

/// The arguments of `standfast stop`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast cancel t07-4k9v2mq8r5x1c --reason \"wrong branch\"
  standfast cancel t07-4k9v2mq8r5x1c --preview --mode undo
  standfast cancel t07-4k9v2mq8r5x1c --mode undo --digest 41c7d09ab2f3
  standfast cancel t07-4k9v2mq8r5x1c --report
  standfast cancel --state queued --label team=tools --count
  standfast cancel --state queued --label team=tools --reason \"wrong branch\"
  standfast cancel --waiting failures --older 2d

Cancellation is permanent. A single task is cancelled immediately, without confirmation. To check
first, use --preview and then pass its digest: if the task has changed since, it is not cancelled.
With filters, the command shows a count and asks for confirmation.")]
pub struct StopArgs {
    /// Task ID. Omit to use filters
    task: Option<String>,
    /// halt: interrupt running attempts. drain: let them finish. undo: interrupt them, then undo
    /// completed side effects in reverse order
    #[arg(long, value_parser = mode, default_value = "halt")]
    mode: StopMode,
    /// Show what cancelling would do, without changing anything
    #[arg(long, requires = "task", conflicts_with_all = ["report", "digest", "reason"])]
    preview: bool,
    /// The digest (checksum) printed by --preview, at least 8 characters. Fails if the preview has
    /// changed
    #[arg(long, requires = "task", conflicts_with = "report")]
    digest: Option<String>,
    /// Show the outcome of an earlier cancellation
    #[arg(long, requires = "task", conflicts_with_all = ["reason", "mode"])]
    report: bool,
    /// Reason to record in the task's history
    #[arg(long)]
    reason: Option<String>,
    /// With filters: count the matching tasks without changing them
    #[arg(long, conflicts_with = "task")]
    count: bool,
    /// With filters: skip confirmation
    #[arg(long, short)]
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

/// Cancels the task, or shows a preview or report. Idempotent.
pub async fn execute(args: StopArgs) -> Result<Exit, CliError> {
    let filter = bulk::filter(args.filter);
    let Some(task) = args.task else {
        let StopArgs { mode, reason, count, yes, json, server: place, .. } = args;
        let how = BulkStopOptions { mode, reason, count, yes, json };
        return stop_many::execute(filter, how, &place).await;
    };
    if !filter.is_empty() {
        return Err(CliError::usage("specify a task ID or filters, not both"));
    }
    let connection = connect(&args.server, IfMissing::Refuse).await?;
    if args.preview || args.report {
        let look = (!args.report).then_some(args.mode);
        let shown = show_stop_plan(&connection.client, &task, look, args.json, &args.server).await;
        connection.close().await;
        return shown;
    }
    let request = StopRequest { mode: args.mode, reason: args.reason, digest: args.digest };
    let stopped = connection.client.stop(&task, &request).await;
    let stopped = name_successor(&connection.client, &task, stopped).await?;
    let works = connection.embedded.is_none();
    connection.close().await;
    match args.json {
        true => output::json(&stopped)?,
        false => print(&stopped, works, &args.server.arguments())?,
    }
    Ok(Exit::Completed)
}

/// Prints the preview for a mode or, without one, the cancellation report.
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
        "task {id} is {state}, requested by {by} at {} ({mode})",
        stopped.stop.at
    ))?;
    output::note(&format!("for details: standfast cancel {id} --report{place}"));
    if !works && state == TaskState::Cancelling {
        let command = format!("standfast run --resume {id}{place}");
        output::note(&format!("to run its cleanup steps: {command}"));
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

//! `standfast schedule`: starts tasks by the clock.

use std::io::IsTerminal;

use clap::{Args, Subcommand};
use standfast_protocol::schedules::{BackfillRequest, ScheduleView, ScheduledRun};

use super::definition::{DefinitionArgs, ListArgs, NameArgs, deleted};
use crate::connect::{IfMissing, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output::{self, OutputStyle};
use crate::show::table::Table;
use crate::{confirm, text};

/// The arguments of `standfast schedule`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast schedule apply nightly --cron '0 3 * * *' --timezone Europe/Berlin --function report
  standfast schedule apply sync --every 15m --plan sync.yaml
  standfast schedule list
  standfast schedule backfill nightly --from 2026-11-01 --to 2026-11-08
  standfast list --label schedule=nightly

Runs have the permissions of the token that last applied the schedule. They are started by
`standfast scheduler` or `standfast dev`.")]
pub struct ScheduleArgs {
    #[command(subcommand)]
    command: ScheduleCommand,
}

#[derive(Debug, Subcommand)]
enum ScheduleCommand {
    /// Show the next five run times, then create or replace a schedule
    Apply(Box<ApplyArgs>),
    /// List schedules with their next and last runs
    List(ListArgs),
    /// Pause a schedule
    Pause(NameArgs),
    /// Resume a schedule, without starting the runs that it missed
    Resume(NameArgs),
    /// Start a run now, and print its task ID
    Trigger(NameArgs),
    /// Start the runs of a past range that do not exist yet
    Backfill(BackfillArgs),
    /// Delete a schedule. Its tasks continue
    Delete(NameArgs),
}

#[derive(Args, Debug)]
struct ApplyArgs {
    #[command(flatten)]
    definition: DefinitionArgs,
    /// Cron expression: minute, hour, day, month and weekday
    #[arg(long, value_name = "EXPRESSION", conflicts_with = "every")]
    cron: Option<String>,
    /// Interval, such as 15m
    #[arg(long, value_name = "DURATION")]
    every: Option<String>,
    /// IANA time zone, such as Europe/Berlin. Defaults to UTC
    #[arg(long, value_name = "ZONE")]
    timezone: Option<String>,
    /// What to do while the previous run is unfinished: skip (default), queue, replace or allow
    #[arg(long, value_name = "POLICY")]
    overlap: Option<String>,
    /// Which missed runs to start: none, latest (default) or all
    #[arg(long, value_name = "POLICY")]
    catch_up: Option<String>,
    /// Maximum delay to add to each run
    #[arg(long, value_name = "DURATION")]
    jitter: Option<String>,
    /// Queue of the function; required if several named apps define it
    #[arg(long)]
    queue: Option<String>,
    /// Show the next run times without saving
    #[arg(long)]
    preview: bool,
    /// Save without asking. Implied when standard input is not a terminal
    #[arg(long, short)]
    yes: bool,
}

#[derive(Args, Debug)]
struct BackfillArgs {
    #[command(flatten)]
    schedule: NameArgs,
    /// Start of the range, inclusive: a date or time, by default in the schedule's zone
    #[arg(long, value_name = "TIME")]
    from: String,
    /// End of the range, exclusive. Defaults to now
    #[arg(long, value_name = "TIME")]
    to: Option<String>,
}

/// Runs the subcommand.
pub async fn execute(args: ScheduleArgs) -> Result<Exit, CliError> {
    match args.command {
        ScheduleCommand::Apply(args) => apply(*args).await,
        ScheduleCommand::List(args) => list(args).await,
        ScheduleCommand::Pause(args) => set_paused(args, true).await,
        ScheduleCommand::Resume(args) => set_paused(args, false).await,
        ScheduleCommand::Trigger(args) => trigger(args).await,
        ScheduleCommand::Backfill(args) => backfill(args).await,
        ScheduleCommand::Delete(args) => {
            let connection = connect(&args.server, IfMissing::Refuse).await?;
            let existed = connection.client.delete_schedule(&args.name).await?;
            connection.close().await;
            deleted("schedule", &args.name, existed)
        }
    }
}

async fn apply(args: ApplyArgs) -> Result<Exit, CliError> {
    let DefinitionArgs { name, json, server, .. } = &args.definition;
    let definition = args.definition.read(&[
        ("cron", &args.cron),
        ("every", &args.every),
        ("timezone", &args.timezone),
        ("overlap", &args.overlap),
        ("catch_up", &args.catch_up),
        ("jitter", &args.jitter),
        ("queue", &args.queue),
    ])?;
    let connection = connect(server, IfMissing::Create).await?;
    let mut schedule = connection.client.preview_schedule(name, &definition).await?;
    schedule.warnings.iter().for_each(|it| output::note(&format!("warning: {}", text::plain(it))));
    if !json {
        let heading = match schedule.paused {
            true => "is paused".to_owned(),
            false => format!("next starts `{}` at", schedule.starts),
        };
        output::line(&format!("schedule `{}` ({}) {heading}", schedule.name, timing(&schedule)))?;
        output::lines(schedule.next_runs.iter().map(|time| format!("  {time}")))?;
    }
    let asks = !args.yes && !json && std::io::stdin().is_terminal();
    let saves = !args.preview && (!asks || confirm::ask("Save it?", "pass --yes")?);
    if saves {
        schedule = connection.client.apply_schedule(name, &definition).await?;
    }
    connection.close().await;
    match json {
        true => output::json(&schedule)?,
        false => output::line(if saves { "saved" } else { "not saved" })?,
    }
    Ok(Exit::Completed)
}

fn timing(ScheduleView { definition, .. }: &ScheduleView) -> String {
    match (&definition.cron, &definition.every, &definition.timezone) {
        (Some(cron), _, Some(zone)) => text::plain(&format!("{cron} {zone}")),
        (_, every, _) => format!("every {}", every.as_deref().unwrap_or_default()),
    }
}

async fn list(args: ListArgs) -> Result<Exit, CliError> {
    let connection = connect(&args.server, IfMissing::Refuse).await?;
    let all = connection.client.schedules().await?;
    connection.close().await;
    if args.json {
        output::json(&all)?;
        return Ok(Exit::Completed);
    }
    if all.schedules.is_empty() {
        output::note("no schedules");
    }
    let columns = [
        ("SCHEDULE", 40),
        ("STARTS", 40),
        ("TIMING", 60),
        ("NEXT RUN", 25),
        ("LAST RUN", usize::MAX),
    ];
    let mut table = Table::new(&columns);
    for schedule in &all.schedules {
        let idle = if schedule.paused { "paused" } else { "never" };
        let next = schedule.next_runs.first().cloned().unwrap_or_else(|| idle.to_owned());
        let last = schedule.last_run.as_ref().map(describe).unwrap_or_default();
        table.row(vec![
            schedule.name.clone(),
            schedule.starts.clone(),
            timing(schedule),
            next,
            last,
        ]);
    }
    output::lines(table.lines(&OutputStyle::for_stdout()))?;
    Ok(Exit::Completed)
}

fn describe(run: &ScheduledRun) -> String {
    let detail = text::plain(run.task.as_deref().or(run.error.as_deref()).unwrap_or_default());
    match run.outcome.as_str() {
        "started" => format!("{} {detail}", run.time),
        "skipped" => format!("{} skipped, because {detail} was unfinished", run.time),
        _ => format!("{} failed to start: {detail}", run.time),
    }
}

async fn set_paused(args: NameArgs, paused: bool) -> Result<Exit, CliError> {
    let connection = connect(&args.server, IfMissing::Refuse).await?;
    let schedule = connection.client.set_schedule_paused(&args.name, paused).await?;
    connection.close().await;
    let state = schedule
        .next_runs
        .first()
        .map_or("is paused".to_owned(), |at| format!("next runs at {at}"));
    output::line(&format!("schedule `{}` {state}", schedule.name))?;
    Ok(Exit::Completed)
}

async fn trigger(args: NameArgs) -> Result<Exit, CliError> {
    let connection = connect(&args.server, IfMissing::Refuse).await?;
    let run = connection.client.trigger_schedule(&args.name).await?;
    connection.close().await;
    match &run.task {
        Some(task) if run.outcome == "started" => output::line(task)?,
        _ => return Err(CliError::new(format!("run of {}", describe(&run)))),
    }
    Ok(Exit::Completed)
}

async fn backfill(args: BackfillArgs) -> Result<Exit, CliError> {
    let mut range = BackfillRequest::default();
    (range.from, range.to) = (args.from, args.to);
    let connection = connect(&args.schedule.server, IfMissing::Refuse).await?;
    let runs = connection.client.backfill_schedule(&args.schedule.name, &range).await?.runs;
    connection.close().await;
    if runs.is_empty() {
        output::note("the schedule has no run in this range");
    }
    output::lines(runs.iter().map(describe))?;
    match runs.iter().filter(|run| run.outcome != "started").count() {
        0 => Ok(Exit::Completed),
        count => Err(CliError::new(format!("{count} of {} runs did not start", runs.len()))),
    }
}

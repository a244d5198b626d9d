//! `standfast events`: prints or streams a task's event history.

use clap::Args;
use standfast_protocol::events::{EventQuery, EventView};
use standfast_protocol::limits::PAGE_LIMIT_MAX;
use standfast_sdk::Client;

use crate::commands::control::continuation::note_latest_generation;
use crate::connect::{IfMissing, ServerArgs, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output::{self, OutputStyle};
use crate::show::events;

/// The arguments of `standfast events`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast events t07-4k9v2mq8r5x1c --follow
  standfast events t07-4k9v2mq8r5x1c --after 12 --json")]
pub struct EventsArgs {
    /// Task ID
    task: String,
    /// Stream new events until the task finishes
    #[arg(long, short)]
    follow: bool,
    /// Start after this event number
    #[arg(long, value_name = "NUMBER")]
    after: Option<u64>,
    /// Print JSON, one event per line
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerArgs,
}

/// Prints the history. With `--follow`, reconnects without losing events.
pub async fn execute(args: EventsArgs) -> Result<Exit, CliError> {
    let connection = connect(&args.server, IfMissing::Refuse).await?;
    let after = args.after.map(|number| number.to_string());
    if args.follow {
        let mut events = connection.client.events(&args.task, after);
        while let Some(event) = events.next().await? {
            print(&event, args.json)?;
        }
    } else {
        once(&connection.client, &args.task, after, args.json).await?;
    }
    note_latest_generation(&connection.client, &args.task).await;
    connection.close().await;
    Ok(Exit::Completed)
}

/// Prints the events recorded so far.
async fn once(
    client: &Client,
    task: &str,
    mut after: Option<String>,
    json: bool,
) -> Result<(), CliError> {
    loop {
        let limit = Some(PAGE_LIMIT_MAX);
        let query = EventQuery { after: after.take(), limit, ..EventQuery::default() };
        let page = client.event_page(task, &query).await?;
        for event in &page.events {
            print(event, json)?;
        }
        if page.ended || page.events.is_empty() {
            return Ok(());
        }
        after = Some(page.next);
    }
}

fn print(event: &EventView, json: bool) -> Result<(), CliError> {
    match json {
        true => output::json_line(event),
        false => output::line(&events::line(event, &OutputStyle::for_stdout())),
    }
}

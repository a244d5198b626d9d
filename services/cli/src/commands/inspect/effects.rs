//! `standfast effects`: lists a task's side effects.

use clap::Args;
use standfast_protocol::limits::PAGE_LIMIT_MAX;
use standfast_protocol::task_effects::{EffectPage, EffectQuery, EffectView};
use standfast_sdk::Client;

use crate::commands::control::continuation::note_latest_generation;
use crate::connect::{IfMissing, ServerArgs, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output::{self, OutputStyle};
use crate::show::effects;

/// The arguments of `standfast effects`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast effects t2c-81hx0qm4z6w3e
  standfast effects t2c-81hx0qm4z6w3e --json

Symbols: ? outcome unknown, ▸ in flight, ✓ happened, - did not happen. Side effects with an unknown
outcome are listed first, with the commands that resolve them. An effect that a later call has
resent under the same key is listed only under that call, which may be in another task.")]
pub struct EffectsArgs {
    /// Task ID
    task: String,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerArgs,
}

/// Lists every effect.
pub async fn execute(args: EffectsArgs) -> Result<Exit, CliError> {
    let connection = connect(&args.server, IfMissing::Refuse).await?;
    let all = all_effects(&connection.client, &args.task).await?;
    let children = match args.json {
        true => None,
        false => connection.client.explain(&args.task).await?.below,
    };
    note_latest_generation(&connection.client, &args.task).await;
    connection.close().await;
    match args.json {
        true => output::json(&EffectPage { effects: all, next_cursor: None })?,
        false => {
            let place = args.server.arguments();
            output::lines(effects::lines(&all, &place, &OutputStyle::for_stdout()))?;
            output::lines(children.map(|it| effects::children_line(&args.task, &it, &place)))?;
        }
    }
    Ok(Exit::Completed)
}

/// Reads every effect of a task, page by page, in the order of the plan.
async fn all_effects(client: &Client, task: &str) -> Result<Vec<EffectView>, CliError> {
    let mut query = EffectQuery { limit: Some(PAGE_LIMIT_MAX), cursor: None };
    let mut effects = Vec::new();
    loop {
        let page = client.effects(task, &query).await?;
        effects.extend(page.effects);
        if page.next_cursor.is_none() {
            return Ok(effects);
        }
        query.cursor = page.next_cursor;
    }
}

//! `standfast signal`: sends a signal to waiting tasks.

use clap::Args;
use standfast_protocol::signals::SignalRequest;

use super::continuation::name_successor;
use crate::connect::{IfMissing, ServerArgs, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output;
use crate::text;
use crate::values;

/// The arguments of `standfast signal`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast signal paid --key order-4711 --payload '{\"cents\": 800}'
  standfast signal paid --task t07-4k9v2mq8r5x1c

Without --task, the signal goes to all tasks that are currently waiting for it. With --task, it is
buffered until a step of that task waits for it.")]
pub struct SignalArgs {
    /// Signal name
    name: String,
    /// Correlation key, such as an order number
    #[arg(long)]
    key: Option<String>,
    /// Payload, which becomes the output of the waiting step
    #[arg(long, value_name = "JSON")]
    payload: Option<String>,
    /// Send the signal to this task only
    #[arg(long)]
    task: Option<String>,
    /// Deduplication ID
    #[arg(long)]
    id: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerArgs,
}

/// Sends the signal and lists its recipients.
pub async fn execute(args: SignalArgs) -> Result<Exit, CliError> {
    let payload = args.payload.as_deref().map(|text| values::json("payload", text));
    let signal = SignalRequest {
        name: args.name,
        key: args.key,
        id: args.id,
        payload: payload.transpose()?,
    };
    let connection = connect(&args.server, IfMissing::Refuse).await?;
    let lines = match &args.task {
        Some(task) => {
            let told = connection.client.signal(task, &signal).await;
            let told = name_successor(&connection.client, task, told).await?;
            match args.json {
                true => return output::json(&told).map(|()| Exit::Completed),
                false => {
                    let outcome = match told.became.as_str() {
                        "taken" => "delivered to",
                        "kept" => "buffered for",
                        _ => "already received by",
                    };
                    vec![format!("{outcome} {}", text::plain(&told.task))]
                }
            }
        }
        None => {
            let told = connection.client.signal_all(&signal).await?;
            match args.json {
                true => return output::json(&told).map(|()| Exit::Completed),
                false => told.tasks.iter().map(|task| format!("delivered to {task}")).collect(),
            }
        }
    };
    connection.close().await;
    output::lines(lines)?;
    Ok(Exit::Completed)
}

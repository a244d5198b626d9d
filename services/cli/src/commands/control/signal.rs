//! `standfast signal`: tells tasks what they wait for.

use clap::Args;
use standfast_domain::json::{JsonLimits, read};
use standfast_protocol::signals::SignalRequest;

use crate::connect::{IfMissing, ServerArgs, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output;
use crate::text;

/// What may be typed.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast signal paid --key order-4711 --payload '{\"cents\": 800}'
  standfast signal paid --task t07-4k9v2mq8r5x1c

Without --task it reaches all tasks that wait for it now. A task that is named keeps it until one of
its steps waits for it.")]
pub struct SignalArgs {
    /// The signal's name, as in the plan
    name: String,
    /// What it is about
    #[arg(long)]
    key: Option<String>,
    /// What it says, as JSON: the output of the step that waits for it
    #[arg(long, value_name = "JSON")]
    payload: Option<String>,
    /// Only this task
    #[arg(long)]
    task: Option<String>,
    /// By what it is known if it is sent again
    #[arg(long)]
    id: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerArgs,
}

/// Sends the signal and says who has taken it.
pub async fn execute(args: SignalArgs) -> Result<Exit, CliError> {
    let payload = args.payload.as_deref().map(|text| {
        read(text.as_bytes(), JsonLimits::OUTPUT_INLINE).map_err(|faults| {
            let faults = faults.into_iter().map(|fault| (fault.pointer, fault.message));
            CliError::usage("the payload is not acceptable JSON").with_faults(faults)
        })
    });
    let signal = SignalRequest {
        name: args.name,
        key: args.key,
        id: args.id,
        payload: payload.transpose()?,
    };
    let connection = connect(&args.server, IfMissing::Refuse).await?;
    let lines = match &args.task {
        Some(task) => {
            let told = connection.client.signal(task, &signal).await?;
            match args.json {
                true => return output::json(&told).map(|()| Exit::Completed),
                false => {
                    vec![format!("{} by {}", text::plain(&told.became), text::plain(&told.task))]
                }
            }
        }
        None => {
            let told = connection.client.signal_all(&signal).await?;
            match args.json {
                true => return output::json(&told).map(|()| Exit::Completed),
                false => told.tasks.iter().map(|task| format!("taken by {task}")).collect(),
            }
        }
    };
    connection.close().await;
    output::lines(lines)?;
    Ok(Exit::Completed)
}

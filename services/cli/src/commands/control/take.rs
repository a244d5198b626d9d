//! `standfast take` and `standfast settle`: complete a step manually.

use clap::Args;
use standfast_protocol::questions::AnswerBody;
use standfast_protocol::taking::TakeRequest;

use super::answer::print_answered;
use crate::connect::{IfMissing, ServerArgs, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output;
use crate::text;
use crate::values::{json, parse_step};

/// The arguments of `standfast take`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast take t07-4k9v2mq8r5x1c/draft --reason \"writing it manually\"
  standfast settle t07-4k9v2mq8r5x1c/draft --output '{\"words\": 120}'

A running attempt is interrupted; any side effects it has already caused stay recorded. To return
the step to the workers, use `standfast answer TASK/STEP retry`.")]
pub struct TakeArgs {
    /// Task ID and step ID
    #[arg(value_name = "TASK/STEP", value_parser = parse_step)]
    step: (String, String),
    /// Reason to record in the task's history
    #[arg(long)]
    reason: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerArgs,
}

/// The arguments of `standfast settle`.
#[derive(Args, Debug)]
#[command(after_help = "\
Example:
  standfast settle t07-4k9v2mq8r5x1c/draft --output '{\"words\": 120}' --note \"by hand\"

The step must have been taken over with `standfast take`, or be blocked after its last retry.
Equivalent to `standfast answer TASK/STEP respond --input JSON`.")]
pub struct SettleArgs {
    /// Task ID and step ID
    #[arg(value_name = "TASK/STEP", value_parser = parse_step)]
    step: (String, String),
    /// The step's output, passed to the steps that depend on it
    #[arg(long, value_name = "JSON")]
    output: String,
    /// Reason to record in the task's history
    #[arg(long)]
    note: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerArgs,
}

/// Takes a step. Idempotent.
pub async fn take(args: TakeArgs) -> Result<Exit, CliError> {
    let connection = connect(&args.server, IfMissing::Refuse).await?;
    let (task, step) = &args.step;
    let taken = connection.client.take(task, step, &TakeRequest { reason: args.reason }).await?;
    connection.close().await;
    if args.json {
        output::json(&taken)?;
        return Ok(Exit::Completed);
    }
    let (task, step) = (text::plain(&taken.task), text::plain(&taken.step));
    output::line(&format!("took over step `{step}`; the task is {}", taken.state))?;
    let server = args.server.arguments();
    output::note(&format!("to finish: standfast settle {task}/{step} --output '{{…}}'{server}"));
    Ok(Exit::Completed)
}

/// Completes a step with the given output.
pub async fn settle(args: SettleArgs) -> Result<Exit, CliError> {
    let request = AnswerBody {
        answer: "respond".to_owned(),
        note: args.note,
        input: Some(json("output", &args.output)?),
        ..AnswerBody::default()
    };
    let connection = connect(&args.server, IfMissing::Refuse).await?;
    let (task, step) = &args.step;
    let answered = connection.client.respond(task, Some(step), &request).await?;
    let works = connection.embedded.is_none();
    connection.close().await;
    print_answered(&answered, args.json, works, &args.server)
}

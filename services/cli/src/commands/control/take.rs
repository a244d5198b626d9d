//! `standfast take` and `standfast settle`: a person does a step instead of a worker.

use clap::Args;
use standfast_protocol::questions::AnswerBody;
use standfast_protocol::taking::TakeRequest;

use super::answer::{json, print_answered};
use super::attempt::parse_step;
use crate::connect::{IfMissing, ServerArgs, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output;
use crate::text;

/// What may be typed to take a step.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast take t07-4k9v2mq8r5x1c/draft --reason \"I write it myself\"
  standfast settle t07-4k9v2mq8r5x1c/draft --output '{\"words\": 120}'

A worker that runs the step is told to end. What it has sent meanwhile still counts.
`standfast answer TASK/STEP retry` gives the step back.")]
pub struct TakeArgs {
    /// The step
    #[arg(value_name = "TASK/STEP", value_parser = parse_step)]
    step: (String, String),
    /// Why, for the history
    #[arg(long)]
    reason: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerArgs,
}

/// What may be typed to say what came of a step.
#[derive(Args, Debug)]
#[command(after_help = "\
Example:
  standfast settle t07-4k9v2mq8r5x1c/draft --output '{\"words\": 120}' --note \"by hand\"

For a step that you have taken, or that has failed for good. It is the answer `respond`.")]
pub struct SettleArgs {
    /// The step
    #[arg(value_name = "TASK/STEP", value_parser = parse_step)]
    step: (String, String),
    /// What came of it, as JSON: the steps that need it read this
    #[arg(long, value_name = "JSON")]
    output: String,
    /// Why, for the history
    #[arg(long)]
    note: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerArgs,
}

/// Takes a step; twice is once.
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
    output::line(&format!("step `{step}` is yours, the task is {}", taken.state))?;
    output::note(&format!("when it is done: standfast settle {task}/{step} --output '{{…}}'"));
    Ok(Exit::Completed)
}

/// Settles a step with what a person has done.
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

//! `standfast submit`: submits one plan or a batch.

mod batch;

use clap::Args;
use serde_json::Value;
use standfast_protocol::tasks::{SubmitRequest, SubmitResponse};

use super::submitted::{self, WaitOptions};
use super::warnings;
use crate::connect::{ApiConnection, IfMissing, ServerArgs, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output;
use crate::plan_file::{PlanArgs, PlanFile, Plans};

/// The arguments of `standfast submit`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast submit examples/release-notes.yaml --wait
  standfast submit plan.yaml --key nightly-2026-11-29 --url https://standfast.example
  generate-plans | standfast submit - --batch --key import-2026-11

A plan can also name a durable function, with options that `standfast start` lacks:
  echo '{function: support, input: {ticket: T-42}, deadline: 1h}' | standfast submit - --wait

Submitting the same plan with the same key returns the same task.

A batch is JSON Lines, a JSON array or several YAML documents. Each plan is accepted or rejected
independently, and the task IDs are printed in order. A plan without an `idempotency_key` gets one
from --key and its content, so you can fix rejected plans and submit the whole batch again.
With --wait, each line has the task's result, and the wait continues through approvals.")]
pub struct SubmitArgs {
    #[command(flatten)]
    plan: PlanArgs,
    /// Treat the file as a batch even if it has one plan or none
    #[arg(long)]
    batch: bool,
    /// Wait for the result; the exit code reflects the task's outcome
    #[arg(long)]
    wait: bool,
    /// With --wait: keep waiting if the task is blocked or needs an approval, input or a signal
    #[arg(long, requires = "wait")]
    wait_for_people: bool,
    /// Idempotency key; defaults to the plan's `idempotency_key`, or a generated one
    #[arg(long)]
    key: Option<String>,
    /// Print JSON; for a batch, one line per plan
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerArgs,
}

/// Submits, and with `--wait` follows the task to its end.
pub async fn execute(args: SubmitArgs) -> Result<Exit, CliError> {
    let plans = args.plan.read_many(args.batch)?;
    match &plans {
        Plans::One(file) => warnings::print(file),
        Plans::Batch(batch) => warnings::print_batch(batch),
    }
    let connection = connect(&args.server, IfMissing::Create).await?;
    if args.wait && connection.embedded.is_some() {
        let message =
            format!("cannot wait: no server is running for {}", args.server.data.display());
        let advice = "start `standfast dev` first, or use `standfast run`";
        connection.close().await;
        return Err(CliError::new(message).and(advice));
    }
    let exit = match plans {
        Plans::Batch(plans) => batch::submit(&connection, &args, plans).await?,
        Plans::One(file) => {
            let submitted = submit(&connection, file, args.key.as_deref()).await?;
            match args.wait {
                true => wait(&connection, &args, &submitted).await?,
                false => print_submitted(&connection, &args, &submitted)?,
            }
        }
    };
    connection.close().await;
    Ok(exit)
}

/// Submits a plan under its own key, the one given, or a new one.
pub async fn submit(
    connection: &ApiConnection,
    file: PlanFile,
    key: Option<&str>,
) -> Result<SubmitResponse, CliError> {
    // The plan's own key must be the request's: the server refuses two that differ.
    let of_plan = file.plan.get("idempotency_key").and_then(Value::as_str).map(str::to_owned);
    let key = key.map(str::to_owned).or(of_plan);
    let key = key.unwrap_or_else(|| uuid::Uuid::now_v7().to_string());
    let plan_dir = (connection.loopback && file.names_its_folder()).then_some(file.dir);
    let request = SubmitRequest { plan: file.plan, plan_dir };
    Ok(connection.client.submit_keyed(&request, &key).await?)
}

fn print_submitted(
    connection: &ApiConnection,
    args: &SubmitArgs,
    task: &SubmitResponse,
) -> Result<Exit, CliError> {
    submitted::print(task, &args.server, args.json)?;
    if !args.json && connection.embedded.is_some() && !task.state.is_ended() {
        output::note(&args.server.idle_note(Some(&task.id)));
    }
    Ok(Exit::Completed)
}

async fn wait(
    connection: &ApiConnection,
    args: &SubmitArgs,
    task: &SubmitResponse,
) -> Result<Exit, CliError> {
    let options =
        WaitOptions { server: &args.server, json: args.json, for_people: args.wait_for_people };
    let mut client = connection.client.clone();
    let ended = submitted::follow(&mut client, &task.id, task.created, &options).await?;
    submitted::print_outcome(&ended, &options)
}

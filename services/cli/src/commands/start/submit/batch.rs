//! `standfast submit` with several plans.

use std::collections::HashMap;

use serde_json::json;
use standfast_domain::canonical::digest_hex;
use standfast_protocol::batches::BatchItem;
use standfast_protocol::results::{ResultStatus, TaskResult};
use standfast_protocol::tasks::SubmitResponse;
use standfast_sdk::{Client, Error};

use super::SubmitArgs;
use crate::connect::{ApiConnection, WAIT_RETRY_TIMEOUT};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output;
use crate::plan_file::{self, PlanBatch};
use crate::show::results;

/// Hex digits of a plan's digest in a derived key. A collision would be rejected, not merged.
const DIGEST_CHARS: usize = 24;
/// Errors that are printed in full. A generated batch may repeat one mistake in every plan.
const ERRORS_SHOWN_MAX: usize = 20;

/// Submits the plans and prints one line per task, in order.
pub(super) async fn submit(
    connection: &ApiConnection,
    args: &SubmitArgs,
    PlanBatch { mut items, dir, .. }: PlanBatch,
) -> Result<Exit, CliError> {
    for item in &mut items {
        if connection.loopback && plan_file::uses_plan_dir(&item.plan) {
            item.plan_dir.get_or_insert_with(|| dir.clone());
        }
    }
    if let Some(key) = &args.key {
        derive_keys(&mut items, key);
    }
    let responses = connection.client.submit_batch(items).await;
    output::note(&summary(&responses));
    if connection.embedded.is_some() {
        output::note(&args.server.idle_note(None));
    }
    let client = connection.client.clone().retry_timeout(WAIT_RETRY_TIMEOUT);
    // All waits start now, so that they share requests.
    let waits = responses.iter().map(|response| {
        let task = response.as_ref().ok().filter(|_| args.wait)?.id.clone();
        Some(tokio::spawn(wait(client.clone(), task, args.wait_for_people)))
    });
    let waits: Vec<_> = waits.collect();
    let (mut exit, mut errors) = (Exit::Completed, 0);
    for ((number, response), wait) in (1..).zip(responses).zip(waits) {
        let result = match wait {
            Some(wait) => Some(wait.await.expect("waiting does not panic")?),
            None => None,
        };
        if let (Some(result), Exit::Completed) = (&result, exit) {
            exit = Exit::of_result(result.status);
        }
        match response {
            Ok(submitted) => print_task(args, number, &submitted, result)?,
            Err(error) => {
                errors += 1;
                print_error(args, number, error, errors <= ERRORS_SHOWN_MAX)?;
            }
        }
    }
    if errors > ERRORS_SHOWN_MAX && !args.json {
        output::note(&format!("and {} more; --json lists all", errors - ERRORS_SHOWN_MAX));
    }
    Ok(if errors > 0 { Exit::Error } else { exit })
}

/// Derives missing keys from each plan's content, so that they survive edits to other plans.
fn derive_keys(items: &mut [BatchItem], key: &str) {
    let mut copies = HashMap::<String, u32>::new();
    for item in items {
        if item.idempotency_key.is_none() && item.plan.get("idempotency_key").is_none() {
            let digest = digest_hex(&item.plan);
            let copy = copies.entry(digest.clone()).or_default();
            *copy += 1;
            item.idempotency_key = Some(format!("{key}/{}/{copy}", &digest[..DIGEST_CHARS]));
        }
    }
}

async fn wait(client: Client, task: String, for_people: bool) -> Result<TaskResult, Error> {
    let result = client.task::<()>(&task).wait().await?;
    if !for_people || result.status != ResultStatus::Blocked {
        return Ok(result);
    }
    client.wait(&task).await?;
    client.result(&task).await
}

fn summary(responses: &[Result<SubmitResponse, Error>]) -> String {
    let accepted = responses.iter().flatten().count();
    let created = responses.iter().flatten().filter(|task| task.created).count();
    let (existing, failed) = (accepted - created, responses.len() - accepted);
    format!("{created} created, {existing} already existed, {failed} not accepted")
}

fn print_task(
    args: &SubmitArgs,
    number: usize,
    submitted: &SubmitResponse,
    result: Option<TaskResult>,
) -> Result<(), CliError> {
    if !args.json {
        return output::line(&result.as_ref().map_or_else(|| submitted.id.clone(), results::line));
    }
    let mut line = json!(submitted);
    line["item"] = json!(number);
    if let Some(result) = result {
        (line["state"], line["result"]) = (json!(result.state), json!(result));
    }
    output::json_line(&line)
}

fn print_error(args: &SubmitArgs, number: usize, error: Error, show: bool) -> Result<(), CliError> {
    if args.json {
        let problem = match error {
            Error::Problem(problem) => json!(problem),
            other => json!({ "detail": format!("failed to {other}") }),
        };
        return output::json_line(&json!({ "item": number, "problem": problem }));
    }
    if show {
        let error = CliError::from(error).about(&format!("plan {number}"));
        error.to_lines().iter().for_each(|line| output::note(line));
    }
    Ok(())
}

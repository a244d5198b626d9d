//! `standfast retry`: answers failure holds with `retry`, or rewinds to steps that have failed.
//!
//! The server enforces the guarantees of both operations. This command only chooses between them.

use std::collections::BTreeSet;

use clap::Args;
use serde_json::json;
use standfast_domain::state::hold::HoldReason;
use standfast_protocol::questions::AnswerBody;
use standfast_protocol::steps::{StepState, StepView};
use standfast_protocol::tasks::{TaskState, TaskView};
use standfast_sdk::Client;

use super::approve::open_children;
use super::continuation::latest_target;
use super::remedies::{self, BulkOptions, Remedy};
use super::retry_plan::{RetryPlan, plan_retry};
use super::{bulk, rewind_plan};
use crate::commands::inspect::list::FilterArgs;
use crate::connect::{IfMissing, ServerArgs, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output::{self, OutputStyle};
use crate::progress::all_steps;
use crate::show::holds;
use crate::{confirm, text, values};

/// The arguments of `standfast retry`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast retry t07-4k9v2mq8r5x1c
  standfast retry t07-4k9v2mq8r5x1c/draft --reason \"fixed the API key\"
  standfast retry --waiting failures --kind support --preview

Steps that are blocked after their last attempt get a new set of attempts, also in child tasks. A
failed task is reopened and continues from its failed steps. The command asks for confirmation if
that reruns a step that has succeeded or has caused a side effect.

Recorded side effects are not repeated, and those with an unknown outcome must be resolved with
`standfast answer`. Cancelled tasks stay cancelled. With filters, it shows a preview and asks for
confirmation.")]
pub struct RetryArgs {
    /// Task ID. Add a step ID to retry only that step. Omit to use filters
    #[arg(value_name = "TASK[/STEP]")]
    target: Option<String>,
    /// With filters: show what would be retried, without changing anything
    #[arg(long, conflicts_with_all = ["target", "yes"])]
    preview: bool,
    /// Only holds and failures of this step or call
    #[arg(long, help_heading = "Filters", conflicts_with = "target")]
    step: Option<String>,
    #[command(flatten)]
    filter: FilterArgs,
    /// Reason to record in the task's history
    #[arg(long)]
    reason: Option<String>,
    /// Skip confirmation
    #[arg(long, short)]
    yes: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerArgs,
}

/// Retries the failed steps and prints them.
pub async fn execute(args: RetryArgs) -> Result<Exit, CliError> {
    let filter = bulk::filter(args.filter.clone());
    let Some(target) = bulk::single_target(args.target.as_deref(), &filter)? else {
        let RetryArgs { step, reason, preview, yes, json, server, .. } = args;
        let options = BulkOptions { filter, step, reason, preview, yes, json };
        return remedies::execute(&Remedy::Retry, &options, &server).await;
    };
    let connection = connect(&args.server, IfMissing::Refuse).await?;
    let outcome = retry(&connection.client, target, &args).await;
    let is_idle = connection.embedded.is_some();
    connection.close().await;
    let (task, retried) = outcome?;
    if args.json {
        output::json(&json!({ "id": task.id, "state": task.state, "retried": retried }))?;
        return Ok(Exit::Completed);
    }
    output::lines(retried.iter().map(|step| format!("retrying {}", text::plain(step))))?;
    if task.pause.is_some() {
        let server = args.server.arguments();
        output::note(&format!(
            "the task is paused; to continue: standfast resume {}{server}",
            task.id
        ));
    } else if is_idle && !task.state.is_ended() {
        output::note(&args.server.idle_note(Some(&task.id)));
    }
    Ok(Exit::Completed)
}

/// Returns the task afterwards, and each retried step as `TASK/STEP`.
async fn retry(
    client: &Client,
    target: &str,
    args: &RetryArgs,
) -> Result<(TaskView, Vec<String>), CliError> {
    let target = latest_target(client, target).await;
    let (id, step) = values::split(&target);
    let mut task = client.get(id).await?;
    let step = match step {
        Some("") => return Err(CliError::usage("expected a step ID after `/`")),
        Some(step) => Some(client.step(id, step).await?),
        None => None,
    };
    if let Some(step) = &step {
        task.holds.retain(|hold| hold.step.as_ref() == Some(&step.id));
    }
    let has_failed = match &step {
        _ if is_cancelled(&task) => false,
        Some(step) => step.state == StepState::Failed,
        None => task.state == TaskState::Failed,
    };
    let retried =
        match has_failed || (step.is_none() && has_uncaught_failure(client, &task).await?) {
            true => rewind(client, &target, args).await?,
            false => answer_holds(client, task.clone(), args).await?,
        };
    if retried.is_empty() {
        return Err(nothing_to_retry(&task, step.as_ref(), &args.server.arguments()));
    }
    Ok((client.get(id).await?, retried))
}

/// Returns true if a function is blocked by a failed call. Replaying it would raise the same error.
async fn has_uncaught_failure(client: &Client, task: &TaskView) -> Result<bool, CliError> {
    let holds = task.holds.iter().filter(|hold| hold.reason == HoldReason::Failures.as_str());
    let blocked: Vec<&String> = holds.filter_map(|hold| hold.step.as_ref()).collect();
    if blocked.is_empty() || task.steps.failed == 0 {
        return Ok(false);
    }
    let steps = all_steps(client, &task.id).await?;
    let mut failed = steps.iter().filter(|step| step.state == StepState::Failed);
    Ok(failed.any(|step| step.called_by.as_ref().is_some_and(|by| blocked.contains(&by))))
}

/// Retries the steps that failures have blocked in a task and its descendants.
async fn answer_holds(
    client: &Client,
    root: TaskView,
    args: &RetryArgs,
) -> Result<Vec<String>, CliError> {
    let body = AnswerBody {
        answer: "retry".to_owned(),
        note: args.reason.clone(),
        ..AnswerBody::default()
    };
    let (mut pending, mut retried) = (vec![root], Vec::new());
    while let Some(task) = pending.pop() {
        // A step's second hold mirrors one in a child task, and is answered there.
        let mut seen = BTreeSet::new();
        for hold in &task.holds {
            let Some(step) = hold.step.as_deref().filter(|step| seen.insert(*step)) else {
                continue;
            };
            match HoldReason::parse(&hold.reason) {
                Some(HoldReason::Task) => {
                    for child in open_children(client, &task.id, step).await? {
                        pending.push(client.get(&child).await?);
                    }
                }
                Some(HoldReason::Failures | HoldReason::WorkerDied) if is_cancelled(&task) => {}
                Some(
                    HoldReason::Failures
                    | HoldReason::WorkerDied
                    | HoldReason::UndoFailed
                    | HoldReason::ReplayMismatch,
                ) => {
                    let body = AnswerBody { digest: hold.digest.clone(), ..body.clone() };
                    client.respond(&task.id, Some(step), &body).await.map_err(|error| {
                        let done = retried.iter().map(|step| format!("already retrying {step}"));
                        CliError::from(error).with_fault_lines(done)
                    })?;
                    retried.push(format!("{}/{step}", task.id));
                }
                _ => {}
            }
        }
    }
    Ok(retried)
}

/// Reruns failed steps and their dependents.
async fn rewind(client: &Client, target: &str, args: &RetryArgs) -> Result<Vec<String>, CliError> {
    let (task, step) = values::split(target);
    let RetryPlan { mut request, preview, succeeded } =
        plan_retry(client, task, step, args.reason.clone()).await?;
    let repeats_work =
        preview.steps.iter().chain(&preview.withdrawn).any(|it| succeeded.contains(it));
    if repeats_work || !preview.effects.is_empty() || !preview.cleaned_up.is_empty() {
        rewind_plan::lines(&preview).iter().for_each(|line| output::note(line));
        if !args.yes && !confirm::ask("Rerun these steps?", "to rerun these steps, add --yes")? {
            return Err(CliError::new("nothing was retried"));
        }
    }
    request.digest = preview.digest;
    client.rewind(task, &request).await.map_err(rewind_plan::refusal)?;
    Ok(preview.steps.iter().map(|step| format!("{task}/{step}")).collect())
}

fn is_cancelled(task: &TaskView) -> bool {
    matches!(task.state, TaskState::Cancelling | TaskState::Cancelled)
}

/// Explains why nothing was retried, and suggests the command that applies.
fn nothing_to_retry(task: &TaskView, step: Option<&StepView>, server: &str) -> CliError {
    let id = &task.id;
    if is_cancelled(task) {
        let advice = match task.conversation {
            Some(_) => "to continue its conversation, send another message".to_owned(),
            None => format!("to continue its work in a new task: standfast fork {id}{server}"),
        };
        return CliError::new(format!("task {id} was cancelled and cannot be retried")).and(advice);
    }
    let error = CliError::new(match step {
        Some(step) => format!("nothing to retry: step `{}` has state `{}`", step.id, step.state),
        None => format!("nothing to retry: task {id} is {}", task.state),
    });
    if step.map_or(task.state.is_ended(), |step| step.state == StepState::Succeeded) {
        let step = step.map_or("STEP", |step| &step.id);
        return error
            .and(format!("to rerun a finished step: standfast rewind {id}/{step}{server}"));
    }
    let style = OutputStyle { colour: false, ..OutputStyle::for_stdout() };
    let holds = task.holds.iter().flat_map(|hold| holds::lines(hold, server, &style));
    error.with_fault_lines(holds).and(format!("see: standfast explain {id}{server}"))
}

//! `standfast approve` and `standfast reject`: answer a pending approval.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use standfast_domain::state::hold::HoldReason;
use standfast_protocol::children::ChildQuery;
use standfast_protocol::limits::PAGE_LIMIT_MAX;
use standfast_protocol::questions::{AnswerBody, Question};
use standfast_protocol::tasks::TaskState;
use standfast_sdk::Client;

use super::answer::print_answered;
use super::continuation::latest_target;
use crate::confirm;
use crate::connect::{IfMissing, ServerArgs, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output::{self, OutputStyle};
use crate::show::questions;
use crate::values::split;

/// The search through child tasks ends once it has found this many approvals.
const CANDIDATES_MAX: usize = 20;
/// The poll interval of `--wait`.
const WAIT_INTERVAL: Duration = Duration::from_millis(250);

/// The arguments of `standfast approve`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast approve t07-4k9v2mq8r5x1c
  standfast approve t07-4k9v2mq8r5x1c/publish --digest 9f31c2aa

Shows exactly what would run and asks for confirmation. If that changes in the meantime, the
approval is not accepted. `standfast inbox` lists pending approvals.")]
pub struct ApproveArgs {
    /// The digest (checksum) shown with the request that you reviewed. Skips confirmation, and
    /// fails if the request has changed
    #[arg(long)]
    digest: Option<String>,
    /// Approve the current request without confirmation
    #[arg(long, short)]
    yes: bool,
    /// Also approve all later calls of this tool in the task. Requires `lease.standing`
    #[arg(long)]
    always: bool,
    #[command(flatten)]
    decision: DecisionArgs,
}

/// The arguments of `standfast reject`.
#[derive(Args, Debug)]
#[command(after_help = "\
Example:
  standfast reject t07-4k9v2mq8r5x1c --note \"wrong account\"")]
pub struct RejectArgs {
    #[command(flatten)]
    decision: DecisionArgs,
}

#[derive(Args, Debug)]
struct DecisionArgs {
    /// Task ID. Add the step if the task and its child tasks have several pending approvals
    #[arg(value_name = "TASK[/STEP]")]
    target: String,
    /// Reason to record in the task's history
    #[arg(long)]
    note: Option<String>,
    /// If no approval is pending yet, wait for one
    #[arg(long)]
    wait: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerArgs,
}

/// Shows a request and approves it under its digest.
pub async fn approve(args: ApproveArgs) -> Result<Exit, CliError> {
    let prompt = if args.always { "└ approve this and all later calls?" } else { "└ approve?" };
    let confirmed_digest = |question: &Question| {
        let short = questions::short_digest(question);
        let instead = format!("to approve this request, add --digest {short} or --yes");
        if args.digest.is_none() && !args.yes && !confirm::ask(prompt, instead)? {
            return Err(CliError::new("not approved; the request is still pending"));
        }
        Ok(Some(args.digest.unwrap_or_else(|| question.digest.clone())))
    };
    decide(args.decision, "approve", args.always, confirmed_digest).await
}

/// Shows a request and rejects it.
pub async fn reject(args: RejectArgs) -> Result<Exit, CliError> {
    decide(args.decision, "reject", false, |question| Ok(Some(question.digest.clone()))).await
}

async fn decide(
    args: DecisionArgs,
    answer: &str,
    always: bool,
    digest: impl FnOnce(&Question) -> Result<Option<String>, CliError>,
) -> Result<Exit, CliError> {
    let connection = connect(&args.server, IfMissing::Refuse).await?;
    let client = &connection.client;
    if args.wait && connection.embedded.is_none() {
        wait_for_approval(client, &args.target).await?;
    }
    let target = latest_target(client, &args.target).await;
    let question = find_question(client, &target, &args.server, answer).await?;
    let card = questions::lines(&question, &OutputStyle::for_stdout());
    card.iter().for_each(|line| output::note(line));
    let (answer, digest) = (answer.to_owned(), digest(&question)?);
    let body = AnswerBody { answer, digest, always, note: args.note, ..AnswerBody::default() };
    let answered = client.respond(&question.task, Some(&question.step), &body).await?;
    let has_workers = connection.embedded.is_none();
    connection.close().await;
    print_answered(&answered, args.json, has_workers, &args.server)
}

/// Waits until an approval is pending, or the task is blocked or has ended.
async fn wait_for_approval(client: &Client, target: &str) -> Result<(), CliError> {
    loop {
        let latest = latest_target(client, target).await;
        let (task, step) = split(&latest);
        let state = client.get(task).await?.state;
        let is_pending = match step.filter(|step| !step.is_empty()) {
            Some(step) => client.question(task, step).await.is_ok(),
            None => !pending_approvals(client, vec![task.to_owned()]).await?.is_empty(),
        };
        let has_ended = state.is_ended() && latest_target(client, target).await == latest;
        if is_pending || state == TaskState::Blocked || has_ended {
            return Ok(());
        }
        tokio::time::sleep(WAIT_INTERVAL).await;
    }
}

/// Finds the pending approval that `TASK[/STEP]` means, which may be in a child task.
pub(crate) async fn find_question(
    client: &Client,
    target: &str,
    server: &ServerArgs,
    answer: &str,
) -> Result<Question, CliError> {
    let found = find_pending(client, target, server, answer).await;
    // "No pending approval" must not acknowledge an earlier decision that a failover could lose.
    if found.is_err()
        && let Ok(explanation) = client.explain(split(target).0).await
        && let Some(reason) = explanation.why.unreplicated
    {
        let error =
            CliError::new(format!("failed to replicate the task's latest changes: {reason}"));
        return Err(
            error.and("a failover could lose an earlier decision; repeat this command later")
        );
    }
    found
}

async fn find_pending(
    client: &Client,
    target: &str,
    server: &ServerArgs,
    answer: &str,
) -> Result<Question, CliError> {
    let (task, step) = split(target);
    let step = step.filter(|step| !step.is_empty());
    let mut roots = vec![task.to_owned()];
    if let Some(step) = step {
        let question = client.question(task, step).await?;
        if question.task == task {
            return Ok(question);
        }
        roots = open_children(client, task, step).await?;
    }
    let server = server.arguments();
    match &pending_approvals(client, roots).await?[..] {
        [(task, step)] => Ok(client.question(task, step).await?),
        [] => Err(CliError::new(format!("task {task} has no pending approval"))
            .and(format!("see: standfast explain {task}{server}"))),
        several => {
            let command =
                |(task, step): &(_, _)| format!("standfast {answer} {task}/{step}{server}");
            let error = CliError::usage("several approvals are pending; name one, such as:");
            Err(error.with_fault_lines(several.iter().take(CANDIDATES_MAX).map(command)))
        }
    }
}

/// Returns the task and step of the pending approvals in some tasks and their descendants.
async fn pending_approvals(
    client: &Client,
    mut unread: Vec<String>,
) -> Result<Vec<(String, String)>, CliError> {
    let mut found = Vec::new();
    while let Some(task) = unread.pop().filter(|_| found.len() < CANDIDATES_MAX) {
        // A second hold of a step repeats a child task's question, which is found there.
        let (mut holds, mut steps) = (client.get(&task).await?.holds, BTreeSet::new());
        holds.retain(|hold| steps.insert(hold.step.clone()));
        for hold in holds {
            match (HoldReason::parse(&hold.reason), hold.step) {
                (Some(HoldReason::Approval), Some(step)) => found.push((task.clone(), step)),
                (Some(HoldReason::Task), Some(step)) => {
                    unread.extend(open_children(client, &task, &step).await?);
                }
                _ => {}
            }
        }
    }
    Ok(found)
}

/// Returns the IDs of a step's unfinished child tasks.
pub(super) async fn open_children(
    client: &Client,
    task: &str,
    step: &str,
) -> Result<Vec<String>, CliError> {
    let mut query = ChildQuery { limit: Some(PAGE_LIMIT_MAX), cursor: None };
    let mut open = Vec::new();
    loop {
        let page = client.children(task, step, &query).await?;
        open.extend(page.children.into_iter().filter(|it| !it.state.is_ended()).map(|it| it.id));
        query.cursor = page.next_cursor;
        if query.cursor.is_none() {
            return Ok(open);
        }
    }
}

//! `standfast workers`: lists the workers that are online, and the builds that tasks are on.

use clap::Args;
use serde_json::json;
use standfast_protocol::builds::BuildView;
use standfast_protocol::workers::WorkerView;
use standfast_sdk::Client;

use crate::connect::{IfMissing, ServerArgs, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output::{self, OutputStyle};
use crate::show::table::Table;
use crate::text;

/// The arguments of `standfast workers`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast workers
  standfast workers --build v41      # the tasks that are still on that build
  standfast workers --forget billing # after that app was renamed or retired
  standfast workers --json | jq '.workers[] | select(.running == .concurrency)'

LOAD is the number of running attempts and the worker's concurrency. TASKS is the number of open
tasks that have not moved to a newer build.")]
pub struct WorkersArgs {
    /// List the open tasks on this build instead, and why they have not moved
    #[arg(long)]
    build: Option<String>,
    /// Release the names of an app that has no workers, and delete its declared schedules
    #[arg(long, value_name = "APP", conflicts_with_all = ["build", "json"])]
    forget: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerArgs,
}

/// Lists the workers by host and PID.
pub async fn execute(args: WorkersArgs) -> Result<Exit, CliError> {
    let connection = connect(&args.server, IfMissing::Refuse).await?;
    let listed = match (&args.forget, &args.build) {
        (Some(app), _) => forget(&connection.client, app).await,
        (None, Some(build)) => list_tasks(&connection.client, build, args.json).await,
        (None, None) => list_workers(&connection.client, args.json).await,
    };
    connection.close().await;
    listed.map(|()| Exit::Completed)
}

async fn forget(client: &Client, app: &str) -> Result<(), CliError> {
    match client.forget_app(app).await? {
        true => output::line(&format!("forgot app {app}")),
        false => Err(CliError::new(format!("failed to find app `{app}`"))),
    }
}

async fn list_workers(client: &Client, json: bool) -> Result<(), CliError> {
    let mut workers = client.workers().await?.workers;
    let builds = client.builds().await?.builds;
    workers.sort_by_key(|worker| (worker.host.clone(), worker.pid));
    if json {
        return output::json(&json!({ "workers": workers, "builds": builds }));
    }
    let style = OutputStyle::for_stdout();
    match workers.is_empty() {
        true => output::note("no workers are online"),
        false => output::lines(table(&workers).lines(&style))?,
    }
    if !builds.is_empty() {
        output::lines([String::new()].into_iter().chain(build_table(&builds).lines(&style)))?;
    }
    Ok(())
}

async fn list_tasks(client: &Client, build: &str, json: bool) -> Result<(), CliError> {
    let open = client.open_functions(Some(build)).await?;
    if json {
        return output::json(&open);
    }
    let mut table = Table::new(&[("TASK", 40), ("FUNCTION", 40), ("LAST MISMATCH", 200)]);
    for function in &open.functions {
        let why = function.mismatch.as_ref().map_or("-".to_owned(), |it| {
            format!("{}: call `{}` {}", it.build, it.call, it.problem)
        });
        table.row(vec![function.task.clone(), function.function.clone(), why]);
    }
    if !open.functions.is_empty() {
        output::lines(table.lines(&OutputStyle::for_stdout()))?;
    }
    match (open.functions.len(), open.hidden) {
        (0, 0) => output::note(&format!("no open task is on build {}", text::plain(build))),
        (_, 0) => {}
        (_, hidden) => output::note(&format!("{hidden} more are not visible to you")),
    }
    Ok(())
}

fn build_table(builds: &[BuildView]) -> Table {
    let mut table = Table::new(&[("BUILD", 40), ("WORKERS", 8), ("TASKS", 10), ("STATUS", 70)]);
    for build in builds {
        let status = match build.status.as_str() {
            "needed" if build.draining => "draining: its tasks need it",
            "needed" => "its tasks are moving to the newer build",
            "safe_to_stop" => "safe to stop",
            "offline" => "offline: its tasks need it or a compatible build",
            other => other,
        };
        let tasks = format!("{}{}", build.tasks, if build.has_more_tasks { "+" } else { "" });
        table.row(vec![build.build.clone(), build.workers.to_string(), tasks, status.to_owned()]);
    }
    table
}

fn table(workers: &[WorkerView]) -> Table {
    let mut table = Table::new(&[
        ("WORKER", 40),
        ("APP", 40),
        ("HOST", 40),
        ("PID", 10),
        ("BUILD", 40),
        ("LOAD", 12),
        ("QUEUES", 40),
        ("HANDLERS", 60),
    ]);
    let number = |value: Option<u32>| value.map_or("-".to_owned(), |value| value.to_string());
    for worker in workers {
        let queues = worker.queues.iter().map(|queue| match worker.unsubscribed.contains(queue) {
            true => format!("{queue}(disconnected)"),
            false => queue.clone(),
        });
        table.row(vec![
            worker.worker.clone(),
            worker.app.as_deref().unwrap_or("-").to_owned(),
            worker.host.as_deref().unwrap_or("-").to_owned(),
            number(worker.pid),
            worker.build.as_deref().unwrap_or("-").to_owned(),
            format!("{}/{}", number(worker.running), number(worker.concurrency)),
            queues.collect::<Vec<_>>().join(","),
            worker.handlers.join(","),
        ]);
    }
    table
}

#[cfg(test)]
mod tests {
    use serde_json::from_value;

    use super::*;
    use crate::output::samples::terminal;

    #[test]
    fn missing_details_are_dashes() {
        let workers: Vec<WorkerView> = from_value(json!([
            { "worker": "w-019ad0c5e2f87a31b6c4d2e8f0a1b3c5", "host": "build-1", "pid": 4711,
              "build": "v41", "app": "billing",
              "running": 3, "concurrency": 8, "queues": ["default"], "handlers": ["pay", "mail"] },
            { "worker": "script", "queues": ["gpu"], "handlers": ["train"] },
        ]))
        .unwrap();
        insta::assert_snapshot!(table(&workers).lines(&terminal(100)).join("\n"));
    }
}

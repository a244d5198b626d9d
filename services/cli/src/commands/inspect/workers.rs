//! `standfast workers`: lists the workers that are online.

use clap::Args;
use standfast_protocol::workers::WorkerView;

use crate::connect::{IfMissing, ServerArgs, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output::{self, OutputStyle};
use crate::show::table::Table;

/// The arguments of `standfast workers`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast workers
  standfast workers --json | jq '.workers[] | select(.running == .concurrency)'

LOAD is the number of running attempts and the worker's concurrency.")]
pub struct WorkersArgs {
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerArgs,
}

/// Lists the workers by host and PID.
pub async fn execute(args: WorkersArgs) -> Result<Exit, CliError> {
    let connection = connect(&args.server, IfMissing::Refuse).await?;
    let mut found = connection.client.workers().await?;
    connection.close().await;
    found.workers.sort_by_key(|worker| (worker.host.clone(), worker.pid));
    if args.json {
        output::json(&found)?;
    } else if found.workers.is_empty() {
        output::note("no workers are online");
    } else {
        output::lines(table(&found.workers).lines(&OutputStyle::for_stdout()))?;
    }
    Ok(Exit::Completed)
}

fn table(workers: &[WorkerView]) -> Table {
    let mut table = Table::new(&[
        ("WORKER", 40),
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
    use serde_json::{from_value, json};

    use super::*;
    use crate::output::samples::terminal;

    #[test]
    fn missing_details_are_dashes() {
        let workers: Vec<WorkerView> = from_value(json!([
            { "worker": "w-019ad0c5e2f87a31b6c4d2e8f0a1b3c5", "host": "build-1", "pid": 4711,
              "build": "v41",
              "running": 3, "concurrency": 8, "queues": ["default"], "handlers": ["pay", "mail"] },
            { "worker": "script", "queues": ["gpu"], "handlers": ["train"] },
        ]))
        .unwrap();
        insta::assert_snapshot!(table(&workers).lines(&terminal(100)).join("\n"));
    }
}

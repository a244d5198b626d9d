//! `standfast queues`: shows each queue's backlog and throughput.

use clap::Args;
use standfast_protocol::queues::QueueView;

use crate::connect::{IfMissing, ServerArgs, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output::{self, OutputStyle};
use crate::show::quantities;
use crate::show::table::Table;

/// The arguments of `standfast queues`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast queues
  standfast queues --json | jq '.queues[] | select(.workers == 0)'")]
pub struct QueuesArgs {
    /// Print JSON, including per-minute counts for the last hour
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerArgs,
}

/// Lists all queues.
pub async fn execute(args: QueuesArgs) -> Result<Exit, CliError> {
    let connection = connect(&args.server, IfMissing::Refuse).await?;
    let found = connection.client.queues().await?;
    connection.close().await;
    if args.json {
        output::json(&found)?;
        return Ok(Exit::Completed);
    }
    if found.queues.is_empty() {
        output::note("no queues have been used yet");
    }
    output::lines(table(&found.queues).lines(&OutputStyle::for_stdout()))?;
    Ok(Exit::Completed)
}

fn table(queues: &[QueueView]) -> Table {
    let mut table = Table::new(&[
        ("QUEUE", 40),
        ("READY", 10),
        ("OLDEST", 10),
        ("WORKERS", 10),
        ("SUCCEEDED (1H)", 20),
        ("FAILED (1H)", 20),
        ("NOTE", usize::MAX),
    ]);
    for queue in queues {
        let [succeeded, failed] =
            queue.minutes.iter().fold([0, 0], |[succeeded, failed], minute| {
                [succeeded + minute.succeeded, failed + minute.failed]
            });
        table.row(vec![
            queue.queue.clone(),
            queue.ready.to_string(),
            queue.oldest_ready_ms.map(quantities::span).unwrap_or_default(),
            queue.workers.to_string(),
            succeeded.to_string(),
            failed.to_string(),
            note(queue),
        ]);
    }
    table
}

fn note(queue: &QueueView) -> String {
    let parts = [
        queue.paused.then(|| "paused".to_owned()),
        (queue.throttled > 0).then(|| format!("{} throttled", queue.throttled)),
        queue.max_depth.map(|max| format!("max depth {max}")),
    ];
    Vec::from_iter(parts.into_iter().flatten()).join(", ")
}

#[cfg(test)]
mod tests {
    use standfast_protocol::queues::QueueMinute;

    use super::*;
    use crate::output::samples::pipe;

    #[test]
    fn a_queue_is_a_line_with_its_last_hour_summed_up() {
        let minute = |succeeded, failed| QueueMinute { at: String::new(), succeeded, failed };
        let queues = [QueueView {
            queue: "default".to_owned(),
            throttled: 0,
            paused: false,
            max_depth: None,
            ready: 12,
            oldest_ready_ms: Some(65_000),
            workers: 2,
            minutes: vec![minute(3, 0), minute(4, 1)],
        }];
        let lines = table(&queues).lines(&pipe());
        insta::assert_snapshot!(lines.join("\n"));
    }
}

//! `standfast report`: summarizes outcomes and costs by task kind.

use clap::Args;
use standfast_protocol::reports::{ReportRow, ReportTotals};

use super::list::FilterArgs;
use crate::connect::{IfMissing, ServerArgs, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output::{self, OutputStyle};
use crate::show::quantities::{dollars, span};
use crate::show::table::Table;

/// The arguments of `standfast report`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast report --created-after 2026-03-01
  standfast report --label team=tools --json

COST PER COMPLETED TASK divides the total cost, including failed and cancelled tasks, by the number
of completed tasks. WASTED ATTEMPTS are attempts that failed or were interrupted.")]
pub struct ReportArgs {
    #[command(flatten)]
    filter: FilterArgs,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerArgs,
}

/// Prints the totals that the server computes.
pub async fn execute(args: ReportArgs) -> Result<Exit, CliError> {
    let connection = connect(&args.server, IfMissing::Refuse).await?;
    let report = connection.client.report_totals(&args.filter.query(None)).await?;
    connection.close().await;
    if args.json {
        output::json(&report)?;
        return Ok(Exit::Completed);
    }
    if report.kinds.is_empty() {
        output::note("no matching tasks");
    }
    output::lines(table(&report).lines(&OutputStyle::for_stdout()))?;
    Ok(Exit::Completed)
}

fn table(report: &ReportTotals) -> Table {
    let mut table = Table::new(&[
        ("KIND", 40),
        ("COMPLETED", 10),
        ("FAILED", 10),
        ("CANCELLED", 10),
        ("OPEN", 10),
        ("COST", 16),
        ("COST PER COMPLETED TASK", 23),
        ("WASTED ATTEMPTS", 15),
        ("HUMAN WAIT", 18),
    ]);
    let total = (report.kinds.len() > 1).then_some(("(total)", &report.total));
    for (name, row) in report.kinds.iter().map(|row| (row.counts.kind.as_str(), row)).chain(total) {
        let ReportRow { counts: kind, .. } = row;
        table.row(vec![
            name.to_owned(),
            kind.completed.to_string(),
            kind.failed.to_string(),
            kind.cancelled.to_string(),
            kind.open.to_string(),
            dollars(kind.cost_usd_micros),
            row.cost_per_completed_usd_micros.map(dollars).unwrap_or_default(),
            row.attempts_lost_percent.map(|percent| format!("{percent}%")).unwrap_or_default(),
            span(kind.waited_for_people_ms),
        ]);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::samples::pipe;

    #[test]
    fn several_kinds_get_a_total_row() {
        let row = |kind: &str, n: u64| {
            serde_json::json!({
                "kind": kind, "completed": 4 * n, "failed": n, "cancelled": n, "open": 2 * n,
                "cost_usd_micros": 1_000_000 * n, "cost_per_completed_usd_micros": 250_000,
                "attempts": 20 * n, "attempts_lost": 5 * n, "attempts_lost_percent": 25,
                "waited_for_people_ms": 7_200_000 * n,
            })
        };
        let kinds = [row("order", 1), row("refund", 2)];
        let report = serde_json::json!({ "kinds": kinds, "total": row("", 3) });
        let report = serde_json::from_value(report).unwrap();
        insta::assert_snapshot!(table(&report).lines(&pipe()).join("\n"));
    }
}

//! `standfast report`: what tasks have come to, by kind.

use std::collections::BTreeMap;

use clap::Args;
use standfast_protocol::reports::{KindReport, ReportPage};

use super::list::FilterArgs;
use crate::connect::{IfMissing, ServerArgs, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output::{self, OutputStyle};
use crate::show::quantities::{dollars, span};
use crate::show::table::Table;

/// What may be typed.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast report --created-after 2026-03-01T00:00:00Z
  standfast report --label team=tools --json

The cost of a completed task has all attempts in it, and those of tasks that failed or were stopped.
Work is lost when its attempt fails or is given back.")]
pub struct ReportArgs {
    #[command(flatten)]
    filter: FilterArgs,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerArgs,
}

/// Adds the parts up.
pub async fn execute(args: ReportArgs) -> Result<Exit, CliError> {
    let connection = connect(&args.server, IfMissing::Refuse).await?;
    let mut query = args.filter.query(None);
    let mut kinds: BTreeMap<String, KindReport> = BTreeMap::new();
    loop {
        let page = connection.client.report(&query).await?;
        for part in page.kinds {
            match kinds.get_mut(&part.kind) {
                Some(sum) => sum.add(&part),
                None => {
                    kinds.insert(part.kind.clone(), part);
                }
            }
        }
        query.cursor = page.next_cursor;
        if query.cursor.is_none() {
            break;
        }
    }
    connection.close().await;
    let kinds: Vec<KindReport> = kinds.into_values().collect();
    if args.json {
        output::json(&ReportPage { kinds, next_cursor: None })?;
        return Ok(Exit::Completed);
    }
    if kinds.is_empty() {
        output::note("no such tasks");
    }
    output::lines(table(&kinds).lines(&OutputStyle::for_stdout()))?;
    Ok(Exit::Completed)
}

fn table(kinds: &[KindReport]) -> Table {
    let mut table = Table::new(&[
        ("KIND", 40),
        ("COMPLETED", 10),
        ("FAILED", 10),
        ("STOPPED", 10),
        ("OPEN", 10),
        ("COST", 16),
        ("A COMPLETED ONE", 16),
        ("WORK LOST", 10),
        ("WAITED FOR PEOPLE", 18),
    ]);
    for kind in kinds {
        let each = kind.cost_usd_micros.checked_div(kind.completed);
        let lost = (kind.attempts_lost * 100).checked_div(kind.attempts);
        table.row(vec![
            kind.kind.clone(),
            kind.completed.to_string(),
            kind.failed.to_string(),
            kind.cancelled.to_string(),
            kind.open.to_string(),
            dollars(kind.cost_usd_micros),
            each.map(dollars).unwrap_or_default(),
            lost.map(|percent| format!("{percent} %")).unwrap_or_default(),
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
    fn the_cost_of_a_completed_task_has_that_of_all_others_in_it() {
        let refund = KindReport {
            kind: "refund".to_owned(),
            completed: 4,
            failed: 1,
            cancelled: 1,
            open: 2,
            cost_usd_micros: 1_000_000,
            attempts: 20,
            attempts_lost: 5,
            waited_for_people_ms: 7_200_000,
        };
        insta::assert_snapshot!(table(&[refund]).lines(&pipe()).join("\n"));
    }
}

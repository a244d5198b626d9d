//! `standfast cost`: shows a task's cost per step.

use clap::Args;
use serde::Serialize;
use standfast_protocol::leases::LeaseView;
use standfast_protocol::limits::PAGE_LIMIT_MAX;
use standfast_protocol::steps::{StepQuery, StepView};

use crate::commands::control::continuation::note_latest_generation;
use crate::connect::{IfMissing, ServerArgs, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output::{self, OutputStyle};
use crate::show::leases::amount;
use crate::show::quantities::dollars;
use crate::show::table::Table;

/// The arguments of `standfast cost`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast cost t07-4k9v2mq8r5x1c
  standfast cost t07-4k9v2mq8r5x1c --json | jq .spent_micros.usd

Costs include failed attempts. To see the task's budget, use `standfast lease show`.")]
pub struct CostArgs {
    /// Task ID
    task: String,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerArgs,
}

/// The cost of one step.
#[derive(Serialize)]
struct StepCost {
    step: String,
    attempts: u32,
    cost_usd_micros: u64,
}

/// The cost of a task.
#[derive(Serialize)]
struct TaskCost {
    #[serde(flatten)]
    lease: LeaseView,
    steps: Vec<StepCost>,
}

/// Prints the costs that the server reports.
pub async fn execute(args: CostArgs) -> Result<Exit, CliError> {
    let connection = connect(&args.server, IfMissing::Refuse).await?;
    let lease = connection.client.lease(&args.task).await?;
    let mut query = StepQuery { limit: Some(PAGE_LIMIT_MAX), cursor: None };
    let mut steps = Vec::new();
    loop {
        let page = connection.client.steps(&args.task, &query).await?;
        let ran = |step: &StepView| step.attempt > 0 || step.cost_usd_micros > 0;
        steps.extend(page.steps.into_iter().filter(ran).map(|step| StepCost {
            step: step.id,
            attempts: step.attempt,
            cost_usd_micros: step.cost_usd_micros,
        }));
        query.cursor = page.next_cursor;
        if query.cursor.is_none() {
            break;
        }
    }
    note_latest_generation(&connection.client, &args.task).await;
    connection.close().await;
    if args.json {
        output::json(&TaskCost { lease, steps })?;
        return Ok(Exit::Completed);
    }
    let mut table = Table::new(&[("STEP", 64), ("ATTEMPTS", 10), ("COST", 20)]);
    for step in &steps {
        let cost = dollars(step.cost_usd_micros);
        table.row(vec![step.step.clone(), step.attempts.to_string(), cost]);
    }
    output::lines(table.lines(&OutputStyle::for_stdout()))?;
    let all: Vec<String> =
        lease.spent_micros.iter().map(|(meter, spent)| amount(meter, *spent)).collect();
    output::line(&format!("total: {}", if all.is_empty() { dollars(0) } else { all.join(", ") }))?;
    Ok(Exit::Completed)
}

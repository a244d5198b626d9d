//! `standfast rewind`: reruns a task from a step, or reruns failed steps in bulk.

use clap::Args;
use clap::builder::PossibleValuesParser;
use standfast_domain::state::outcome::FailureClass;
use standfast_protocol::rewinds::RewindRequest;

use super::bulk;
use super::remedies::{self, BulkOptions, Remedy};
use super::rewind_many::{self, BulkRewindOptions};
use super::rewind_plan::{RewindPlanArgs, follow};
use crate::commands::inspect::list::FilterArgs;
use crate::connect::{IfMissing, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::values::split;

/// The arguments of `standfast rewind`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast rewind t07-4k9v2mq8r5x1c                     # rerun the failed steps
  standfast rewind t07-4k9v2mq8r5x1c/draft --preview
  standfast rewind t07-4k9v2mq8r5x1c --to reviewed --digest 41c7d09ab2f3
  standfast rewind t07-4k9v2mq8r5x1c/book --undo --keep mail
  standfast rewind --label team=tools --class timeout --count
  standfast rewind --state failed --step fetch --per-second 20
  standfast rewind --waiting replay_mismatch --to refund-1 --preview

Reruns a step and its dependents, or all steps that finished after a checkpoint. Completed side
effects are not repeated unless you undo them. Completed and failed tasks are reopened; cancelled
tasks cannot be rewound.

With filters, reruns the failed steps of all matching tasks, or with --to that step, after showing a
count and asking for confirmation.")]
pub struct RewindArgs {
    /// Task ID and the first step to rerun, by default the failed steps. Omit to use filters
    #[arg(value_name = "TASK[/STEP]")]
    target: Option<String>,
    /// First step to rerun, or a checkpoint number or name
    #[arg(long, value_name = "STEP|CHECKPOINT")]
    #[arg(conflicts_with_all = ["step", "class", "per_second"])]
    to: Option<String>,
    #[command(flatten)]
    plan: RewindPlanArgs,
    /// With filters: count the matching tasks without changing them
    #[arg(long, conflicts_with = "target")]
    count: bool,
    /// With filters: maximum number of tasks to rewind per second
    #[arg(long, value_name = "TASKS", conflicts_with = "target")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    per_second: Option<u32>,
    /// Only tasks in which this step has failed
    #[arg(long, help_heading = "Filters", conflicts_with = "target")]
    step: Option<String>,
    /// Only tasks with a step failure of this class; `lost` means that the worker stopped
    /// responding
    #[arg(long, help_heading = "Filters", conflicts_with = "target")]
    #[arg(value_parser = PossibleValuesParser::new(FailureClass::ALL.map(FailureClass::as_str)))]
    class: Option<String>,
    #[command(flatten)]
    filter: FilterArgs,
}

/// Rewinds one task, or all matching tasks.
pub async fn execute(args: RewindArgs) -> Result<Exit, CliError> {
    let filter = bulk::filter(args.filter);
    let Some(target) = args.target else {
        if let Some(option) = args.plan.option_of_one_task() {
            return Err(CliError::usage(format!("{option} requires a task ID")));
        }
        let RewindArgs { step, class, per_second, count, .. } = args;
        let RewindPlanArgs { reason, preview, yes, json, server, .. } = args.plan;
        let count = count || preview;
        if let Some(to) = args.to {
            bulk::single_target(None, &filter)?;
            let options = BulkOptions { filter, step, reason, preview: count, yes, json };
            return remedies::execute(&Remedy::RewindTo(to), &options, &server).await;
        }
        let how = BulkRewindOptions { step, class, reason, per_second, count, yes, json };
        return rewind_many::execute(filter, how, &server).await;
    };
    if !filter.is_empty() {
        return Err(CliError::usage("specify a task ID or filters, not both"));
    }
    let (task, step) = split(&target);
    if step.is_some() && args.to.is_some() {
        return Err(CliError::usage("specify the step as TASK/STEP or with --to, not both"));
    }
    let to = step.map(str::to_owned).or(args.to);
    let connection = connect(&args.plan.server, IfMissing::Refuse).await?;
    follow(connection, task, RewindRequest { to, ..RewindRequest::default() }, args.plan).await
}

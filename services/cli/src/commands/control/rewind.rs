//! `standfast rewind`: takes a task back to a step, or all that match a filter to what has failed.

use clap::Args;
use clap::builder::PossibleValuesParser;
use standfast_domain::state::outcome::FailureClass;
use standfast_protocol::rewinds::RewindRequest;

use super::answer::split;
use super::bulk;
use super::rewind_many::{self, BulkRewindOptions};
use super::rewind_plan::{RewindPlanArgs, follow};
use crate::commands::inspect::list::FilterArgs;
use crate::connect::{IfMissing, connect};
use crate::exit::Exit;
use crate::failure::CliError;

/// What may be typed.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast rewind t07-4k9v2mq8r5x1c                     # what has failed runs again
  standfast rewind t07-4k9v2mq8r5x1c/draft --preview
  standfast rewind t07-4k9v2mq8r5x1c --to reviewed --digest 41c7d09ab2f3
  standfast rewind t07-4k9v2mq8r5x1c/book --undo --keep mail
  standfast rewind --label team=tools --class timeout --count
  standfast rewind --state failed --step fetch --per-second 20

The step and all that depends on it run again; after a checkpoint, all that has settled since.
Effects that have happened stay, unless you undo them: they are not sent again. A task that has
completed or failed goes on by this; one that was stopped does not.

With filters it takes back all tasks in which something has failed: it counts first, and asks.
Broken off, the same command goes on where it was.")]
pub struct RewindArgs {
    /// The task, and the first step that runs again; without a step, those that have failed;
    /// without a task, filters say which tasks
    #[arg(value_name = "TASK[/STEP]")]
    target: Option<String>,
    /// The first step that runs again, or a checkpoint by its number or name
    #[arg(long, value_name = "STEP|CHECKPOINT", requires = "target")]
    to: Option<String>,
    #[command(flatten)]
    plan: RewindPlanArgs,
    /// With filters: only say what would be taken back
    #[arg(long, conflicts_with = "target")]
    count: bool,
    /// With filters: take back so many tasks a second at most
    #[arg(long, value_name = "TASKS", conflicts_with = "target")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    per_second: Option<u32>,
    /// Only tasks in which this step has failed
    #[arg(long, conflicts_with = "target")]
    step: Option<String>,
    /// Only tasks in which a step has failed like this
    #[arg(long, conflicts_with = "target")]
    #[arg(value_parser = PossibleValuesParser::new(FailureClass::ALL.map(FailureClass::as_str)))]
    class: Option<String>,
    #[command(flatten)]
    filter: FilterArgs,
}

/// Takes the task back, or all tasks that are meant.
pub async fn execute(args: RewindArgs) -> Result<Exit, CliError> {
    let filter = bulk::filter(args.filter);
    let Some(target) = args.target else {
        if let Some(option) = args.plan.option_of_one_task() {
            return Err(CliError::usage(format!("{option} is for one task: name it")));
        }
        let RewindArgs { step, class, per_second, count, .. } = args;
        let RewindPlanArgs { reason, yes, json, server, .. } = args.plan;
        let how = BulkRewindOptions { step, class, reason, per_second, count, yes, json };
        return rewind_many::execute(filter, how, &server).await;
    };
    if !filter.is_empty() {
        return Err(CliError::usage("name a task or filters, not both"));
    }
    let (task, step) = split(&target);
    if step.is_some() && args.to.is_some() {
        return Err(CliError::usage("name the step once: TASK/STEP, or --to"));
    }
    let to = step.map(str::to_owned).or(args.to);
    let connection = connect(&args.plan.server, IfMissing::Refuse).await?;
    follow(connection, task, RewindRequest { to, ..RewindRequest::default() }, args.plan).await
}

//! Filters and output shared by the bulk commands.

use standfast_protocol::bulk::{BulkFilter, RefusedTask};

use crate::commands::inspect::list::FilterArgs;
use crate::failure::CliError;
use crate::output;
use crate::show::quantities;
use crate::text;

/// Skipped tasks to list individually; the rest are counted.
const NAMED_MAX: usize = 20;

/// Converts the filter flags to a request.
pub fn filter(args: FilterArgs) -> BulkFilter {
    let query = args.query(None);
    BulkFilter {
        state: query.state,
        kind: query.kind,
        owner: query.owner,
        labels: query.labels.into_iter().collect(),
        created_after: query.created_after,
        created_before: query.created_before,
        waiting: query.waiting,
        older_ms: query.older_ms,
        as_of: None,
    }
}

/// Returns the one task that a command is for, or `None` if it has filters instead.
pub fn single_target<'t>(
    target: Option<&'t str>,
    filter: &BulkFilter,
) -> Result<Option<&'t str>, CliError> {
    match (target, filter.is_empty()) {
        (Some(_), false) => Err(CliError::usage("specify a task ID or filters, not both")),
        (None, true) => Err(CliError::usage(
            "specify a task ID, or filters such as --waiting, --kind or --label",
        )),
        (target, _) => Ok(target),
    }
}

/// Lists the skipped tasks with their reasons.
pub fn name_refused(refused: &[RefusedTask]) {
    if refused.is_empty() {
        return;
    }
    output::note(&format!("{} skipped:", tasks(refused.len() as u64)));
    for RefusedTask { id, why } in refused.iter().take(NAMED_MAX) {
        output::note(&format!("  {}: {}", text::plain(id), text::plain(why)));
    }
    if refused.len() > NAMED_MAX {
        output::note(&format!("  and {} more", refused.len() - NAMED_MAX));
    }
}

/// Formats a number of tasks.
pub fn tasks(count: u64) -> String {
    quantities::count(count, "task")
}

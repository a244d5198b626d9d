//! What changes of many tasks by a filter have in common: which are meant, and which were left.

use standfast_protocol::bulk::{BulkFilter, RefusedTask};

use crate::commands::inspect::list::FilterArgs;
use crate::output;
use crate::show::quantities;
use crate::text;

/// Tasks that are named one by one where they were left as they are; the others are counted.
const NAMED_MAX: usize = 20;

/// Gives the filter as it is sent.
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

/// Says which tasks are left as they are, and why.
pub fn name_refused(refused: &[RefusedTask]) {
    if refused.is_empty() {
        return;
    }
    output::note(&format!("{} not:", tasks(refused.len() as u64)));
    for RefusedTask { id, why } in refused.iter().take(NAMED_MAX) {
        output::note(&format!("  {}: {}", text::plain(id), text::plain(why)));
    }
    if refused.len() > NAMED_MAX {
        output::note(&format!("  and {} more", refused.len() - NAMED_MAX));
    }
}

/// Counts tasks in words.
pub fn tasks(count: u64) -> String {
    quantities::count(count, "task")
}

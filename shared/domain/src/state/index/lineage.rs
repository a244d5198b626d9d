//! The entries that link a task to the other tasks of its job.

use super::{CHAINS, DEPENDENTS, DETACHED, GENERATIONS, IndexEntry, SENSITIVE, SEPARATOR};
use crate::ids::TaskId;
use crate::state::record::{Header, Phase, TaskOutcome};

pub(super) fn lineage_entries(task: &TaskId, header: &Header, entries: &mut Vec<IndexEntry>) {
    let lineage = header.lineage();
    if let Some(chain) = &lineage.chain {
        let member = format!("{}{SEPARATOR}{:020}{SEPARATOR}{task}", chain.first, chain.generation);
        entries.extend(header.is_current_generation().then(|| (CHAINS.to_owned(), member.clone())));
        entries.push((GENERATIONS.to_owned(), member));
    }
    if let Some(turn) = header.turn() {
        let member = [turn.mailbox.as_str(), task.as_str()].join(SEPARATOR);
        entries.push((GENERATIONS.to_owned(), member));
    }
    if let Some(root) = &header.sensitive_in {
        let job = header.series().filter(|_| root == task).unwrap_or(root);
        entries.push((SENSITIVE.to_owned(), [job.as_str(), task.as_str()].join(SEPARATOR)));
    }
    if header.is_child {
        return; // its root has the same links
    }
    let link =
        |index: &str, other: &TaskId| (index.to_owned(), format!("{other}{SEPARATOR}{task}"));
    if !header.state.is_final() {
        entries.extend(lineage.starters.iter().map(|it| link(DETACHED, it)));
    }
    let has_failed = matches!(header.phase, Phase::Ended { ending: TaskOutcome::Failed, .. });
    if has_failed || !header.state.is_final() {
        // A fork can take the effects of any task of its job.
        let job = lineage.source.as_ref().and(lineage.job.as_ref()).map(|job| &job.ledger);
        let needed = lineage
            .budgets
            .iter()
            .chain(&lineage.ledgers)
            .chain(&lineage.reruns)
            .chain(&lineage.source)
            .chain(job);
        entries.extend(
            std::collections::BTreeSet::from_iter(needed)
                .into_iter()
                .map(|it| link(DEPENDENTS, it)),
        );
    }
}

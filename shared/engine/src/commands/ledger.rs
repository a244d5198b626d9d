//! Changes a job's ledger without a command of one of its tasks.

use std::collections::BTreeMap;

use standfast_domain::commit::stage::held_entries;
use standfast_domain::commit::{Commit, Guard, IndexChange, Scope};
use standfast_domain::error::DecideError;
use standfast_domain::ids::TaskId;
use standfast_domain::state::evolve::release_entries;
use standfast_domain::state::index::SEPARATOR;
use standfast_domain::state::ledger::{HELD_ENTRIES, LedgerId};
use standfast_domain::state::record::Record;
use standfast_domain::state::view::View;

use crate::ports::{IndexRange, StoreError};
use crate::{Engine, EngineError, retry_on_conflict};

/// The maximum number of entries that one commit releases.
const RELEASED_MAX: usize = 50;

impl Engine {
    /// Removes a deleted task from the ledger entries that it holds.
    pub(crate) async fn release_entries(&self, task: &TaskId) -> Result<(), EngineError> {
        let range = IndexRange { limit: RELEASED_MAX, ..IndexRange::of_task(task, HELD_ENTRIES) };
        loop {
            let page = self.read_page(&range).await?;
            let is_last = page.len() < RELEASED_MAX;
            // A task ID that was used twice can have entries in two ledgers.
            let mut ledgers: BTreeMap<TaskId, (Vec<LedgerId>, Vec<IndexChange>)> = BTreeMap::new();
            for member in page {
                let (ledger, entry) = parse_member(&member).ok_or_else(|| {
                    StoreError::Corrupt(format!("entry `{member}` of index `{HELD_ENTRIES}`"))
                })?;
                let (entries, members) = ledgers.entry(ledger).or_default();
                entries.push(entry);
                members.push(IndexChange::remove((HELD_ENTRIES, member)));
            }
            for (ledger, (entries, members)) in &ledgers {
                let release = |view: &mut View| release_entries(view, ledger, entries);
                while !self.edit_ledger(task, members, release).await? {}
            }
            if is_last {
                return Ok(());
            }
        }
    }

    /// Commits an edit of records that no log covers, on behalf of a task. They must all have one
    /// scope. A full store accepts it, because deletions and start-ups need it.
    ///
    /// Returns the result of `edit`: whether it is complete, so that `indexes` change with it.
    pub(crate) async fn edit_ledger(
        &self,
        task: &TaskId,
        indexes: &[IndexChange],
        edit: impl Fn(&mut View) -> Result<bool, DecideError>,
    ) -> Result<bool, EngineError> {
        retry_on_conflict(|| async {
            let mut view = View::new(task.clone());
            let is_complete = loop {
                let savepoint = view.savepoint();
                match edit(&mut view) {
                    Ok(is_complete) => break is_complete,
                    Err(DecideError::Rejected(rejection)) => return Err(rejection.into()),
                    Err(DecideError::MissingRecords(keys)) => {
                        view.rollback(savepoint);
                        self.load_missing(&mut view, keys).await?;
                    }
                }
            };
            view.drop_unchanged();
            let owner = view.changes().find_map(|(key, ..)| key.other_task()).unwrap_or(task);
            let mut commit =
                Commit { may_exceed_limit: true, ..self.new_commit(Scope::Task(owner.clone())) };
            for (key, _, record) in view.changes() {
                commit.guards.push(Guard::new(key.field(), view.version(key)));
                commit.writes.push((key.field(), record.map(Record::encode)));
            }
            let indexes = indexes.iter().filter(|_| is_complete).cloned();
            let commit = commit.change_indexes(held_entries(&view).chain(indexes));
            Ok(self.commit_raw(commit).await?.then_some(is_complete))
        })
        .await
    }
}

fn parse_member(member: &str) -> Option<(TaskId, LedgerId)> {
    let (ledger, entry) = member.split_once(SEPARATOR)?.1.split_once(SEPARATOR)?;
    Some((TaskId::parse(ledger).ok()?, LedgerId(entry.to_owned())))
}

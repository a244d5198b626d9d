//! Guards commits against frozen and archived tasks, and makes those tasks writable again.

use std::borrow::Cow;

use standfast_domain::commit::{Commit, CommitResult, Guard, Scope};
use standfast_domain::ids::TaskId;
use standfast_domain::state::record::Key;
use standfast_domain::time::Time;

use super::format::{MARKER, Stub};
use super::store::ArchivingStore;
use crate::ports::StoreError;

/// Maximum attempts of one commit. Each retry means that a scheduler froze the task again.
const ATTEMPTS_MAX: usize = 8;

impl ArchivingStore {
    pub async fn commit_guarded(
        &self,
        commits: &[Commit],
    ) -> Result<(Time, Vec<CommitResult>), StoreError> {
        let guarded: Cow<'_, [Commit]> =
            match commits.iter().all(|commit| missing_guards(commit).is_empty()) {
                true => Cow::Borrowed(commits),
                false => commits.iter().map(with_guards).collect(),
            };
        let (now, mut results) = self.store.commit(&guarded).await?;
        if results.iter().any(|result| !result.applied) {
            Box::pin(self.repeat_blocked(commits, &mut results)).await?;
        }
        Ok((now, results))
    }

    /// Retries the rejected commits whose tasks have a marker.
    async fn repeat_blocked(
        &self,
        commits: &[Commit],
        results: &mut [CommitResult],
    ) -> Result<(), StoreError> {
        let (mut tasks, mut positions) = (Vec::new(), Vec::new());
        for (position, commit) in commits.iter().enumerate().filter(|it| !results[it.0].applied) {
            tasks.extend(blocking_tasks(commit).into_iter().cloned());
            positions.resize(tasks.len(), position);
        }
        if tasks.is_empty() {
            return Ok(());
        }
        let states = match self.states(&tasks).await {
            // The callers find the damaged record when they load their tasks again.
            Err(StoreError::Corrupt(_) | StoreError::Unversioned(_)) => return Ok(()),
            states => states?,
        };
        let mut states = states.iter();
        positions.retain(|_| states.next().is_some_and(|state| state.marker.is_some()));
        positions.dedup();
        for position in positions {
            match self.unblock_and_commit(&commits[position]).await {
                Ok(result) => results[position] = result,
                // A damaged archive must not fail the other commits of a batch.
                Err(StoreError::Corrupt(reason)) if commits.len() > 1 => {
                    tracing::error!(reason, "failed to restore an archived task");
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    async fn unblock_and_commit(&self, commit: &Commit) -> Result<CommitResult, StoreError> {
        for _ in 0..ATTEMPTS_MAX {
            let (mut attempt, mut was_blocked) = (with_guards(commit), false);
            for task in blocking_tasks(commit) {
                let state = self.state(task).await?;
                let Some(marker) = &state.marker else { continue };
                if state.stub().is_none() {
                    self.unfreeze(task, marker.version).await?;
                    was_blocked = true;
                    continue;
                }
                let stub = Stub::decode(task, marker).await?;
                if only_removes_header(commit) {
                    attempt = deletion_of_stub(commit, &stub);
                } else if state.header.is_some() {
                    self.restore(task, &stub).await?;
                    was_blocked = true;
                }
            }
            let result = self.store.commit(&[attempt]).await?.1.pop();
            if let Some(result) = result.filter(|result| result.applied || !was_blocked) {
                return Ok(result);
            }
        }
        Err(StoreError::Unavailable("the task is being archived; try again".to_owned()))
    }
}

/// Returns the tasks whose marker must be absent for a commit.
fn guarded_tasks(commit: &Commit) -> Vec<&TaskId> {
    let Scope::Task(own) = &commit.scope else { return Vec::new() };
    // A stub keeps the real `gate`, which is all that most child tasks read of their ancestors.
    let others = commit.guards.iter().filter(|it| it.field != "gate" || it.replacement.is_some());
    let mut tasks: Vec<&TaskId> = others.filter_map(|guard| guard.task.as_ref()).collect();
    let uses_records = !(commit.guards.is_empty()
        && commit.writes.is_empty()
        && commit.events.is_empty()
        && commit.returns.is_empty());
    if uses_records && !is_of_attempt(commit) {
        tasks.push(own);
    }
    tasks.sort();
    tasks.dedup();
    tasks
}

/// Returns true if a commit holds or takes a claim, as most commits do. They need no guard: a task
/// with a claim is not archived, and only a logged commit makes a finished task claimable.
fn is_of_attempt(commit: &Commit) -> bool {
    let is_claim = |field: &str| field.starts_with("claim/");
    let holds = |guard: &Guard| guard.version.is_some() && is_claim(&guard.field);
    let takes = |(field, bytes): &(String, Option<Vec<u8>>)| bytes.is_some() && is_claim(field);
    commit.guards.iter().any(holds) || (commit.events.is_empty() && commit.writes.iter().any(takes))
}

/// Returns the tasks whose marker may be the only reason that a commit was rejected. A commit that
/// creates a task is rightly rejected if its ID has a marker.
fn blocking_tasks(commit: &Commit) -> Vec<&TaskId> {
    let creates = commit.guards.contains(&Guard::new(Key::Header.field(), None));
    let mut tasks = guarded_tasks(commit);
    tasks.retain(|task| !(creates && matches!(&commit.scope, Scope::Task(own) if own == *task)));
    tasks
}

/// Returns the guards on markers that a commit needs and does not have yet.
fn missing_guards(commit: &Commit) -> Vec<Guard> {
    let other = |task: &TaskId| !matches!(&commit.scope, Scope::Task(own) if own == task);
    let tasks = guarded_tasks(commit).into_iter().map(|task| Some(task).filter(|it| other(it)));
    let lacks = |task: &Option<&TaskId>| {
        !commit.guards.iter().any(|it| it.field == MARKER && it.task.as_ref() == *task)
    };
    tasks
        .filter(lacks)
        .map(|task| Guard { task: task.cloned(), ..Guard::new(MARKER, None) })
        .collect()
}

/// Adds the guards on markers, which saves the store a copy of the commit.
pub(crate) fn add_guards(commit: &mut Commit) {
    let missing = missing_guards(commit);
    commit.guards.extend(missing);
}

fn with_guards(commit: &Commit) -> Commit {
    let mut guarded = commit.clone();
    add_guards(&mut guarded);
    guarded
}

/// Recognises the first commit of a deletion, which must work without memory for a restore.
fn only_removes_header(commit: &Commit) -> bool {
    let header = Key::Header.field();
    matches!(&commit.guards[..], [guard] if guard.task.is_none() && guard.field == header)
        && commit.writes == [(header, None)]
        && commit.events.is_empty()
}

/// Removes the stub's header if the task's header is the one that the commit guards. A restore
/// guards the same record, so only one of the two succeeds.
fn deletion_of_stub(commit: &Commit, stub: &Stub) -> Commit {
    let header = Key::Header.field();
    let archived = stub.kept.get(&header).and_then(Option::as_ref).map(|record| record.version);
    match commit.guards[0].version == archived {
        true => Commit { guards: vec![Guard::new(header, Some(stub.version))], ..commit.clone() },
        false => with_guards(commit),
    }
}

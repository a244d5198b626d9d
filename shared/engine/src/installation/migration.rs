//! Adds what earlier versions did not write: the ledgers (before format 28), and the index entries
//! of open functions (before format 15) and of holds by addressee (before format 8). Other records
//! need no migration.
//!
//! Every process finishes it before serving, so queries can rely on complete indexes. It only adds
//! entries, and stores its progress afterwards, so it is safe to interrupt or to run concurrently.

use std::collections::BTreeSet;

use async_recursion::async_recursion as boxed;
use futures::{StreamExt, TryStreamExt, stream};
use standfast_domain::commit::{Commit, IndexChange, Scope};
use standfast_domain::ids::{Partition, StepId, TaskId};
use standfast_domain::state::hold::HoldReason;
use standfast_domain::state::index::{
    self, ANSWERABLE_HOLDS, FUNCTIONS, IndexEntry, held_index, parse_held_member, parse_task_member,
};
use standfast_domain::state::index::{GENERATIONS, parse_linked_task};
use standfast_domain::state::record::{Key, Record, TaskState};
use standfast_domain::state::upgrade::{StoredEffects, may_have_effects};
use standfast_domain::state::view::View;

use super::{FIELD, Installation, check};
use crate::ports::{BATCH_MAX, IndexRange};
use crate::{Engine, EngineError, retry_on_conflict};

/// The record with which earlier versions marked the index of functions as complete.
const FUNCTIONS_INDEXED: &str = "migrated/functions";

/// Finishes the migration that [`Installation::open`] has begun, if any. The engine must have its
/// blob store.
#[boxed]
pub async fn finish(engine: &Engine) -> Result<(), EngineError> {
    loop {
        let fields = [FIELD, FUNCTIONS_INDEXED].map(str::to_owned);
        let [stored, functions] = engine.load_stored(Scope::Installation, fields).await?;
        let Some(stored) = stored else { return Ok(()) };
        let installation = check(&stored.bytes)?;
        let Some(first) = installation.migrating_from else { return Ok(()) };
        let mut partitions = (0..).zip(Partition::all()).skip(first.into());
        for (_, partition) in partitions.by_ref() {
            let holds = index_holds(engine, partition).await?;
            let tasks = match functions {
                Some(_) => 0,
                None => index_functions(engine, partition).await?,
            };
            let effects = match installation.lacks_ledgers {
                true => build_ledgers(engine, partition).await?,
                false => 0,
            };
            if holds + tasks + effects > 0 {
                break;
            }
        }
        let migrating_from = partitions.next().map(|(number, _)| number);
        let lacks_ledgers = installation.lacks_ledgers && migrating_from.is_some();
        let progress = Installation { migrating_from, lacks_ledgers, ..installation };
        // After a conflict, the next round continues from another process's progress.
        engine.commit_raw(progress.commit(engine, Some(stored.version))).await?;
    }
}

/// Enters the effects of all tasks of a partition in their ledgers. Returns the number of roots.
async fn build_ledgers(engine: &Engine, partition: Partition) -> Result<usize, EngineError> {
    /// The number of tasks that are read at once.
    const CONCURRENCY: usize = 32;
    let states = TaskState::ALL.map(|state| format!("state:{state}"));
    let listed = members(engine, partition, states.into()).await?;
    let generations = members(engine, partition, vec![GENERATIONS.to_owned()]).await?;
    let roots = listed.iter().filter_map(|it| Some(parse_task_member(it)?.1));
    let mut seen =
        BTreeSet::from_iter(roots.chain(generations.iter().filter_map(|it| parse_linked_task(it))));
    let mut level = Vec::from_iter(seen.iter().cloned());
    while !level.is_empty() {
        let entered = stream::iter(level)
            .map(|task| async move { unless_damaged(&task, enter_effects(engine, &task).await) });
        level = entered.buffered(CONCURRENCY).try_concat().await?;
        level.retain(|task| seen.insert(task.clone()));
    }
    Ok(listed.len())
}

/// Enters the effects of one task, and returns the tasks that it has started.
async fn enter_effects(engine: &Engine, task: &TaskId) -> Result<Vec<TaskId>, EngineError> {
    let mut summary = engine.read_summaries(std::slice::from_ref(task), &[Key::Header]).await?;
    let Some(Record::Header(header)) = summary.pop().and_then(|mut it| it.remove(&Key::Header))
    else {
        return Ok(Vec::new());
    };
    if may_have_effects(&header) {
        let effects = engine.query(task, StoredEffects::read).await?;
        for part in 0..effects.parts() {
            engine.edit_ledger(task, &[], |view| effects.enter(view, part).map(|()| true)).await?;
        }
    }
    if header.children > 0 { engine.all_child_tasks(task).await } else { Ok(Vec::new()) }
}

/// Indexes the holds that are listed only by reason, and returns their number.
async fn index_holds(engine: &Engine, partition: Partition) -> Result<usize, EngineError> {
    let answerable = HoldReason::ALL.iter().filter(|reason| reason.facts().ended_by.is_none());
    let held = members(engine, partition, answerable.copied().map(held_index).collect()).await?;
    if held.is_empty() {
        return Ok(0);
    }
    let indexed = members(engine, partition, vec![ANSWERABLE_HOLDS.to_owned()]).await?;
    let missing = Vec::from_iter(held.difference(&indexed));
    for &member in &missing {
        let Some((_, task, step)) = parse_held_member(member) else { continue };
        for key in step.map_or(vec![Key::Header, Key::Gate], |step| vec![Key::Step(step)]) {
            let added = add_entries(engine, &task, &key, |(_, it)| it == member).await;
            unless_damaged(&task, added)?;
        }
    }
    Ok(missing.len())
}

/// Indexes the functions of the open tasks and their descendants, and returns the number of roots.
async fn index_functions(engine: &Engine, partition: Partition) -> Result<usize, EngineError> {
    let states = TaskState::ALL.into_iter().filter(|state| !state.is_final());
    let open = members(engine, partition, states.map(|it| format!("state:{it}")).collect()).await?;
    let mut pending = Vec::from_iter(open.iter().filter_map(|it| Some(parse_task_member(it)?.1)));
    while let Some(task) = pending.pop() {
        pending.extend(unless_damaged(&task, index_task(engine, &task).await)?);
    }
    Ok(open.len())
}

/// Indexes a task's functions, and returns its open child tasks.
async fn index_task(engine: &Engine, task: &TaskId) -> Result<Vec<TaskId>, EngineError> {
    let find = |view: &View| {
        let (steps, mut found) = (view.step_ids()?, Vec::<(StepId, u32)>::new());
        view.require_steps(steps.iter().copied())?;
        for step in steps {
            let state = view.step(step)?;
            let children =
                state.children.as_ref().filter(|it| it.open() > 0).map_or(0, |it| it.total);
            if children > 0 || state.function.is_some() {
                found.push((step.clone(), children));
            }
        }
        Ok(found)
    };
    let mut open = Vec::new();
    for (step, children) in engine.query(task, find).await? {
        add_entries(engine, task, &Key::Step(step.clone()), |(index, _)| index == FUNCTIONS)
            .await?;
        for from in (0..children).step_by(BATCH_MAX) {
            let to = children.min(from + BATCH_MAX as u32);
            let page = engine.children_page(task, &step, from..to).await?;
            open.extend(page.into_iter().filter(|it| it.outcome.is_none()).map(|it| it.task));
        }
    }
    Ok(open)
}

/// Adds some of the entries that derive from a record. Of an ended task, only the header has any.
async fn add_entries(
    engine: &Engine,
    task: &TaskId,
    key: &Key,
    is_wanted: impl Fn(&IndexEntry) -> bool,
) -> Result<(), EngineError> {
    let scope = Scope::Task(task.clone());
    retry_on_conflict(|| async {
        let fields = [Key::Header.field(), key.field()];
        let [Some(header), Some(stored)] = engine.load_stored(scope.clone(), fields).await? else {
            return Ok(Some(()));
        };
        let mut entries =
            match (Record::decode(&Key::Header, &header.bytes), Record::decode(key, &stored.bytes))
            {
                (Ok(Record::Header(header)), Ok(record))
                    if *key == Key::Header || !header.state.is_final() =>
                {
                    index::entries(task, key, &record)
                }
                _ => Vec::new(),
            };
        entries.retain(&is_wanted);
        if entries.is_empty() {
            return Ok(Some(()));
        }
        let commit = engine
            .new_commit(scope.clone())
            .guard(Key::Header.field(), Some(header.version))
            .change_indexes(entries.into_iter().map(IndexChange::add));
        Ok(engine.commit_raw(Commit { may_exceed_limit: true, ..commit }).await?.then_some(()))
    })
    .await
}

/// Skips a deleted or damaged task, which must not keep the installation from starting.
fn unless_damaged<T: Default>(
    task: &TaskId,
    result: Result<T, EngineError>,
) -> Result<T, EngineError> {
    match result {
        Err(error) if !error.is_outage() => {
            tracing::warn!(%task, %error, "task not migrated; run `standfast verify`");
            Ok(T::default())
        }
        other => other,
    }
}

/// Reads all members of some indexes. Each page covers all of them at one moment, so a member that
/// moves between them is not missed.
async fn members(
    engine: &Engine,
    partition: Partition,
    indexes: Vec<String>,
) -> Result<BTreeSet<String>, EngineError> {
    let ranges = Vec::from_iter(indexes.iter().map(|it| IndexRange::first_page(partition, it)));
    Ok(BTreeSet::from_iter(engine.read_members(ranges, |member| Some(member.to_owned())).await?))
}

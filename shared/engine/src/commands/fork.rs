//! Creates a task that continues from another task's checkpoint.
//!
//! The log is replayed up to the checkpoint, so later reruns do not affect the fork. The original
//! records the fork first: a crash can leave a dangling reference, but never an untraceable task.

pub mod request;

use std::collections::BTreeSet;

use async_recursion::async_recursion as boxed;
use standfast_domain::commit::Scope;
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::plan::Plan;
use standfast_domain::rules::fork::{Inheritance, PlanOfTask, UndoneWork, plan_of, require_root};
use standfast_domain::state::ceiling::Ceiling;
use standfast_domain::state::event::{ArtifactSummary, Change, decode_event};
use standfast_domain::state::outcome::Artifact;
use standfast_domain::state::record::{FORKS_KEPT_MAX, Fork, ForkOrigin, Key, Record};
use standfast_domain::state::upgrade;
use standfast_domain::state::view::View;

use crate::ports::{BATCH_MAX, StoreError};
use crate::queries::verify::LogFold;
use crate::{Engine, EngineError};

/// A task's state at a checkpoint.
pub struct ForkPoint<'e> {
    engine: &'e Engine,
    origin: ForkOrigin,
    then: LogFold<'e>,
}

impl<'e> ForkPoint<'e> {
    /// Replays a task's log up to the checkpoint's event.
    #[boxed]
    pub async fn read(engine: &'e Engine, origin: ForkOrigin) -> Result<Self, EngineError> {
        engine.query(&origin.task, |view| Ok(require_root(view.meta()?)?)).await?;
        let mut then = LogFold::new(engine, &origin.task);
        // Always replay the first event, the submission: there is nothing to fork before it.
        then.advance(Some(origin.checkpoint.max(1))).await?;
        let point = Self { engine, origin, then };
        match point.then.faults.is_empty() {
            true => Ok(point),
            false => Err(point.damaged()),
        }
    }

    fn damaged(&self) -> EngineError {
        let task = &self.origin.task;
        let why = format!("its records are damaged; see `standfast verify {task}`");
        CommandRejection::ForkRefused(why).into()
    }

    /// Returns the task's plan, without dynamically added steps.
    #[boxed]
    pub async fn plan(&mut self) -> Result<PlanOfTask, EngineError> {
        self.then.ask(plan_of).await?.ok_or_else(|| self.damaged())
    }

    /// Returns the results, side effects and artifacts that a new task with this plan inherits.
    pub async fn inheritance(
        &mut self,
        new: &TaskId,
        plan: &Plan,
        ceiling: &Ceiling,
    ) -> Result<Inheritance, EngineError> {
        let (origin, effects) = (self.origin.clone(), ceiling.effects.clone());
        let begun = Inheritance::of_fork(new.clone(), origin, effects);
        let sent = with_effects_of(self.engine, &self.origin.task, begun).await?;
        let settled = self.then.ask(|task| {
            let mut all = sent.clone();
            all.add_results(task, plan)?;
            Ok(all)
        });
        let all = settled.await?.ok_or_else(|| self.damaged())?;
        let without_undone = |source: &View| {
            let mut all = all.clone();
            all.remove_undone(source).map(|()| all)
        };
        let mut all = self.engine.query(&self.origin.task, without_undone).await?;
        let left = all.kept_steps().filter_map(|step| Some((step, self.then.artifacts.get(step)?)));
        let left: Vec<(StepId, Vec<ArtifactSummary>)> =
            left.map(|(step, artifacts)| (step.clone(), artifacts.clone())).collect();
        let keys: Vec<Key> = left.iter().map(|(step, _)| Key::Artifacts(step.clone())).collect();
        let now = self.engine.read(&self.origin.task, &keys).await?;
        for ((step, summaries), key) in left.into_iter().zip(&keys) {
            let known = match now.get(key) {
                Some(Some(Record::Artifacts(artifacts))) => artifacts.as_slice(),
                _ => &[],
            };
            let artifacts = summaries.into_iter().map(|it| self.artifact(it, known)).collect();
            all.add_artifacts(&self.origin.task, &step, artifacts);
        }
        Ok(all)
    }

    /// Builds an artifact from its summary, locating the blob by its digest. `known` holds the
    /// step's latest artifacts.
    fn artifact(&self, summary: ArtifactSummary, known: &[Artifact]) -> Artifact {
        let ArtifactSummary { name, bytes, sha256, directory } = summary;
        let same_name = known.iter().find(|artifact| artifact.name == name);
        let directory = directory || same_name.is_some_and(|artifact| artifact.directory);
        let blob = format!("{}/{sha256}", self.origin.task);
        Artifact { name, blob, bytes, sha256, directory }
    }
}

/// Moves a checkpoint before the first effect that has since been undone. The fork would otherwise
/// keep that result, and rely on an effect that no longer exists.
pub(crate) async fn move_before_undone(
    engine: &Engine,
    origin: &mut ForkOrigin,
) -> Result<(), EngineError> {
    let undone = engine.query(&origin.task, UndoneWork::read).await?;
    let mut next = 0;
    while !undone.is_empty() && next < origin.checkpoint {
        let page = read_changes(engine, &origin.task, next).await?;
        if page.is_empty() {
            break;
        }
        for change in &page {
            if next < origin.checkpoint && undone.begins_with(change) {
                (origin.checkpoint, origin.step) = (next, None);
            }
            next += 1;
        }
    }
    Ok(())
}

/// Returns why a fork cannot be rewound or forked, if it lacks an effect of its source.
#[boxed]
pub(crate) async fn find_unrecorded_effect(
    engine: &Engine,
    task: &TaskId,
) -> Result<Option<String>, EngineError> {
    // A fork that shares the ledger of its source lacks nothing.
    let read = |view: &View| {
        let has_own_ledger = view.header()?.lineage().job.is_none();
        Ok(view.meta()?.forked_from.clone().filter(|_| has_own_ledger))
    };
    let origin = engine.query(task, read).await?;
    let Some(origin) = origin.filter(|it| it.checkpoint > 0) else { return Ok(None) };
    if !engine.read_header(&origin.task).await?.is_some_and(|it| it.has_superseded) {
        return Ok(None);
    }
    let found = compare_with_source(engine, task, &origin).await;
    // A source that is deleted during its replay appears to be damaged.
    let is_refused = matches!(found, Ok(Some(_)) | Err(EngineError::Refused(_)));
    if is_refused && engine.read_header(&origin.task).await?.is_none() {
        return Ok(None);
    }
    found
}

/// Replays a fork's source up to the checkpoint, and describes an effect that the fork lacks.
async fn compare_with_source(
    engine: &Engine,
    task: &TaskId,
    origin: &ForkOrigin,
) -> Result<Option<String>, EngineError> {
    let mut then = LogFold::new(engine, &origin.task);
    then.advance(Some(origin.checkpoint)).await?;
    let sent = then.ask(upgrade::confirmed_effects).await?;
    let Some(sent) = sent.filter(|_| !then.is_stuck) else {
        let source = &origin.task;
        let why = format!("the records of its source are damaged; see `standfast verify {source}`");
        return Ok(Some(why));
    };
    let missing = engine.query(task, |view| upgrade::unrecorded_effects(view, &sent)).await?;
    engine.query(&origin.task, |view| upgrade::describe_unrecorded(view, &missing)).await
}

/// Returns every fork of a task. Its record has the `latest` ones, and only its log has the rest.
pub(crate) async fn all_forks(
    engine: &Engine,
    task: &TaskId,
    latest: Vec<Fork>,
) -> Result<BTreeSet<TaskId>, EngineError> {
    let (mut has_more, mut next) = (latest.len() >= FORKS_KEPT_MAX, 0);
    let mut forks = BTreeSet::from_iter(latest.into_iter().map(|fork| fork.task));
    while has_more {
        let page = read_changes(engine, task, next).await?;
        (has_more, next) = (!page.is_empty(), next + page.len() as u64);
        for change in page {
            if let Change::TaskForked(fork) = change {
                forks.insert(fork.task);
            }
        }
    }
    Ok(forks)
}

/// Reads one page of a task's log.
pub(crate) async fn read_changes(
    engine: &Engine,
    task: &TaskId,
    from: u64,
) -> Result<Vec<Change>, StoreError> {
    let page = engine.store().read_events(&Scope::Task(task.clone()), from, BATCH_MAX).await?;
    let decode = |(number, bytes): (u64, Vec<u8>)| match decode_event(number, &bytes) {
        Ok(stored) => Ok(stored.event.change),
        Err(error) => Err(StoreError::Corrupt(error.to_string())),
    };
    (from..).zip(page).map(decode).collect()
}

/// Adds a task's side effects, in their current state, to an inheritance.
pub(crate) async fn with_effects_of(
    engine: &Engine,
    task: &TaskId,
    begun: Inheritance,
) -> Result<Inheritance, EngineError> {
    let add = |view: &View| {
        let mut all = begun.clone();
        all.add_effects(view).map(|()| all)
    };
    engine.query(task, add).await
}

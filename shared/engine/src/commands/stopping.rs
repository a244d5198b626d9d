//! Builds stop previews and reports, and stops a task by a preview's digest.
//!
//! Every load includes the header, so an unchanged version proves a consistent snapshot. A task
//! that changes faster than it can be read gets a preview without a digest.

use async_recursion::async_recursion as boxed;
use standfast_domain::commit::Scope;
use standfast_domain::error::{CommandRejection, DecideError};
use standfast_domain::ids::{Principal, TaskId};
use standfast_domain::queries::stop_plan::{
    self, ChildEffects, Settlement, StopPlan, StopPlanBasis,
};
use standfast_domain::rules::Command;
use standfast_domain::state::record::{Header, Key, Record, StopMode};
use standfast_domain::state::view::View;
use standfast_domain::time::Time;

use crate::ports::{BATCH_MAX, LoadRequest, READ_RETRY_TIMEOUT, StoreError};
use crate::runtime::lane::ExecutionResult;
use crate::{Engine, EngineError};

/// The maximum number of times that a read restarts because the task changed.
const RESTARTS_MAX: u32 = 8;
/// The maximum number of loads per read. The largest task, with all its effects, needs far fewer.
const LOADS_MAX: u32 = 2_000;
/// The maximum number of retries of a planned stop after changes that do not affect its plan.
const TRIES_MAX: u32 = 16;

/// A stop plan and the state that it was computed from.
#[derive(Clone, Debug)]
pub struct StopPlanSnapshot {
    pub plan: StopPlan,
    /// `None` if the task kept changing during the read, so the plan may be inconsistent.
    pub basis: Option<StopPlanBasis>,
}

impl StopPlanSnapshot {
    /// Returns the digest that confirms this plan, if it comes from a consistent snapshot.
    pub fn digest(&self) -> Option<&str> {
        self.basis.as_ref().map(|_| self.plan.digest.as_str())
    }
}

/// The result of a planned stop.
#[derive(Debug)]
pub enum PlannedStopResult {
    /// The task was stopped, now or earlier.
    Stopped(Box<ExecutionResult>),
    /// The task has changed. Holds the current plan.
    PlanChanged(Box<StopPlanSnapshot>),
}

/// A request to stop a task only if its stop plan is unchanged.
#[derive(Clone, Debug)]
pub struct PlannedStop {
    /// How running attempts and confirmed side effects are handled.
    pub mode: StopMode,
    pub reason: Option<String>,
    /// The plan's digest, or a prefix of it.
    pub digest: String,
}

impl Engine {
    /// Previews a stop in each of these modes, all from the same snapshot.
    #[boxed]
    pub async fn stop_plans(
        &self,
        task: &TaskId,
        modes: &[StopMode],
    ) -> Result<Vec<StopPlanSnapshot>, EngineError> {
        let read = |view: &View| {
            view.require([Key::Header, Key::Gate, Key::Forks])?;
            Ok((stop_plan::plans(view, modes)?, view.header()?.clone(), view.forks()?.to_vec()))
        };
        let ((own, header, mut forks), of_one_moment) = self.read_consistent(task, read).await?;
        for (earlier, _) in self.generations_to_undo(task, &header).await?.0 {
            forks.extend(self.query(&earlier, |view| Ok(view.forks()?.to_vec())).await?);
        }
        let (children, omits_generations) = self.job_effects(task, &header).await?;
        let mut plans = Vec::new();
        let detached = self.open_detached_tasks(task, &header).await?;
        for (mut plan, basis) in own {
            plan.add_children(task, &children);
            plan.forks = self.query(task, |view| plan.copies_with_receipts(view, &forks)).await?;
            plan.detached.clone_from(&detached);
            plan.omits_generations = omits_generations;
            let with_digest = |basis| StopPlanBasis { digest: plan.digest.clone(), ..basis };
            let basis = basis.filter(|_| of_one_moment).map(with_digest);
            plans.push(StopPlanSnapshot { plan, basis });
        }
        Ok(plans)
    }

    /// Reads the effects of a task's descendants, and of the earlier generations that it can undo.
    /// Also returns whether it omits some of those.
    async fn job_effects(
        &self,
        task: &TaskId,
        header: &Header,
    ) -> Result<(Vec<ChildEffects>, bool), EngineError> {
        let mut effects = self.descendant_effects(task, header).await?;
        let (generations, has_more) = self.generations_to_undo(task, header).await?;
        for (earlier, header) in generations {
            let below = self.descendant_effects(&earlier, &header).await?;
            // Generations are undone last and in this order, even if a replaced one is newer.
            let read = |view: &View| stop_plan::child_effects(view, Time(0), &below);
            effects.push(self.read_consistent(&earlier, read).await?.0);
        }
        Ok((effects, has_more))
    }

    /// Returns the outcome of a stop so far.
    #[boxed]
    pub async fn settlement(&self, task: &TaskId) -> Result<Settlement, EngineError> {
        let read = |view: &View| Ok((stop_plan::settlement(view)?, view.header()?.clone()));
        let ((mut settlement, header), _) = self.read_consistent(task, read).await?;
        let (children, omits_generations) = self.job_effects(task, &header).await?;
        settlement.add_children(&children);
        settlement.omits_generations = omits_generations;
        settlement.detached = self.open_detached_tasks(task, &header).await?;
        Ok(settlement)
    }

    /// Stops a task, or strengthens its stop, if its stop plan still has the given digest.
    /// Concurrent changes that do not affect the plan are tolerated. If the task was already
    /// stopped in this mode or a stronger one, the call succeeds regardless of the digest.
    pub async fn stop_by_plan(
        &self,
        task: &TaskId,
        by: &PlannedStop,
        actor: &Principal,
        wants: &[Key],
    ) -> Result<PlannedStopResult, EngineError> {
        let mut tries = 0;
        loop {
            let mut plans = match self.stop_plans(task, &[by.mode]).await {
                Ok(plans) => plans,
                Err(EngineError::Refused(CommandRejection::AlreadyStopped)) => {
                    let command = Command::Stop { reason: by.reason.clone(), mode: by.mode };
                    let done = self.execute(task, command, actor.clone(), wants.to_vec()).await?;
                    return Ok(PlannedStopResult::Stopped(Box::new(done)));
                }
                Err(error) => return Err(error),
            };
            let planned = Box::new(plans.pop().expect("one plan per mode"));
            let same = planned.digest().is_some_and(|digest| digest.starts_with(&by.digest));
            let (true, Some(basis)) = (same, planned.basis.clone()) else {
                return Ok(PlannedStopResult::PlanChanged(planned));
            };
            let (mode, reason, basis) = (by.mode, by.reason.clone(), Box::new(basis));
            let command = Command::StopAsPlanned { reason, mode, basis };
            match self.execute(task, command, actor.clone(), wants.to_vec()).await {
                Ok(done) => return Ok(PlannedStopResult::Stopped(Box::new(done))),
                Err(EngineError::Refused(CommandRejection::StopPlanOutdated))
                    if tries < TRIES_MAX =>
                {
                    tries += 1
                }
                Err(EngineError::Refused(CommandRejection::StopPlanOutdated)) => {
                    return Ok(PlannedStopResult::PlanChanged(planned));
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Runs `compute`, loading records on demand. Also returns whether the records form a
    /// consistent snapshot.
    pub(crate) async fn read_consistent<T>(
        &self,
        task: &TaskId,
        compute: impl Fn(&View) -> Result<T, DecideError>,
    ) -> Result<(T, bool), EngineError> {
        let mut view = View::new(task.clone());
        let mut moves = 0;
        for _ in 0..LOADS_MAX {
            let missing = match compute(&view) {
                Ok(value) => return Ok((value, moves < RESTARTS_MAX)),
                Err(DecideError::Rejected(refusal)) => return Err(refusal.into()),
                Err(DecideError::MissingRecords(keys)) => keys,
            };
            let (others, missing): (Vec<Key>, Vec<Key>) = missing
                .into_iter()
                .partition(|key| matches!(key, Key::Foreign(..) | Key::Ledger(..)));
            self.load_missing(&mut view, others).await?;
            for keys in missing.chunks(BATCH_MAX - 1) {
                if self.read_part(&mut view, keys, moves < RESTARTS_MAX).await? {
                    moves += 1;
                    break; // the required keys may have changed
                }
            }
        }
        Err(StoreError::Corrupt("the task has too many records to read".to_owned()).into())
    }

    /// Loads records together with the header. If `strict` is set and the task has changed since
    /// the last load, drops the view's mutable records and returns true.
    async fn read_part(
        &self,
        view: &mut View,
        keys: &[Key],
        strict: bool,
    ) -> Result<bool, EngineError> {
        let rest = keys.iter().filter(|key| **key != Key::Header).cloned();
        let keys: Vec<Key> = std::iter::once(Key::Header).chain(rest).collect();
        let scope = Scope::Task(view.task().clone());
        let load = LoadRequest { scope, fields: keys.iter().map(Key::field).collect() };
        let loaded = self.core.load(&[load], READ_RETRY_TIMEOUT).await?;
        let (knows, known) = (view.knows(&Key::Header), view.version(&Key::Header));
        let mut moved = false;
        for (key, stored) in keys.into_iter().zip(loaded.into_iter().flatten()) {
            let version = stored.as_ref().map(|record| record.version);
            if key == Key::Header && knows {
                moved = version != known;
                if moved && strict {
                    view.forget_mutable();
                } else if moved {
                    continue; // keep the first header, which the earlier reads were based on
                }
            }
            let record = stored
                .map(|stored| Record::decode(&key, &stored.bytes))
                .transpose()
                .map_err(|error| StoreError::Corrupt(error.to_string()))?;
            view.load(key, record, version);
        }
        Ok(moved && strict)
    }
}

//! Searches the tasks that a command replaces for a [`Gap`].

use std::collections::BTreeSet;

use async_recursion::async_recursion as boxed;
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::{Principal, StepId, TaskId};
use standfast_domain::queries::rewind_plan::{RewindPlan, TasksChoice};
use standfast_domain::rules::lineage::gaps::{
    Gap, REPLACED_GENERATIONS_MAX, depends_on, find_replaced_source, is_deleted,
    require_known_outcomes,
};
use standfast_domain::rules::lineage::{LineageCommand, is_uncollected, sources_of_calls};
use standfast_domain::rules::{Command, DecisionContext, RewindRequest, RewindTarget, decide};
use standfast_domain::state::record::{Header, Key, Record};
use standfast_domain::state::superseded::{ParentStep, ReplacedTasks};
use standfast_domain::time::{Span, Time};

use crate::commands::fork::find_unrecorded_effect;
use crate::ports::BATCH_MAX;
use crate::{Engine, EngineError};

/// How long the replaced tasks of a confirmed rewind are retained at least. Once the rewind is
/// committed, retention sees that they are needed.
const REWIND_RETENTION: Span = Span::from_secs(600);

/// A task to visit, and whether it is known to have been created.
type Started = (TaskId, bool);

/// An ended task, and when retention deletes it.
type Expiring = (TaskId, Time);

impl Engine {
    /// Rejects a rewind unless all tasks that it replaces or depends on exist. Returns those
    /// of the replaced tasks that have their own retention.
    #[boxed]
    pub(crate) async fn check_rewound_tasks(
        &self,
        task: &TaskId,
        header: &Header,
        plan: &RewindPlan,
    ) -> Result<Vec<Expiring>, EngineError> {
        if let Some(why) = find_unrecorded_effect(self, task).await? {
            return Err(CommandRejection::RewindRefused(why).into());
        }
        if header.continued().is_some() {
            let (latest, header) = self.latest_generation(task, header).await?;
            require_known_outcomes(&latest, &header)?;
        }
        if let Some(turn) = header.turn() {
            for later in self.later_turns(turn).await? {
                self.read_header(&later)
                    .await?
                    .map_or(Ok(()), |it| require_known_outcomes(&later, &it))?;
            }
        }
        let (mut replaced, turns) = (Vec::new(), self.rewound_turns(task).await?);
        for tasks in plan.tasks.iter().chain(&turns).filter(|it| it.choice != TasksChoice::Adopt) {
            let parent = ParentStep::new(task, &tasks.step);
            replaced.push(ReplacedTasks::in_use(parent, tasks.successor.clone()));
        }
        let sources = self.query(task, |view| sources_of_calls(view, &plan.withdrawn)).await?;
        let lineage = header.lineage();
        let owners = [lineage.budgets.as_slice(), &lineage.ledgers, &sources].concat();
        let mut expiring = Vec::new();
        if let Some(gap) = self.scan_for_gap(task, &owners, &replaced, &mut expiring).await? {
            return Err(CommandRejection::from(gap).into());
        }
        let replaced_source = self.query(task, find_replaced_source).await?;
        match self.find_open_heir(header).await?.or(replaced_source) {
            Some(why) => Err(CommandRejection::RewindRefused(why).into()),
            None => Ok(expiring),
        }
    }

    /// Keeps replaced tasks from expiring while a rewind is being committed. A deletion that is in
    /// progress either fails its version check, or causes the rewind to be rejected.
    pub(crate) async fn retain_for_rewind(&self, tasks: Vec<Expiring>) -> Result<(), EngineError> {
        if tasks.is_empty() {
            return Ok(());
        }
        let until = self.now().await?.after(REWIND_RETENTION);
        for (task, _) in tasks.into_iter().filter(|(_, at)| *at < until) {
            match self.command_lineage(&task, LineageCommand::Retain(until)).await {
                Err(EngineError::Refused(CommandRejection::TaskNotFound(_))) => {
                    return Err(CommandRejection::from(Gap::Started(task)).into());
                }
                retained => retained?,
            };
        }
        Ok(())
    }

    /// Returns why the other tasks of its job prevent a task's rewind to a step, if they do.
    #[boxed]
    pub(crate) async fn rewind_obstacle(
        &self,
        task: &TaskId,
        header: &Header,
        step: &StepId,
    ) -> Result<Option<String>, EngineError> {
        let to = RewindTarget::Step(step.clone());
        let preview = Command::Rewind(Box::new(RewindRequest { to, ..RewindRequest::default() }));
        let given = DecisionContext::dry_run(self.now().await?, Principal::system(), BATCH_MAX);
        let plan = match self.query(task, |it| decide(it, &preview, &given)).await {
            Err(EngineError::Refused(CommandRejection::RewindNotConfirmed(plan))) => plan,
            Ok(_) | Err(EngineError::Refused(_)) => return Ok(None),
            Err(error) => return Err(error),
        };
        match self.check_rewound_tasks(task, header, &plan).await {
            Err(EngineError::Refused(CommandRejection::RewindRefused(why))) => Ok(Some(why)),
            Ok(_) | Err(EngineError::Refused(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Cancels a task if tasks that it replaces were deleted after its rewind, fork or restart was
    /// accepted. Returns false in that case.
    pub(super) async fn check_collected_tasks(
        &self,
        task: &TaskId,
        replaced: &ReplacedTasks,
    ) -> Result<bool, EngineError> {
        if !self.query(task, |view| depends_on(view, replaced)).await? {
            return Ok(true);
        }
        match self.find_gap(task, &[], std::slice::from_ref(replaced)).await? {
            None | Some(Gap::Generations) => Ok(true),
            // Another process has collected them in the meantime.
            Some(_) if !self.query(task, |view| is_uncollected(view, replaced)).await? => Ok(true),
            Some(gap) => {
                self.cancel_as_system(task, format!("it cannot run again: {gap}")).await?;
                Ok(false)
            }
        }
    }

    /// Returns why a task cannot read the records of `owners`, or the effects of replaced tasks.
    pub(crate) async fn find_gap(
        &self,
        task: &TaskId,
        owners: &[TaskId],
        replaced: &[ReplacedTasks],
    ) -> Result<Option<Gap>, EngineError> {
        self.scan_for_gap(task, owners, replaced, &mut Vec::new()).await
    }

    #[boxed]
    async fn scan_for_gap(
        &self,
        task: &TaskId,
        owners: &[TaskId],
        replaced: &[ReplacedTasks],
        expiring: &mut Vec<Expiring>,
    ) -> Result<Option<Gap>, EngineError> {
        let parents = replaced.iter().map(|it| &it.parent.task);
        for owner in BTreeSet::from_iter(owners.iter().chain(parents)) {
            if self.query(task, |view| is_deleted(view, owner)).await? {
                return Ok(Some(Gap::Owner(owner.clone())));
            }
        }
        let (mut level, mut generations) = (Vec::<Started>::new(), 0);
        for ReplacedTasks { parent, successor, round, .. } in replaced {
            if let Some(successor) = successor {
                self.start_successor(&parent.task).await?;
                let tasks =
                    match self.read_header(&parent.task).await?.as_ref().and_then(Header::turn) {
                        Some(turn) => self.later_turns(turn).await?,
                        None => vec![successor.clone()],
                    };
                generations += tasks.len().saturating_sub(1);
                level.extend(tasks.into_iter().map(|task| (task, true)));
            } else {
                let steps = vec![parent.step.clone()];
                level.extend(self.started_by(&parent.task, steps, *round > 0).await?);
            }
        }
        while !level.is_empty() {
            let (tasks, were_created): (Vec<_>, Vec<_>) = level.drain(..).unzip();
            let found = self.read_headers(tasks).await?;
            for ((task, header), was_created) in found.into_iter().zip(were_created) {
                let Some(header) = header else {
                    if was_created {
                        return Ok(Some(Gap::Started(task)));
                    }
                    continue;
                };
                if header.children > 0 {
                    let steps =
                        self.stored_parent_steps(&task).await?.into_iter().map(|it| it.step);
                    level.extend(self.started_by(&task, steps.collect(), false).await?);
                }
                if let Some(continuation) = header.continued() {
                    self.start_successor(&task).await?;
                    level.push((continuation.task.clone(), true));
                    generations += 1;
                }
                expiring.extend(header.remove_at.filter(|_| !header.is_child).map(|at| (task, at)));
            }
            if generations >= REPLACED_GENERATIONS_MAX {
                return Ok(Some(Gap::Generations));
            }
        }
        Ok(None)
    }

    /// Returns the current tasks of these steps. Withdrawn calls are in a ledger already, unless
    /// they are `being_collected`.
    async fn started_by(
        &self,
        task: &TaskId,
        steps: Vec<StepId>,
        being_collected: bool,
    ) -> Result<Vec<Started>, EngineError> {
        let keys = Vec::from_iter(steps.into_iter().map(Key::Step));
        let mut found = Vec::new();
        for (key, record) in self.read(task, &keys).await? {
            let (Key::Step(step), Some(Record::Step(state))) = (key, record) else { continue };
            let is_due = being_collected || !state.is_withdrawn();
            let Some(children) = state.children.as_ref().filter(|_| is_due) else {
                continue;
            };
            // Other child tasks are deleted only with their parent.
            let has_detached = children.detached > 0;
            for child in self.child_places(task, &step, 0..children.started).await? {
                found.push((child.task, has_detached && child.outcome.is_none()));
            }
        }
        Ok(found)
    }
}

//! Finds all tasks that a step has started: child tasks, detached tasks and successors.

use std::collections::BTreeSet;

use async_recursion::async_recursion as boxed;
use standfast_domain::ids::{Principal, StepId, TaskId};
use standfast_domain::queries::rewind_plan::{RewindPlan, RewoundTasks, TasksChoice};
use standfast_domain::rules::lineage::{count_rewound_effects, is_cancelled_rerun, replaced_tasks};
use standfast_domain::state::index::DETACHED;
use standfast_domain::state::record::{Header, Key, Record};
use standfast_domain::state::superseded::{ParentStep, ReplacedTasks};

use crate::{Engine, EngineError};

/// The tasks of one step.
#[derive(Default)]
pub(super) struct Members {
    /// The step's own child task, if it has exactly one.
    pub child: Option<TaskId>,
    /// Each task precedes those that it has started.
    pub tasks: Vec<(TaskId, Header)>,
}

impl Members {
    /// Returns the last generation of a chain that `is_wanted` selects.
    pub fn last_generation(
        &self,
        first: &TaskId,
        is_wanted: fn(&Header) -> bool,
    ) -> Option<&TaskId> {
        let generation = |header: &Header| {
            let chain = header.lineage().chain.as_ref();
            chain.filter(|chain| chain.first == *first).map(|chain| chain.generation)
        };
        let generations = self
            .tasks
            .iter()
            .filter(|(_, header)| generation(header).is_some() && is_wanted(header));
        generations.max_by_key(|(_, header)| generation(header)).map(|(task, _)| task)
    }
}

impl Engine {
    /// Reads the tasks of a step. It omits those that an earlier rewind has replaced, once their
    /// effects are in a ledger.
    pub(super) async fn members(&self, replaced: &ReplacedTasks) -> Result<Members, EngineError> {
        let mut members = self.direct_members(replaced).await?;
        let mut next = 0;
        while let Some((task, header)) = members.tasks.get(next) {
            next += 1;
            if !header.lineage().is_collecting || header.turn().is_some() {
                continue;
            }
            let mut more = self.uncollected_tasks(task).await?;
            more.retain(|(new, _)| members.tasks.iter().all(|(known, _)| known != new));
            members.tasks.extend(more);
        }
        Ok(members)
    }

    /// Reads the tasks that a rewind of `task` is stopping, and has yet to collect.
    #[boxed]
    pub(crate) async fn uncollected_tasks(
        &self,
        task: &TaskId,
    ) -> Result<Vec<(TaskId, Header)>, EngineError> {
        let (pending, _) = self.read_consistent(task, replaced_tasks).await?;
        let mut found = Vec::new();
        for replaced in pending.iter().filter(|it| it.is_stopped && it.parent.task == *task) {
            found.extend(self.direct_members(replaced).await?.tasks);
        }
        Ok(found)
    }

    /// Like [`Self::members`], without any task that another rewind has replaced.
    async fn direct_members(&self, replaced: &ReplacedTasks) -> Result<Members, EngineError> {
        let ParentStep { task: parent, step, .. } = &replaced.parent;
        let header = self.read_header(parent).await?;
        // A task that inherits from a superseded one also stands for the tasks superseded with it.
        let inherited = header.as_ref().and_then(|it| it.lineage().superseded.clone());
        let own =
            inherited.filter(|_| replaced.round == 0).or(Some((parent.clone(), replaced.round)));
        if let Some(successor) = &replaced.successor {
            let first = match header.as_ref().and_then(Header::turn) {
                Some(turn) => self.later_turns(turn).await?,
                None => vec![successor.clone()],
            };
            let mut tasks = self.with_started(first, own.clone()).await?;
            // The latest generation is found even if one before it was deleted.
            if let Some(chain) = header.as_ref().and_then(|it| it.lineage().chain.as_ref()) {
                for task in self.indexed_generations(&chain.first).await? {
                    let other = self.read_header(&task).await?;
                    let other = other.as_ref().and_then(|it| it.lineage().chain.as_ref());
                    let is_later = other.is_some_and(|it| it.generation > chain.generation);
                    if is_later && tasks.iter().all(|(known, _)| *known != task) {
                        tasks.extend(self.with_started(vec![task], own.clone()).await?);
                    }
                }
            }
            return Ok(Members { tasks, ..Members::default() });
        }
        let keys = [Key::Definition(step.clone()), Key::Step(step.clone())];
        let view = self.view(parent, &keys).await?;
        let (Ok(definition), Ok(state)) = (view.definition(step), view.step(step)) else {
            return Ok(Members::default());
        };
        let places = state.children.as_ref().map_or(0, |children| children.places());
        let children = self.child_tasks(parent, step, 0..places).await?;
        let mut tasks = self.with_started(children, own).await?;
        // A call that was withdrawn before its task existed still stands for the one it replaced.
        if let Some(earlier) = definition.replaces.as_ref().and_then(|it| it.child.clone())
            && tasks.is_empty()
            && let Some(header) = self.read_header(&earlier).await?
        {
            tasks = self.with_started(vec![earlier], header.lineage().superseded.clone()).await?;
        }
        if tasks.is_empty() && state.children.is_none() && replaced.round == 0 {
            return self.members_in_source(parent, step).await;
        }
        let child = tasks.first().filter(|_| places <= 1).map(|(task, _)| task.clone());
        Ok(Members { child, tasks })
    }

    /// Reads the tasks of a call whose result was inherited. They belong to the source, which may
    /// have replaced them since.
    async fn members_in_source(
        &self,
        task: &TaskId,
        step: &StepId,
    ) -> Result<Members, EngineError> {
        let keys = [Key::Step(step.clone()), Key::Inherited(step.clone())];
        let (mut source, mut members) = (task.clone(), Members::default());
        let mut result = None;
        let places = loop {
            let view = self.view(&source, &keys).await?;
            if let Some(places) =
                view.step(step).ok().and_then(|it| Some(it.children.as_ref()?.places()))
            {
                break places;
            }
            match view.inherited(step) {
                Ok(Some(it)) if it.result.is_some() && it.task != source => {
                    source = it.task.clone();
                    result.clone_from(&it.result);
                }
                _ => return Ok(members),
            }
        };
        for position in self.positions_ever_started(&source, step, 0..places).await? {
            let child = position.task(&source);
            let Some(header) = self.read_header(&child).await? else { continue };

            let mark = header.lineage().superseded.clone();
            members.tasks.extend(self.with_started(vec![child.clone()], mark).await?);
            // A rerun replaces the task behind the inherited result, or a later, cancelled one.
            let is_later =
                result.as_ref().is_some_and(|it| !it.had_started(&position, header.created_at));
            if let Some(kept) = members.child.as_ref().filter(|_| is_later) {
                let last = self.latest_task(&child).await?;
                if !self.query(&last, |view| is_cancelled_rerun(view, kept)).await? {
                    continue;
                }
            }
            if places == 1 {
                members.child = Some(child);
            }
        }
        Ok(members)
    }

    /// Adds the tasks that these have started, recursively. Superseded tasks count only if
    /// `superseded` is their rewind.
    async fn with_started(
        &self,
        mut level: Vec<TaskId>,
        superseded: Option<(TaskId, u32)>,
    ) -> Result<Vec<(TaskId, Header)>, EngineError> {
        let (mut found, mut seen) = (Vec::new(), BTreeSet::new());
        let counts = |it: &Header| [&None, &superseded].contains(&&it.lineage().superseded);
        while !level.is_empty() {
            level.retain(|task| seen.insert(task.clone()));
            for (task, header) in self.tasks_where(std::mem::take(&mut level), counts).await? {
                if header.children > 0 {
                    level.extend(self.all_child_tasks(&task).await?);
                }
                if let Some(continuation) = header.continued() {
                    self.start_successor(&task).await?;
                    level.push(continuation.task.clone());
                }
                found.push((task, header));
            }
        }
        Ok(found)
    }

    /// Returns the open tasks that a task or its chain has started detached, directly or through
    /// other tasks.
    pub(crate) async fn open_detached_tasks(
        &self,
        task: &TaskId,
        header: &Header,
    ) -> Result<Vec<TaskId>, EngineError> {
        let chain = header.lineage().chain.as_ref();
        let (mut open, mut level) = (BTreeSet::new(), Vec::new());
        if header.children > 0 {
            level = self.all_child_tasks(task).await?;
        }
        // The first generation is retained with its chain. The others are covered by the index.
        if let Some(chain) = chain {
            open.extend(self.all_linked_tasks(DETACHED, &chain.first).await?);
            if chain.first != *task {
                level.extend(self.all_child_tasks(&chain.first).await?);
            }
        }
        while !level.is_empty() {
            for (task, header) in self.tasks_where(std::mem::take(&mut level), |_| true).await? {
                if header.children > 0 {
                    level.extend(self.all_child_tasks(&task).await?);
                }
                if header.lineage().chain.is_some() {
                    open.extend(self.all_linked_tasks(DETACHED, &task).await?);
                }
                let (latest, header) = match header.continued() {
                    Some(_) => self.latest_generation(&task, &header).await?,
                    None => (task, header),
                };
                if !header.is_child && !header.state.is_final() {
                    open.insert(latest);
                }
            }
        }
        Ok(Vec::from_iter(open))
    }

    /// Returns the entry of a preview for the turns after a rewound one, if there are any.
    pub(super) async fn rewound_turns(
        &self,
        task: &TaskId,
    ) -> Result<Option<RewoundTasks>, EngineError> {
        let header = self.read_header(task).await?;
        let Some(turn) = header.as_ref().and_then(Header::turn) else { return Ok(None) };
        let (later, main) =
            (self.later_turns(turn).await?, StepId::new("main").expect("a valid ID"));
        let (successor, turns) = (later.first().cloned(), later.len() as u32);
        Ok((turns > 0).then(|| RewoundTasks {
            successor,
            turns,
            ..RewoundTasks::new(&main, TasksChoice::Stop, turns, 0)
        }))
    }

    /// Adds what only the other tasks of the job know to the preview of a rewind.
    pub(crate) async fn add_members(
        &self,
        task: &TaskId,
        plan: &mut RewindPlan,
    ) -> Result<(), EngineError> {
        plan.tasks.extend(self.rewound_turns(task).await?);
        for tasks in &mut plan.tasks {
            let parent = ParentStep::new(task, &tasks.step);
            let replaced = ReplacedTasks::in_use(parent, tasks.successor.clone());
            let members = self.members(&replaced).await?.tasks;
            let independent = members.iter().filter(|(_, header)| !header.is_child);
            let open = independent.clone().filter(|(_, header)| !header.state.is_final());
            tasks.open += open.count() as u32;
            tasks.total = tasks.total.max(independent.count() as u32).max(tasks.open);
            tasks.effects = members.iter().map(|(_, header)| header.effects_confirmed).sum();
            if tasks.turns > 0 {
                tasks.effects += self.query(task, count_rewound_effects).await?;
            }
            let gates = Vec::from_iter(members.into_iter().map(|(task, _)| (task, Key::Gate)));
            for gate in self.read_each(&gates).await? {
                let Some(Record::Gate(gate)) = gate else { continue };
                tasks.cancelled +=
                    u32::from(gate.stop.is_some_and(|it| it.by != Principal::system()));
            }
        }
        Ok(())
    }
}

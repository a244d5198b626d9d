//! Computes what a fork inherits: the plan, step outcomes and side effects.
//!
//! Steps that had finished at the checkpoint keep their outcomes without running. The others run,
//! and find the effects of the source in the ledger that both share.

mod effects;
pub mod eligibility;
pub(crate) mod inherit;
mod journals;
pub mod predecessors;
mod undone;

use std::collections::{BTreeMap, BTreeSet};

pub use self::undone::UndoneWork;
use crate::canonical::digest_of;
use crate::error::{CommandRejection, DecideError};
use crate::ids::{StepId, TaskId};
use crate::plan::{EffectClass, OnFailure, Plan, StepPlan};
use crate::state::event::{Change, LineageChange};
use crate::state::lease::Lease;
use crate::state::outcome::{Artifact, ArtifactSummary, Payload};
use crate::state::record::{
    CHILDREN_CHUNK, CarriedState, Definition, Dependent, Effects, ForkOrigin, GivenInput,
    InheritedDefinition, InheritedResult, InheritedStep, Key, Lineage, Meta, Record, SkipReason,
    StepState, StepStatus, WorkspaceHead,
};
use crate::state::superseded::Superseded;
use crate::state::view::View;

/// The maximum number of added steps that a fork inherits from one step. They are created in one
/// commit.
const ADDED_INHERITED_MAX: usize = 150;

/// Everything that a new task inherits from another.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Inheritance {
    /// Where the task was forked. `None` if it replaces another task.
    pub forked_from: Option<ForkOrigin>,
    /// The workspace at the checkpoint.
    pub workspace: Option<Box<WorkspaceHead>>,
    /// The new task's links to the other tasks of its job.
    pub lineage: Option<Box<Lineage>>,
    /// The state that it takes over from an earlier generation.
    pub carried: Option<Box<CarriedState>>,
    /// The reason to cancel it at once, because a person has cancelled the task that it replaces.
    pub cancelled: Option<String>,
    steps: BTreeMap<StepId, InheritedStep>,
    /// Work that the new task must not repeat under other step IDs.
    superseded: Superseded,
    /// Outputs, artifacts, requests, receipts and inputs.
    records: BTreeMap<Key, Record>,
    /// The new task's ID, if it gets its own copies of blobs.
    blobs_of: Option<TaskId>,
    /// Maps the name of each copied blob to that of its source.
    blobs: BTreeMap<String, String>,
    /// Whether the new task runs the calls again that made the functions of its source fail.
    retries_failures: bool,
    /// The effect classes that the new task may use. `None` allows all.
    effects_allowed: Option<BTreeSet<EffectClass>>,
}

impl Inheritance {
    /// Returns true if there is nothing to inherit.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Creates the inheritance of a task that joins a job with these records.
    pub fn of_lineage(lineage: Lineage, records: Vec<(Key, Record)>) -> Self {
        let (lineage, records) = (Some(Box::new(lineage)), BTreeMap::from_iter(records));
        Self { lineage, records, ..Self::default() }
    }

    pub(crate) fn carry(&mut self, published: BTreeMap<String, serde_json::Value>) {
        if !published.is_empty() {
            self.carried.get_or_insert_default().published.extend(published);
        }
    }

    /// Returns the events with which the new task joins its job.
    pub(crate) fn lineage_changes(&self) -> impl Iterator<Item = Change> + use<> {
        let lineage = self.lineage.clone().map(LineageChange::Joined);
        let carried = self.carried.clone().filter(|it| **it != CarriedState::default());
        lineage.into_iter().chain(carried.map(LineageChange::StateCarried)).map(Change::from)
    }

    /// Returns the superseded work that the new task starts with, if any.
    pub fn superseded(&self) -> Option<&Superseded> {
        Some(&self.superseded).filter(|work| !work.is_empty())
    }

    /// Returns true if the step inherits anything.
    pub fn knows(&self, step: &StepId) -> bool {
        self.steps.contains_key(step)
    }

    /// Returns true if the step keeps its result.
    pub fn keeps(&self, step: &StepId) -> bool {
        self.steps.get(step).is_some_and(|it| it.result.is_some())
    }

    /// Iterates over the steps that keep their results.
    pub fn kept_steps(&self) -> impl Iterator<Item = &StepId> {
        self.steps.keys().filter(|step| self.keeps(step))
    }

    /// Iterates over the inherited state of each step.
    pub fn steps(&self) -> impl Iterator<Item = (&StepId, &InheritedStep)> {
        self.steps.iter()
    }

    /// Returns the records to store with the new task.
    pub fn records(&self) -> impl Iterator<Item = (Key, Record)> {
        let steps = self.steps.iter().map(|(step, inherited)| {
            (Key::Inherited(step.clone()), Record::Inherited(Box::new(inherited.clone())))
        });
        let work =
            self.superseded().map(|it| (Key::InheritedEffects, Record::Superseded(it.clone())));
        steps
            .chain(work)
            .chain(self.records.iter().map(|(key, record)| (key.clone(), record.clone())))
    }

    /// Returns the highest number of an inherited task result, or 0.
    pub fn last_result(&self) -> u32 {
        let results = self.steps.values().filter_map(|it| it.result.as_ref()?.task_result.as_ref());
        results.map(|(number, _)| *number).max().unwrap_or(0)
    }

    /// Returns the number of records to store.
    pub fn len(&self) -> usize {
        self.steps.len() + self.records.len() + usize::from(self.superseded().is_some())
    }

    /// Iterates over the blobs to copy, as pairs of the new name and the source's name.
    pub fn blobs(&self) -> impl Iterator<Item = (&String, &String)> {
        self.blobs.iter()
    }

    fn step(&mut self, step: &StepId, from: &TaskId) -> &mut InheritedStep {
        self.steps.entry(step.clone()).or_insert_with(|| InheritedStep {
            task: from.clone(),
            result: None,
            effects: Effects::new(),
            amended: None,
            journal: None,
            call: None,
        })
    }
}

/// A task's plan, reconstructed from its records.
#[derive(Clone, Debug, PartialEq)]
pub struct PlanOfTask {
    /// The plan, with the task's input and goal as of the view. It has no owner or idempotency key.
    pub plan: Plan,
    /// Steps whose `with` or `if` contains templates or an expression.
    pub templated: BTreeSet<StepId>,
    /// For each step with an `if`, the steps that the condition refers to.
    pub named_in_if: BTreeMap<StepId, BTreeSet<StepId>>,
}

/// Reconstructs a task's plan, without its added steps.
pub fn plan_of(task: &View) -> Result<PlanOfTask, DecideError> {
    task.require([Key::Header, Key::Meta, Key::Owner])?;
    let meta = task.meta()?;
    let (mut steps, mut finally) = (Vec::new(), Vec::new());
    let (mut templated, mut named_in_if) = (BTreeSet::new(), BTreeMap::new());
    let definitions = definitions(task)?;
    task.require_edges(&definitions)?;
    for definition in definitions {
        if definition.added_by.is_some() {
            continue;
        }
        let id = &definition.plan.id;
        for dependent in dependents(task, definition)?.into_iter().filter(|it| it.tolerant) {
            let named: &mut BTreeSet<StepId> = named_in_if.entry(dependent.step).or_default();
            named.insert(id.clone());
        }
        if definition.templated {
            templated.insert(id.clone());
        }
        let step = StepPlan { needs: needs(task, definition)?, ..definition.plan.clone() };
        if definition.finally {
            finally.push(step)
        } else {
            steps.push(step)
        };
    }
    let plan = Plan {
        kind: meta.kind.clone(),
        goal: task.owner()?.goal(meta).to_owned(),
        input: task.input()?.clone(),
        owner: None,
        viewers: meta.viewers.clone(),
        operators: meta.operators.clone(),
        approvers: meta.approvers.clone(),
        labels: meta.labels.clone(),
        idempotency_key: None,
        artifacts: meta.artifacts.clone(),
        deadline: meta.deadline,
        retention: Some(meta.retention),
        complete_when: meta.complete_when.clone(),
        output: meta.output.clone(),
        wait_for_handlers: meta.wait_for_handlers,
        flow: meta.flow.inherited(),
        lease: Lease { ends_at: None, ..meta.lease.clone() },
        approve: meta.approve.clone(),
        steps,
        finally,
    };
    Ok(PlanOfTask { plan, templated, named_in_if })
}

/// Returns the definitions of all steps except undo and cleanup steps, oldest first.
fn definitions(task: &View) -> Result<Vec<&Definition>, DecideError> {
    let is_wanted = |it: &&Definition| it.undo_of.is_none() && !it.plan.id.is_cleanup();
    Ok(task.definitions()?.into_iter().filter(is_wanted).collect())
}

fn dependents(task: &View, of: &Definition) -> Result<Vec<Dependent>, DecideError> {
    Ok(task.dependents_of(&of.plan.id)?.into_iter().cloned().collect())
}

fn needs(task: &View, of: &Definition) -> Result<Vec<StepId>, DecideError> {
    Ok(task.needs_of(of)?.into_iter().cloned().collect())
}

impl Inheritance {
    /// Creates an empty inheritance for a fork, which gets its own copies of blobs.
    pub fn of_fork(
        new: TaskId,
        origin: ForkOrigin,
        effects_allowed: Option<BTreeSet<EffectClass>>,
    ) -> Self {
        let (forked_from, blobs_of) = (Some(origin), Some(new));
        Self { forked_from, blobs_of, effects_allowed, ..Self::default() }
    }

    /// Makes the inheritance that of a child task which resumes the task that it replaces.
    pub fn resume_as(&mut self, new: TaskId, effects_allowed: Option<BTreeSet<EffectClass>>) {
        (self.blobs_of, self.effects_allowed) = (Some(new), effects_allowed);
        self.retries_failures = true;
    }

    /// Copies a record, if it exists, to a key of the new task. Returns its digest.
    fn copy(&mut self, task: &View, from: &Key, to: Key) -> Result<Option<String>, DecideError> {
        let Some(mut record) = task.get(from)?.cloned() else { return Ok(None) };
        let digest = match &mut record {
            Record::Payload(payload) => {
                if let Payload::Blob { name, .. } = payload {
                    self.share(name);
                }
                digest_of(payload)
            }
            Record::Value(value) => digest_of(value),
            _ => String::new(),
        };
        self.records.insert(to, record);
        Ok(Some(digest))
    }

    /// Renames a blob for the new task and registers the copy, if that task gets its own blobs.
    fn share(&mut self, name: &mut String) {
        let Some(owner) = &self.blobs_of else { return };
        if let Some((_, content)) = name.split_once('/') {
            let shared = format!("{owner}/{content}");
            let before = std::mem::replace(name, shared.clone());
            self.blobs.insert(shared, before);
        }
    }

    /// Adds the artifacts that a step of `task` produced.
    pub fn add_artifacts(&mut self, task: &TaskId, step: &StepId, mut artifacts: Vec<Artifact>) {
        artifacts.iter_mut().for_each(|artifact| self.share(&mut artifact.blob));
        if let Some(result) = &mut self.step(step, task).result {
            result.artifacts = artifacts.iter().map(ArtifactSummary::from).collect();
        }
        self.records.insert(Key::Artifacts(step.clone()), Record::Artifacts(artifacts));
    }

    /// Adds the results of the plan's settled steps, and the steps that they added. Steps that had
    /// not settled, or that failed the task, run in the fork.
    pub fn add_results(&mut self, task: &View, plan: &Plan) -> Result<(), DecideError> {
        if task.header()?.lineage().continuation.is_some() {
            let why = "it had continued as new by then; fork from an earlier call".to_owned();
            return Err(CommandRejection::ForkRefused(why).into());
        }
        if task.header()?.rewinding > 0 {
            let why = "a rewind is in progress; try again soon".to_owned();
            return Err(CommandRejection::ForkRefused(why).into());
        }
        self.workspace.clone_from(&task.header()?.workspace);
        self.carry(task.published()?.carried);
        let planned: BTreeSet<&StepId> = plan.steps.iter().map(|step| &step.id).collect();
        let definitions = definitions(task)?;
        task.require(definitions.iter().map(|it| Key::Step(it.plan.id.clone())))?;
        task.require_edges(&definitions)?;
        let mut keys = Vec::new();
        for definition in &definitions {
            let (step, state) = (&definition.plan.id, task.step(&definition.plan.id)?);
            let given = state.amended.as_deref();
            keys.extend(given.map(|given| Key::ModifiedInput(step.clone(), given.number)));
            if counts(definition, &state) {
                keys.push(Key::Output(step.clone(), state.round));
                keys.extend(state.input_key(step));
                keys.extend((state.effects > 0).then(|| Key::Effects(step.clone())));
                keys.extend((state.result > 0).then_some(Key::Result(state.result)));
            }
        }
        task.require(keys)?;
        let mut added: BTreeMap<StepId, Vec<&Definition>> = BTreeMap::new();
        let mut children: BTreeMap<Option<&StepId>, Vec<&Definition>> = BTreeMap::new();
        for definition in definitions {
            if !definition.finally
                && definition.call.is_none()
                && !task.step(&definition.plan.id)?.is_withdrawn()
            {
                children.entry(definition.added_by.as_ref()).or_default().push(definition);
            }
        }
        let mut open = children.remove(&None).unwrap_or_default();
        open.retain(|definition| planned.contains(&definition.plan.id));
        while let Some(definition) = open.pop() {
            let step = &definition.plan.id;
            let state = task.step(step)?;
            open.extend(self.add_journal(task, plan, step)?);
            if let Some(given) = state.amended.as_deref() {
                // Use number 0, because the new task's step may be amended before it inherits this
                // input.
                let key = |number| Key::ModifiedInput(step.clone(), number);
                self.copy(task, &key(given.number), key(0))?;
                let given = GivenInput { number: 0, by: given.by.clone() };
                self.step(step, task.task()).amended = Some(given);
            }
            if counts(definition, &state) {
                let children = children.remove(&Some(step)).unwrap_or_default();
                open.extend(&children);
                added.insert(step.clone(), children);
                self.add_result(task, definition, &state)?;
            }
        }
        self.keep_effects(task)?;
        self.keep_work(task)?;
        for (by, definitions) in added {
            self.add_definitions(task, plan, &by, &definitions)?;
        }
        Ok(self.require_free_ids(plan)?)
    }

    fn add_result(
        &mut self,
        task: &View,
        definition: &Definition,
        state: &StepState,
    ) -> Result<(), DecideError> {
        let step = &definition.plan.id;
        let output = (Key::Output(step.clone(), state.round), Key::Output(step.clone(), 1));
        let with = state.input_key(step).map(|key| (key, Key::Resolution(step.clone(), 1)));
        let with_sha256 = match with {
            Some((from, to)) => self.copy(task, &from, to)?,
            None => None,
        };
        let result_sha256 = match state.result {
            0 => None,
            number => self.copy(task, &Key::Result(number), Key::Result(number))?,
        };
        let result = InheritedResult {
            task_result: result_sha256.map(|digest| (state.result, digest)),
            status: state.status.clone(),
            with_sha256,
            output_sha256: self.copy(task, &output.0, output.1)?,
            failure: state.failure.as_deref().filter(|_| has_failed(&state.status)).cloned(),
            signal_at: state.signal_at,
            first_settled_at: definition.call.as_ref().and(state.journaled_at()),
            artifacts: Vec::new(),
            checkpoint: definition.plan.checkpoint.clone(),
            added: Vec::new(),
            workspace: state.workspace.clone(),
            sources: task.sources_read_by(state)?,
            child_starts: child_starts(task, definition, state)?,
        };
        let inherited = self.step(step, task.task());
        inherited.task.clone_from(task.task());
        inherited.result = Some(Box::new(result));
        Ok(())
    }

    /// Returns the definition that an added step has in the new task, without its dependents.
    fn adapt(&self, definition: &Definition, plan: &Plan) -> Definition {
        Definition {
            dependents: Vec::new(),
            dependents_chunks: 0,
            effects_allowed: self.effects_allowed.clone(),
            approve: plan.approve.clone(),
            inherits: self.knows(&definition.plan.id),
            follows_rerun: self.superseded().is_some(),
            revised: 0,
            original_policy: None,
            replaces: None,
            is_guessed_replacement: false,
            ..definition.clone()
        }
    }

    /// Adds the steps that `by` has added, subject to the new task's restrictions.
    fn add_definitions(
        &mut self,
        task: &View,
        plan: &Plan,
        by: &StepId,
        added: &[&Definition],
    ) -> Result<(), DecideError> {
        if added.len() > ADDED_INHERITED_MAX {
            let why = format!(
                "step `{by}` added {} steps across all rounds; a fork can inherit at most \
                 {ADDED_INHERITED_MAX}",
                added.len()
            );
            return Err(CommandRejection::ForkRefused(why).into());
        }
        let mut waits: BTreeMap<StepId, u32> = BTreeMap::new();
        let mut definitions = Vec::new();
        for definition in added {
            let dependents = dependents(task, definition)?;
            for dependent in &dependents {
                *waits.entry(dependent.step.clone()).or_default() += 1;
            }
            let definition = self.adapt(definition, plan);
            let needs = needs(task, &definition)?;
            definitions.push(InheritedDefinition { definition, needs, waits: 0, dependents });
        }
        for added in &mut definitions {
            added.waits = waits.get(&added.definition.plan.id).copied().unwrap_or(0);
        }
        if let Some(result) = &mut self.step(by, task.task()).result {
            result.added = definitions;
        }
        Ok(())
    }
}

/// Returns true if a fork inherits the step's result. A step that was skipped because of a need is
/// evaluated again from that need.
fn counts(definition: &Definition, state: &StepState) -> bool {
    match &state.status {
        StepStatus::Succeeded { .. } => true,
        StepStatus::Skipped { reason, .. } => *reason != SkipReason::Need,
        StepStatus::Failed { .. } => {
            definition.call.is_some() || definition.plan.on_failure == Some(OnFailure::Continue)
        }
        StepStatus::Pending
        | StepStatus::Ready { .. }
        | StepStatus::Retrying { .. }
        | StepStatus::Held { .. } => false,
    }
}

fn has_failed(status: &StepStatus) -> bool {
    matches!(status, StepStatus::Failed { .. })
}

/// Rejects a fork of a child task, which would escape its parent's lease and approvals.
pub fn require_root(source: &Meta) -> Result<(), CommandRejection> {
    let Some(link) = &source.parent else { return Ok(()) };
    let why = format!("this is a child task of {}; fork that task", link.parent());
    Err(CommandRejection::ForkRefused(why))
}

/// Returns [`InheritedResult::child_starts`].
fn child_starts(
    task: &View,
    definition: &Definition,
    state: &StepState,
) -> Result<Option<Vec<(u32, u32)>>, DecideError> {
    let step = &definition.plan.id;
    let Some(children) = &state.children else {
        let has_source = state.has_inherited && definition.plan.uses.children().is_some();
        let inherited = if has_source { task.inherited(step)? } else { None };
        return Ok(inherited.and_then(|it| it.result.as_ref()?.child_starts.clone()));
    };
    let mut starts = Vec::new();
    for chunk in 0..children.places().div_ceil(CHILDREN_CHUNK) {
        if let Some(Record::Children(it)) = task.get(&Key::Children(step.clone(), chunk))? {
            starts
                .extend(it.starts.iter().map(|(at, start)| (chunk * CHILDREN_CHUNK + at, *start)));
        }
    }
    starts.push((children.places(), 0));
    Ok(Some(starts))
}

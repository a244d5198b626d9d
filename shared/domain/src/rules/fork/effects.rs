//! Links a fork, or a child task that replaces another, to the side effects of its source.

use std::collections::{BTreeMap, BTreeSet};

use super::{Inheritance, definitions};
use crate::error::{CommandRejection, DecideError};
use crate::ids::{StepId, TaskId};
use crate::plan::Plan;
use crate::rules::effects::ledger::untaken_entries;
use crate::state::ledger::{Entry, Job, LedgerId};
use crate::state::record::{Continuation, Effect, EffectStatus, Key, StepStatus};
use crate::state::superseded::{ParentStep, ReplacedTasks, SupersededChildren};
use crate::state::view::View;

/// Returns the keys of the records that hold an effect's request and outcome.
fn records_of(step: &StepId, name: &str, effect: &Effect) -> Vec<Key> {
    let request = effect.request_attempt.map(|it| Key::Request(step.clone(), name.to_owned(), it));
    request.into_iter().chain(effect.receipt_key(step, name)).collect()
}

/// Returns true while a rewind is stopping the tasks of its calls.
fn is_stopping_calls(task: &View) -> Result<bool, DecideError> {
    let mut replaced = task.superseded()?.into_iter().flat_map(|list| &list.replaced);
    Ok(task.header()?.lineage().is_collecting
        && replaced.any(|it| it.is_stopped && it.is_collected))
}

impl Inheritance {
    /// Adds the work that a task has done so far, which the new one is expected to take over.
    pub fn add_effects(&mut self, task: &View) -> Result<(), DecideError> {
        if self.forked_from.is_some() {
            self.join_job(task)?;
        }
        let mut steps = Vec::new();
        for definition in definitions(task)?.into_iter().filter(|it| !it.finally) {
            let step = &definition.plan.id;
            let state = task.step(step)?;
            let starts_tasks = definition.plan.uses.children().is_some();
            let may_have_sent = task.may_have_sent(step)?;
            if !may_have_sent && !task.has_work_to_supersede(step)? {
                continue;
            }
            // The child tasks of a step find their predecessors through this link.
            if starts_tasks && (!definition.inherits || state.has_inherited) {
                self.step(step, task.task()).task.clone_from(task.task());
            } else if starts_tasks && let Some(inherited) = task.inherited(step)? {
                self.step(step, &inherited.task);
            }
            if (definition.added_by.is_some() || may_have_sent) && !state.is_withdrawn() {
                steps.push(step.clone());
            }
        }
        self.add_superseded(task, &steps)
    }

    /// Makes a fork share the ledger of its source.
    fn join_job(&mut self, source: &View) -> Result<(), DecideError> {
        // The source reuses their steps as soon as they have ended.
        if is_stopping_calls(source)? {
            let why = "a rewind is in progress; try again once the replaced tasks have ended";
            return Err(CommandRejection::ForkRefused(why.to_owned()).into());
        }
        let header = source.header()?;
        let job = source.job()?;
        let earlier = job.fork.as_ref().map(|fork| source.header_of(fork)).transpose()?.flatten();
        let lineage = self.lineage.get_or_insert_default();
        lineage.forked_chain = header.earlier_generations().cloned();
        lineage.kept_generations =
            earlier.map(|it| it.lineage().kept_generations.clone()).unwrap_or_default();
        if let Some(chain) = header.lineage().chain.as_ref().filter(|it| it.generation > 1) {
            lineage.kept_generations.insert(chain.first.clone(), chain.generation);
        }
        let has_effects = header.effects + header.children > 0 || !header.state.is_final();
        lineage.source =
            has_effects.then(|| source.task().clone()).or(header.lineage().source.clone());
        let root = header.series().unwrap_or(source.task());
        let original = job.original.or_else(|| Some(root.clone()));
        lineage.job = Some(Job { fork: self.blobs_of.clone(), original, ledger: job.ledger });
        Ok(())
    }

    fn add_superseded(&mut self, task: &View, steps: &[StepId]) -> Result<(), DecideError> {
        let mut work = task.work_of(steps)?;
        for SupersededChildren { parent, .. } in &work.children {
            if task.definition(&parent.step)?.call.is_some() {
                work.replaced.push(ReplacedTasks::in_use(parent.clone(), None));
            }
        }
        if let Some(Continuation { step, task: next, .. }) = task.header()?.continued() {
            let parent = ParentStep::new(task.task(), step);
            work.replaced.push(ReplacedTasks::in_use(parent, Some(next.clone())));
        }
        for listed in task.superseded()? {
            work.children.extend_from_slice(&listed.children);
            // Only the rewound task stops them. Another one could stop their replacements instead.
            let collected = listed.replaced.iter().filter(|it| it.is_collected).cloned();
            work.replaced.extend(collected.map(|it| ReplacedTasks { is_stopped: false, ..it }));
        }
        // A child task reads the lists of its ancestors itself.
        let is_fork = self.forked_from.is_some();
        let mut scopes = task.rewound_scopes()?;
        scopes.retain(|scope| is_fork || *scope == task.task());
        work.rewound.extend(untaken_entries(task, scopes)?.into_iter().map(|(it, _)| it));
        let cancellations = task.outstanding_cancellations()?.into_iter();
        let cancellations = cancellations.filter(|(_, ledger)| is_fork || ledger.is_none());
        self.superseded.cancelled.extend(cancellations.map(|(entry, _)| entry.clone()));
        self.superseded.rewound.extend(work.rewound);
        self.superseded.children.extend(work.children);
        self.superseded.replaced.extend(work.replaced);
        Ok(())
    }

    /// Returns the steps whose tasks the new task replaces, and whose effects it has yet to read.
    pub fn replaced_tasks(&self, plan: &Plan) -> Vec<ReplacedTasks> {
        let parents = plan.steps.iter().filter(|step| step.uses.children().is_some());
        let planned = parents.filter_map(|step| {
            let source = self.steps.get(&step.id).filter(|it| it.result.is_none())?;
            Some(ReplacedTasks::in_use(ParentStep::new(&source.task, &step.id), None))
        });
        self.superseded.replaced.iter().cloned().chain(planned).collect()
    }

    /// Requires that the tasks which a predecessor has started still exist at their collection.
    pub fn require_tasks_of(&mut self, predecessor: &TaskId) {
        for replaced in &mut self.superseded.replaced {
            replaced.is_required |= replaced.parent.task == *predecessor;
        }
    }

    /// Removes the child tasks of steps whose results are kept from the superseded list. `then` is
    /// the task at the checkpoint.
    pub(super) fn keep_work(&mut self, then: &View) -> Result<(), DecideError> {
        let is_kept = |step: &StepId| self.steps.get(step).is_some_and(|it| it.result.is_some());
        // A call that has run again since then has tasks which the kept result does not cover.
        let mut rerun = BTreeSet::new();
        for it in self.superseded.children.extract_if(.., |it| is_kept(&it.parent.step)) {
            if then.step(&it.parent.step)?.status.settled_at() != Some(it.at) {
                rerun.insert(it.parent);
            }
        }
        self.superseded
            .replaced
            .retain(|it| !is_kept(&it.parent.step) || rerun.contains(&it.parent));
        Ok(())
    }

    /// Adds the effects that the kept steps had at the checkpoint, with their receipts.
    pub(super) fn keep_effects(&mut self, then: &View) -> Result<(), DecideError> {
        let mut kept = Vec::new();
        for step in self.kept_steps().filter(|it| then.step(it).is_ok_and(|it| it.effects > 0)) {
            if then.is_redone(then.task(), step, then.step(step)?.round)? {
                continue;
            }
            let effects = then.effects(step)?.into_iter();
            let sent = effects.filter(|(_, effect)| effect.is_open() || effect.is_confirmed());
            kept.extend(sent.map(|(name, effect)| (step.clone(), name, effect)));
        }
        then.require(kept.iter().flat_map(|(step, name, it)| records_of(step, name, it)))?;
        let entries =
            kept.iter().map(|(step, name, it)| LedgerId::of_key(&it.key(then.task(), step, name)));
        let entries = BTreeSet::from_iter(entries);
        self.superseded.rewound.retain(|it| !entries.contains(&it.entry));
        kept.into_iter()
            .try_for_each(|(step, name, effect)| self.add_effect(then, &step, name, effect))
    }

    /// Removes the effects that kept steps do not account for: those that have since been undone or
    /// are known not to have happened, and the rewound ones of steps that then had no result.
    pub fn remove_undone(&mut self, source: &View) -> Result<(), DecideError> {
        let mut kept = BTreeMap::new();
        for (step, inherited) in &self.steps {
            let status = inherited.result.as_ref().map(|it| &it.status);
            let has_succeeded = matches!(status, Some(StepStatus::Succeeded { .. }));
            for (name, effect) in &inherited.effects {
                let entry = LedgerId::of_key(&effect.key(source.task(), step, name));
                kept.insert(entry, (step.clone(), name.clone(), has_succeeded));
            }
        }
        let entries = source.entries(&source.job()?, kept.keys())?.into_iter();
        let mut removed = Vec::from_iter(entries.filter(|it| !it.stands()).map(Entry::id));
        for (rewound, _) in untaken_entries(source, source.rewound_scopes()?)? {
            if kept.get(&rewound.entry).is_some_and(|(.., has_succeeded)| !has_succeeded) {
                removed.push(rewound.entry.clone());
                self.superseded.rewound.push(rewound);
            }
        }
        for (step, name, _) in removed.iter().map(|entry| &kept[entry]) {
            let effect = self.step(step, source.task()).effects.remove(name);
            for key in effect.iter().flat_map(|effect| records_of(step, name, effect)) {
                self.records.remove(&key);
            }
        }
        Ok(())
    }

    /// Returns the step and the entry of each effect that the new task is expected to take.
    pub fn rewound_effects(&self, source: &View) -> Result<Vec<(StepId, Entry)>, DecideError> {
        let steps = self.superseded.rewound.iter().map(|it| (&it.entry, &it.step));
        let steps = BTreeMap::from_iter(steps);
        let mut entries = source.entries(&source.job()?, steps.keys().copied())?;
        entries.retain(|entry| entry.stands());
        entries.sort_by_key(|entry| entry.at);
        Ok(entries.into_iter().map(|it| (steps[&it.id()].clone(), it.clone())).collect())
    }

    fn add_effect(
        &mut self,
        task: &View,
        step: &StepId,
        name: String,
        mut effect: Effect,
    ) -> Result<(), DecideError> {
        if let Some(attempt) = effect.request_attempt {
            let of = |attempt| Key::Request(step.clone(), name.clone(), attempt);
            self.copy(task, &of(attempt), of(0))?;
        }
        let receipt = Key::Receipt(step.clone(), name.clone(), effect.generation);
        match &mut effect.status {
            EffectStatus::Confirmed { output_round, confirmation, receipt_sha256, .. } => {
                *confirmation = None;
                let from = match output_round.take() {
                    Some(round) => Key::Output(step.clone(), round),
                    None => receipt.clone(),
                };
                if let Some(digest) = self.copy(task, &from, receipt)? {
                    *receipt_sha256 = digest;
                }
            }
            EffectStatus::InFlight => {
                effect.status = EffectStatus::Uncertain { since: effect.intended_at };
            }
            EffectStatus::Uncertain { .. } | EffectStatus::NotApplied { .. } => {}
        }
        self.step(step, task.task()).effects.insert(name, effect.handed_down(task.task()));
        Ok(())
    }
}

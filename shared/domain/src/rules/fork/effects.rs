//! Passes a task's side effects on to the task that replaces it or is forked from it.

use std::collections::{BTreeMap, BTreeSet};

use super::unrestored::{unrestored, unrestored_effects};
use super::{Inheritance, definitions};
use crate::error::{CommandRejection, DecideError};
use crate::ids::{StepId, TaskId};
use crate::plan::Plan;
use crate::rules::effects::{requests, shared_keys};
use crate::state::record::{
    Continuation, Definition, Effect, EffectStatus, Effects, Key, RepeatedStart,
};
use crate::state::superseded::{
    ParentStep, ReceiptLocation, ReplacedTasks, Sender, SupersededChildren, SupersededEffect,
};
use crate::state::view::{View, receipt_key};

/// Returns the keys of the records that hold an effect's request and outcome.
fn records_of(step: &StepId, name: &str, effect: &Effect) -> Vec<Key> {
    let request = effect.request_attempt.map(|it| Key::Request(step.clone(), name.to_owned(), it));
    request.into_iter().chain(effect.receipt_key(step, name)).collect()
}

/// Returns the ledgers of all steps with effects or child tasks, including inherited ledgers of
/// steps that the task has not reached.
fn ledgers<'v>(
    task: &'v View,
    steps: &[&'v Definition],
) -> Result<Vec<(&'v StepId, Effects)>, DecideError> {
    let mut own = Vec::new();
    for definition in steps {
        let step = &definition.plan.id;
        let is_reached = !definition.inherits || task.step(step)?.has_inherited;
        if is_reached && task.has_work_to_supersede(step)? {
            own.push(step);
        }
    }
    task.require(own.iter().map(|step| Key::Effects((*step).clone())))?;
    let inherited = unrestored(task, steps)?.into_iter();
    let mut ledgers = Vec::from_iter(inherited.map(|(it, of)| (&it.plan.id, of.effects.clone())));
    for step in own {
        ledgers.push((step, task.effects(step)?));
    }
    Ok(ledgers)
}

/// Returns the keys of the effects that other tasks have resent, although a crash has kept the
/// task from recording that.
fn resent_keys(
    task: &View,
    ledgers: &[(&StepId, Effects)],
) -> Result<BTreeSet<String>, DecideError> {
    let (mut resent, mut owned) = (BTreeSet::new(), BTreeSet::new());
    for (step, effects) in ledgers {
        for (name, effect) in effects {
            let is_resent = task.is_resent_elsewhere(step, name, effect)?;
            let keys = if is_resent { &mut resent } else { &mut owned };
            keys.insert(effect.key(task.task(), step, name));
        }
    }
    // A key can return to another call of the task.
    Ok(&resent - &owned)
}

/// Returns true while a rewind is stopping tasks whose effects belong in the ledger.
fn is_stopping_calls(task: &View) -> Result<bool, DecideError> {
    let mut replaced = task.superseded()?.into_iter().flat_map(|list| &list.replaced);
    Ok(task.header()?.lineage().is_collecting
        && replaced.any(|it| it.is_stopped && it.is_collected))
}

impl Inheritance {
    /// Adds the effects that a task has sent or inherited so far, or may have sent. Undone effects
    /// and those of `finally` steps are excluded.
    pub fn add_effects(&mut self, task: &View) -> Result<(), DecideError> {
        if self.forked_from.is_some()
            && let Some(why) =
                unrestored_effects(task, definitions(task)?.into_iter().map(|it| &it.plan.id))?
        {
            return Err(CommandRejection::ForkRefused(why).into());
        }
        // The source reuses their steps as soon as they have ended.
        if self.forked_from.is_some() && is_stopping_calls(task)? {
            let why = "a rewind is in progress; try again once the replaced tasks have ended";
            return Err(CommandRejection::ForkRefused(why.to_owned()).into());
        }
        if self.forked_from.is_some()
            && let Some(first) = task.header()?.earlier_generations()
        {
            self.lineage.get_or_insert_default().forked_chain = Some(first.clone());
        }
        if let Some(earlier) = &task.header()?.lineage().repeats {
            let earlier = RepeatedStart::of(earlier.task.clone());
            self.lineage.get_or_insert_default().repeats.get_or_insert(earlier);
        }
        if self.forked_from.is_some() {
            self.carry(BTreeMap::new(), shared_keys::for_fork(task)?);
        }
        // A fork is in another partition, so it cannot share the ledgers of its source.
        self.add_effects_of(task, self.forked_from.is_some())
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

    /// Like [`Self::add_effects`], without the ledgers that the task shares.
    pub(crate) fn add_own_effects(&mut self, task: &View) -> Result<(), DecideError> {
        self.add_effects_of(task, false)
    }

    fn add_effects_of(&mut self, task: &View, with_shared: bool) -> Result<(), DecideError> {
        let steps: Vec<_> = definitions(task)?.into_iter().filter(|it| !it.finally).collect();
        let ledgers = ledgers(task, &steps)?;
        task.require(ledgers.iter().flat_map(|(step, effects)| {
            effects.iter().flat_map(|(name, effect)| records_of(step, name, effect))
        }))?;
        let keys = Vec::from_iter(ledgers.iter().flat_map(|(step, effects)| {
            effects.iter().map(|(name, it)| (it.key(task.task(), step, name), it.origin.as_ref()))
        }));
        let mut gone = task.undone_keys(keys.iter().map(|(key, origin)| (key, *origin)))?;
        let resent = resent_keys(task, &ledgers)?;
        gone.extend(resent.iter().cloned());
        self.remove_undone(task)?;
        for (step, effects) in ledgers {
            self.step(step, task.task()).task.clone_from(task.task());
            for (name, effect) in effects {
                let is_gone = gone.contains(&effect.key(task.task(), step, &name));
                if !is_gone && (effect.is_open() || effect.is_confirmed()) {
                    self.add_effect(task, step, name, effect)?;
                }
            }
        }
        self.add_superseded(task, &steps, with_shared, &resent)
    }

    /// Removes the orphaned effects of earlier tasks that `task` has confirmed and undone.
    fn remove_undone(&mut self, task: &View) -> Result<(), DecideError> {
        let keys = Vec::from_iter(self.steps.iter().flat_map(|(step, inherited)| {
            let open = inherited.effects.iter().filter(|(_, effect)| effect.is_open());
            open.map(|(name, effect)| effect.key(task.task(), step, name))
        }));
        let undone = task.undone_keys(keys.iter().map(|key| (key, None)))?;
        for (step, inherited) in &mut self.steps {
            inherited.effects.retain(|name, it| !undone.contains(&it.key(task.task(), step, name)));
        }
        self.superseded.effects.retain(|it| !undone.contains(&it.key));
        Ok(())
    }

    /// Lists the work as superseded too, since the new task may use other step IDs.
    fn add_superseded(
        &mut self,
        task: &View,
        steps: &[&Definition],
        with_shared: bool,
        resent: &BTreeSet<String>,
    ) -> Result<(), DecideError> {
        let mut sources = Vec::new();
        for definition in steps {
            let (step, state) = (&definition.plan.id, task.step(&definition.plan.id)?);
            let may_move = definition.added_by.is_some() || state.effects > 0;
            if may_move && task.has_work_to_supersede(step)? && !state.is_withdrawn() {
                sources.push(step.clone());
            }
        }
        let mut work = task.work_of(&sources)?;
        work.effects.retain(|it| it.receipt.is_some() || !resent.contains(&it.key));
        for SupersededChildren { parent, .. } in &work.children {
            if task.definition(&parent.step)?.call.is_some() {
                work.replaced.push(ReplacedTasks::in_use(parent.clone(), None));
            }
        }
        if let Some(Continuation { step, task: next, .. }) = task.header()?.continued() {
            let parent = ParentStep::new(task.task(), step);
            work.replaced.push(ReplacedTasks::in_use(parent, Some(next.clone())));
        }
        work.effects.extend(task.outstanding_effects(|_| true)?);
        work.effects.retain(|it| with_shared || it.ledger.is_none());
        for listed in task.superseded()? {
            work.children.extend_from_slice(&listed.children);
            // Only the rewound task stops them. Another one could stop their replacements instead.
            let collected = listed.replaced.iter().filter(|it| it.is_collected).cloned();
            work.replaced.extend(collected.map(|it| ReplacedTasks { is_stopped: false, ..it }));
        }
        let cancellations = task.outstanding_cancellations()?.into_iter();
        let cancellations = cancellations.filter(|(_, ledger)| with_shared || ledger.is_none());
        self.superseded.cancelled.extend(cancellations.map(|(entry, _)| entry.clone()));
        let mut excluded = task.undone_entries(&work.effects)?;
        excluded.extend(self.superseded.effects.iter().map(|effect| effect.key.clone()));
        // If two steps share a receipt, the added one needs the entry, because its ID may change.
        let planned = steps.iter().filter(|it| it.added_by.is_none()).map(|it| &it.plan.id);
        let planned = BTreeSet::from_iter(planned);
        // Among added steps, an entry that a decision has settled must not hide one that is open.
        work.effects.sort_by_key(|effect| (planned.contains(&effect.step), effect.exact_only));
        work.effects.retain(|effect| excluded.insert(effect.key.clone()));
        task.require(work.effects.iter().filter_map(receipt_key))?;
        for (number, effect) in (self.superseded.effects.len()..).zip(&mut work.effects) {
            let from = receipt_key(effect);
            effect.request = requests::of_entry(task, effect)?;
            effect.is_named = task.is_of_named_step(effect)?;
            let is_recovered = effect.is_recovered();
            if let Some(task) = effect.ledger.take().filter(|_| effect.sender.is_none()) {
                // Its step ID belongs to that task, and may name another effect in the new one.
                let step = effect.step.clone();
                effect.sender =
                    Some(Box::new(Sender { task, step, child: None, kind: None, round: 0 }));
            }
            effect.is_copied = is_recovered || effect.sender.is_none();
            // No effect name contains `~`, so the new task's own receipts cannot replace the copy.
            let copy = ReceiptLocation::Record(format!("{}~{number}", effect.name));
            (effect.receipt, effect.revised) = (from.as_ref().map(|_| copy), 0);
            if let (Some(from), Some(to)) = (from, receipt_key(effect)) {
                self.copy(task, &from, to)?;
            }
        }
        self.superseded.effects.extend(work.effects);
        self.superseded.children.extend(work.children);
        self.superseded.replaced.extend(work.replaced);
        Ok(())
    }

    /// Removes the work of steps whose results are kept from the superseded list. `then` is the
    /// task at the checkpoint.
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
        self.keep_effects(then)
    }

    /// Restores the effects that kept steps had at the checkpoint, so that a rewind finds them
    /// there. The effects of their later runs remain outstanding instead.
    fn keep_effects(&mut self, then: &View) -> Result<(), DecideError> {
        let entries = self.superseded.effects.iter();
        let listed = BTreeSet::from_iter(entries.clone().map(|it| it.key.clone()));
        let steps = BTreeSet::from_iter(entries.map(|it| &it.step).filter(|it| self.keeps(it)));
        let steps = Vec::from_iter(steps.into_iter().cloned());
        let mut work = then.work_of(&steps)?.effects;
        if self.forked_from.is_some() {
            let earlier = BTreeSet::from_iter(work.iter().map(|it| (&it.step, &it.key)));
            for step in &steps {
                self.remove_effects(then.task(), step, |name, effect| {
                    let key = effect.key(then.task(), step, name);
                    listed.contains(&key) && !earlier.contains(&(step, &key))
                });
            }
        }
        work.retain(|it| listed.contains(&it.key));
        let mut kept = self.restore_effects(then, work)?;
        for effect in then.superseded()?.into_iter().flat_map(|listed| &listed.effects) {
            kept.remove(&effect.key);
        }
        for effect in self.superseded.effects.extract_if(.., |effect| kept.contains(&effect.key)) {
            receipt_key(&effect).map(|key| self.records.remove(&key));
        }
        Ok(())
    }

    /// Makes steps record effects that they had at the checkpoint, and returns their keys. It skips
    /// those whose outcome only the ledger knows.
    fn restore_effects(
        &mut self,
        then: &View,
        entries: Vec<SupersededEffect>,
    ) -> Result<BTreeSet<String>, DecideError> {
        let (mut keys, mut replaced) = (BTreeSet::new(), Vec::new());
        for SupersededEffect { step, name, key, .. } in entries {
            let current = self.step(&step, then.task()).effects.get(&name);
            if current.is_none_or(|it| it.key(then.task(), &step, &name) != key) {
                let confirmed = then.effects(&step)?.remove(&name).filter(Effect::is_confirmed);
                let Some(effect) = confirmed else { continue };
                replaced.push((step, name, effect));
            }
            keys.insert(key);
        }
        then.require(replaced.iter().flat_map(|(step, name, it)| records_of(step, name, it)))?;
        for (step, name, effect) in replaced {
            self.remove_effects(then.task(), &step, |other, _| other == name);
            self.add_effect(then, &step, name, effect)?;
        }
        Ok(keys)
    }

    /// Removes some of a step's inherited effects, with their requests and receipts.
    fn remove_effects(
        &mut self,
        source: &TaskId,
        step: &StepId,
        is_removed: impl Fn(&str, &Effect) -> bool,
    ) {
        let effects = &mut self.step(step, source).effects;
        let removed = effects.extract_if(.., |name, effect| is_removed(name, effect));
        for key in Vec::from_iter(removed.flat_map(|(name, it)| records_of(step, &name, &it))) {
            self.records.remove(&key);
        }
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
            EffectStatus::InFlight if !task.header()?.state.is_final() => {
                let why = format!("effect `{name}` of step `{step}` is being sent; try again soon");
                return Err(CommandRejection::ForkRefused(why).into());
            }
            EffectStatus::InFlight => {
                effect.status = EffectStatus::Uncertain { since: effect.intended_at };
            }
            EffectStatus::Uncertain { .. } | EffectStatus::NotApplied { .. } => {}
        }
        let root = task.meta()?.parent.as_ref().and_then(|link| link.ancestors.first());
        let is_replaced = root.is_some() && root == self.root.as_ref();
        let is_orphaned = is_replaced && effect.is_open() && task.header()?.state.is_final();
        let effect = Effect { is_orphaned, ..effect.handed_down(task.task()) };
        self.step(step, task.task()).effects.insert(name, effect);
        Ok(())
    }
}

//! Reads and derives a task's superseded work.

use super::View;
use crate::canonical::digest_of;
use crate::error::DecideError;
use crate::ids::{StepId, TaskId};
use crate::plan::StepPlan;
use crate::state::record::{CallKind, Effect, EffectStatus, Key, Lineage, Record};
use crate::state::superseded::{
    EffectRef, Match, Matched, ParentStep, ReceiptLocation, SHARDS, Superseded, SupersededChildren,
    SupersededEffect, shard_of,
};

/// The outcome of an effect that was uncertain when it was listed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ReportedOutcome {
    Confirmed { receipt: Key },
    NotApplied,
}

/// Returns the key of a superseded effect's receipt, if it has one.
pub(crate) fn receipt_key(effect: &SupersededEffect) -> Option<Key> {
    let step = effect.step.clone();
    let key = match effect.receipt.as_ref()? {
        ReceiptLocation::Output(round) => Key::Output(step, *round),
        ReceiptLocation::Record(name) => Key::Receipt(step, name.clone(), effect.generation),
    };
    Some(key_in(effect.ledger.as_ref(), key))
}

fn matched_key(effect: &SupersededEffect) -> Key {
    key_in(effect.ledger.as_ref(), Key::Matched(shard_of(&effect.step)))
}

/// Returns a digest of what a step calls and with which input, independent of its ID.
pub(crate) fn call_digest(step: &StepPlan) -> String {
    digest_of(&(&step.uses, &step.with))
}

/// Returns the key of a record of this task, or of another task's `ledger`.
pub(crate) fn key_in(ledger: Option<&TaskId>, key: Key) -> Key {
    match ledger {
        Some(task) => Key::Foreign(task.clone(), Box::new(key)),
        None => key,
    }
}

impl View {
    /// Changes the task's links to the other tasks of its job.
    pub(crate) fn edit_lineage(
        &mut self,
        edit: impl FnOnce(&mut Lineage),
    ) -> Result<(), DecideError> {
        self.edit_header(|header| edit(header.lineage.get_or_insert_default()))
    }

    /// Identifies the current generation of a step's effect.
    pub(crate) fn effect_ref<'a>(
        &self,
        step: &'a StepId,
        name: &'a str,
        effect: &Effect,
    ) -> EffectRef<'a> {
        let key = effect.key(self.task(), step, name);
        EffectRef { step, name, generation: Some(effect.generation), key }
    }

    /// Returns true if the step of an entry still has that generation of its effect.
    pub(crate) fn is_current_effect(&self, entry: &SupersededEffect) -> Result<bool, DecideError> {
        let own = self.effects(&entry.step)?.remove(&entry.name);
        Ok(own.is_some_and(|own| entry.is(&self.effect_ref(&entry.step, &entry.name, &own))))
    }

    /// Returns the outcome of an uncertain effect, if an operator or a late worker has reported it
    /// since the entry was listed.
    pub(crate) fn reported_outcome(
        &self,
        entry: &SupersededEffect,
    ) -> Result<Option<ReportedOutcome>, DecideError> {
        if entry.receipt.is_some() {
            return Ok(None);
        }
        let (task, step) = entry.sent_by(self.task());
        let effects = self.get(&self.key_of(task, Key::Effects(step.clone())))?;
        let Some(Record::Effects(effects)) = effects else { return Ok(None) };
        let effect = effects.get(&entry.name);
        let effect = effect.filter(|it| it.key(task, step, &entry.name) == entry.key);
        Ok(effect.filter(|it| !it.is_open()).map(|it| match it.receipt_key(step, &entry.name) {
            Some(receipt) => ReportedOutcome::Confirmed { receipt: self.key_of(task, receipt) },
            None => ReportedOutcome::NotApplied,
        }))
    }

    /// Like [`receipt_key`], but also finds a receipt that was reported after the entry was listed.
    pub(crate) fn latest_receipt_key(
        &self,
        entry: &SupersededEffect,
    ) -> Result<Option<Key>, DecideError> {
        Ok(match self.reported_outcome(entry)? {
            Some(ReportedOutcome::Confirmed { receipt }) => Some(receipt),
            _ => receipt_key(entry),
        })
    }

    /// Returns the outstanding effects that `is_wanted` selects, from the task's own ledger and
    /// from those that it shares.
    pub fn outstanding_effects(
        &self,
        is_wanted: impl Fn(&SupersededEffect) -> bool,
    ) -> Result<Vec<SupersededEffect>, DecideError> {
        let header = self.header()?;
        let own = header.has_superseded.then(|| self.task());
        let mut lost = Vec::new();
        for task in own.into_iter().chain(&header.lineage().ledgers) {
            let keys = (0..SHARDS).map(Key::Superseded).chain([Key::InheritedEffects]);
            self.require(keys.map(|key| self.key_of(task, key)))?;
            lost.extend(self.lost_entries(task, &is_wanted)?);
        }
        let entries = self.ledger_entries(is_wanted)?.into_iter().chain(self.with_matches(lost)?);
        let outstanding = entries.filter_map(|(effect, how)| match how {
            Some(Match::Inherited | Match::InheritedDifferent | Match::Taken) => None,
            Some(Match::Different) => Some(SupersededEffect { exact_only: true, ..effect }),
            None => Some(effect),
        });
        Ok(outstanding.collect())
    }

    /// Like [`Self::outstanding_effects`], for those that a child task has inherited and not used.
    pub(crate) fn inherited_effects(
        &self,
        is_wanted: impl Fn(&SupersededEffect) -> bool,
    ) -> Result<Vec<SupersededEffect>, DecideError> {
        let entries = self.ledger_entries(is_wanted)?.into_iter();
        let inherited = entries.filter_map(|(effect, how)| match how? {
            Match::Inherited => Some(effect),
            Match::InheritedDifferent => Some(SupersededEffect { exact_only: true, ..effect }),
            Match::Different | Match::Taken => None,
        });
        Ok(inherited.collect())
    }

    /// Records that a step uses the receipt of an effect, in the ledgers that have passed it on.
    pub(crate) fn take_inherited(&mut self, key: &str) -> Result<(), DecideError> {
        // Stored events rely on this condition, although a copied ledger can pass effects on too.
        let lineage = self.header()?.lineage();
        if !lineage.has_collected && lineage.ledgers.is_empty() {
            return Ok(());
        }
        for effect in self.inherited_effects(|it| it.key == key)? {
            self.record_match(&effect, Match::Taken)?;
        }
        Ok(())
    }

    fn ledger_entries(
        &self,
        is_wanted: impl Fn(&SupersededEffect) -> bool,
    ) -> Result<Vec<(SupersededEffect, Option<Match>)>, DecideError> {
        let own = self.superseded()?.into_iter().flat_map(|list| &list.effects);
        let mut found = Vec::from_iter(own.filter(|it| is_wanted(it)).cloned());
        for task in &self.header()?.lineage().ledgers {
            let keys = (0..SHARDS).map(|shard| key_in(Some(task), Key::Superseded(shard)));
            self.require(keys.clone())?;
            for key in keys {
                let Some(Record::Superseded(list)) = self.get(&key)? else { continue };
                found.extend(list.effects.iter().filter(|it| is_wanted(it)).map(|effect| {
                    SupersededEffect { ledger: Some(task.clone()), ..effect.clone() }
                }));
            }
        }
        self.with_matches(found)
    }

    fn with_matches(
        &self,
        found: Vec<SupersededEffect>,
    ) -> Result<Vec<(SupersededEffect, Option<Match>)>, DecideError> {
        self.require(found.iter().map(matched_key))?;
        found.into_iter().map(|it| self.match_of(&it).map(|how| (it, how))).collect()
    }

    /// Returns true if a function's call of a named step declared the effect. Workers announce such
    /// steps, unlike closures.
    pub(crate) fn is_of_named_step(&self, effect: &SupersededEffect) -> Result<bool, DecideError> {
        if effect.is_named || effect.sender.is_some() {
            return Ok(effect.is_named);
        }
        let key = key_in(effect.ledger.as_ref(), Key::Definition(effect.step.clone()));
        Ok(matches!(self.get(&key)?, Some(Record::Definition(step))
            if (step.is_call(CallKind::Step) || step.is_call(CallKind::Local))
                && step.plan.effect.is_some()))
    }

    /// Returns how any task of the job has matched an entry.
    pub(crate) fn match_of(&self, effect: &SupersededEffect) -> Result<Option<Match>, DecideError> {
        Ok(match self.get(&matched_key(effect))? {
            Some(Record::Matched(matched)) => matched.get(&effect.id()).copied(),
            _ => None,
        })
    }

    /// Records a match in the entry's ledger. The commit guards that record, so only one task can
    /// take a receipt.
    pub(crate) fn record_match(
        &mut self,
        effect: &SupersededEffect,
        how: Match,
    ) -> Result<(), DecideError> {
        self.edit_matches(matched_key(effect), |matched| {
            let known = matched.entry(effect.id()).or_insert(how);
            *known = how.and(*known);
        })
    }

    /// Updates a record of matches, and writes it only if it changes.
    pub(super) fn edit_matches(
        &mut self,
        key: Key,
        edit: impl FnOnce(&mut Matched),
    ) -> Result<(), DecideError> {
        let before = match self.get(&key)? {
            Some(Record::Matched(matched)) => matched.clone(),
            _ => Matched::new(),
        };
        let mut matched = before.clone();
        edit(&mut matched);
        if matched == before { Ok(()) } else { self.put(key, Some(Record::Matched(matched))) }
    }

    /// Forgets the earlier matches of effects that are listed again. An entry of a replaced task
    /// that is listed already comes from a duplicate of the same collection.
    pub(crate) fn forget_matches(
        &mut self,
        effects: &[SupersededEffect],
    ) -> Result<(), DecideError> {
        if !self.header()?.has_superseded {
            return Ok(());
        }
        let keys = |it: &SupersededEffect| [matched_key(it), Key::Superseded(shard_of(&it.step))];
        self.require(effects.iter().flat_map(keys))?;
        for effect in effects {
            let listed = self.superseded_shard(shard_of(&effect.step))?;
            let is_replaced = effect.sender.as_ref().is_some_and(|it| it.round > 0);
            if is_replaced && listed.is_some_and(|list| list.effects.contains(effect)) {
                continue;
            }
            self.edit_matches(matched_key(effect), |matched| {
                matched.remove(&effect.id());
            })?;
        }
        Ok(())
    }

    /// Returns all shards of the task's superseded work.
    pub fn superseded(&self) -> Result<Vec<&Superseded>, DecideError> {
        let shards = if self.header()?.has_superseded { SHARDS } else { 0 };
        self.require((0..shards).map(Key::Superseded))?;
        (0..shards).filter_map(|shard| self.superseded_shard(shard).transpose()).collect()
    }

    /// Returns one shard of the task's superseded work.
    pub(crate) fn superseded_shard(&self, shard: u32) -> Result<Option<&Superseded>, DecideError> {
        if !self.header()?.has_superseded {
            return Ok(None);
        }
        Ok(match self.get(&Key::Superseded(shard))? {
            Some(Record::Superseded(listed)) => Some(listed),
            _ => None,
        })
    }

    /// Returns true if a step has recorded effects, or has child tasks that may have.
    pub(crate) fn has_work_to_supersede(&self, step: &StepId) -> Result<bool, DecideError> {
        let (definition, state) = (self.definition(step)?, self.step(step)?);
        let inherits = definition.inherits || definition.replaces.is_some();
        let inherits_children = inherits && definition.plan.uses.children().is_some();
        Ok(state.effects > 0 || state.children.is_some() || inherits_children)
    }

    /// Lists the effects and child tasks of steps that are being superseded.
    pub(crate) fn work_of(&self, steps: &[StepId]) -> Result<Superseded, DecideError> {
        self.require_steps(steps)?;
        self.require(steps.iter().cloned().map(Key::Effects))?;
        let mut work = Superseded::default();
        for step in steps {
            let definition = self.definition(step)?;
            if let Some(children) = definition.plan.uses.children() {
                work.children.push(SupersededChildren {
                    parent: ParentStep::new(self.task(), step),
                    kind: children.plan.kind.clone(),
                    is_guessed: false,
                    call_sha256: call_digest(&definition.plan),
                    at: self.step(step)?.status.settled_at().unwrap_or(self.header()?.changed_at),
                });
            }
            for (name, effect) in self.effects(step)? {
                let receipt = match effect.status {
                    EffectStatus::Confirmed { output_round: Some(round), .. } => {
                        Some(ReceiptLocation::Output(round))
                    }
                    EffectStatus::Confirmed { .. } => Some(ReceiptLocation::Record(name.clone())),
                    EffectStatus::InFlight | EffectStatus::Uncertain { .. } => None,
                    EffectStatus::NotApplied { .. } => continue,
                };
                work.effects.push(SupersededEffect {
                    step: step.clone(),
                    revised: definition.revised,
                    handler: definition.plan.uses.as_str().to_owned(),
                    key: effect.key(self.task(), step, &name),
                    name,
                    generation: effect.generation,
                    class: effect.class,
                    request_sha256: effect.sent_sha256().to_owned(),
                    worker: effect.worker,
                    at: effect.intended_at,
                    receipt,
                    exact_only: false,
                    sender: None,
                    request: effect.sent_request.and_then(|sent| sent.shown),
                    is_named: false,
                    is_copied: false,
                    is_manual: effect.is_manual,
                    is_retry: effect.is_retry,
                    args_sha256: None,
                    retry_hold: None,
                    ledger: None,
                });
            }
        }
        Ok(work)
    }
}

//! Recovers ledger entries that earlier versions removed by mistake.
//!
//! They identified an entry by its step, name and generation. A fork or restarted child task counts
//! its own generations, so clearing one of its effects could clear a copied one too. The immutable
//! record from which the ledger was filled still has that entry.

use std::collections::BTreeSet;

use crate::error::DecideError;
use crate::ids::{StepId, TaskId};
use crate::state::record::{Effect, Key, Record, sender_of};
use crate::state::superseded::{SHARDS, Sender, SupersededEffect};
use crate::state::view::View;

impl View {
    /// Returns the entries that a task's ledger may have lost. They have a `sender`, so a decision
    /// about one is recorded as a match and needs no entry in the ledger.
    pub(in crate::state) fn lost_entries(
        &self,
        task: &TaskId,
        is_wanted: impl Fn(&SupersededEffect) -> bool,
    ) -> Result<Vec<SupersededEffect>, DecideError> {
        let copied = self.entries_in(task, Key::InheritedEffects)?.iter();
        let unmarked = copied.filter(|it| !it.is_copied && it.sender.is_none());
        let recovered = unmarked.filter_map(|it| self.to_recovered(task, it));
        let mut candidates = Vec::from_iter(recovered.filter(is_wanted));
        if candidates.is_empty() {
            return Ok(candidates);
        }
        let mut listed = Vec::new();
        for shard in 0..SHARDS {
            listed.extend(self.entries_in(task, Key::Superseded(shard))?);
        }
        let keys = BTreeSet::from_iter(listed.iter().map(|it| &it.key));
        candidates.retain(|it| !keys.contains(&it.key));
        let mut lost = self.colliding_entries(task, candidates)?;
        if lost.is_empty() {
            return Ok(lost);
        }

        // Under those versions, a step that took a receipt kept its own key and the sender's time.
        let is_own = |key: &str| sender_of(key).is_some_and(|(sender, _)| sender == *task);
        for holder in listed.into_iter().filter(|it| is_own(&it.key)) {
            lost.retain(|it| (it.at, &it.request_sha256) != (holder.at, &holder.request_sha256));
        }
        let steps = Vec::from_iter(self.definitions_of(task)?.into_iter().map(|it| &it.plan.id));
        self.require(steps.iter().map(|it| self.key_of(task, Key::Effects((*it).clone()))))?;
        for step in steps {
            for (name, holder) in self.effects_in(task, step)? {
                let key = holder.key(task, step, name);
                lost.retain(|it| {
                    let is_same = it.key == key || (is_own(&key) && it.at == holder.intended_at);
                    !is_same || it.request_sha256 != holder.request_sha256
                });
            }
        }
        Ok(lost)
    }

    fn to_recovered(&self, owner: &TaskId, entry: &SupersededEffect) -> Option<SupersededEffect> {
        let (task, _) = sender_of(&entry.key)?;
        let sender = Sender { task, step: entry.step.clone(), child: None, kind: None, round: 0 };
        Some(SupersededEffect {
            sender: Some(Box::new(sender)),
            is_copied: true,
            ledger: (owner != self.task()).then(|| owner.clone()),
            ..entry.clone()
        })
    }

    /// Keeps the entries whose step has had another effect with the same name and generation.
    fn colliding_entries(
        &self,
        task: &TaskId,
        entries: Vec<SupersededEffect>,
    ) -> Result<Vec<SupersededEffect>, DecideError> {
        self.require(entries.iter().map(|it| self.key_of(task, Key::Effects(it.step.clone()))))?;
        let mut others = Vec::new();
        for entry in entries {
            let has_other = self.effects_in(task, &entry.step)?.into_iter().any(|(name, own)| {
                *name == entry.name
                    && own.generation >= entry.generation
                    && own.key(task, &entry.step, name) != entry.key
            });
            others.extend(has_other.then_some(entry));
        }
        let keys = |it: &SupersededEffect| {
            let step = || it.step.clone();
            [Key::Step(step()), Key::Inherited(step())].map(|key| self.key_of(task, key))
        };
        self.require(others.iter().flat_map(keys))?;
        let mut colliding = Vec::new();
        for entry in others {
            // A step that has inherited the effect continues its generations.
            let [state, source] = keys(&entry);
            let was_inherited = match (self.get(&state)?, self.get(&source)?) {
                (Some(Record::Step(state)), Some(Record::Inherited(source))) => {
                    let effect = source.effects.get(&entry.name).filter(|_| state.has_inherited);
                    effect.is_some_and(|it| it.key(task, &entry.step, &entry.name) == entry.key)
                }
                _ => false,
            };
            colliding.extend((!was_inherited).then_some(entry));
        }
        Ok(colliding)
    }

    fn entries_in(&self, task: &TaskId, key: Key) -> Result<&[SupersededEffect], DecideError> {
        Ok(match self.get(&self.key_of(task, key))? {
            Some(Record::Superseded(list)) => &list.effects,
            _ => &[],
        })
    }

    fn effects_in(
        &self,
        task: &TaskId,
        step: &StepId,
    ) -> Result<Vec<(&String, &Effect)>, DecideError> {
        Ok(match self.get(&self.key_of(task, Key::Effects(step.clone())))? {
            Some(Record::Effects(effects)) => effects.iter().collect(),
            _ => Vec::new(),
        })
    }
}

//! Reads the [keys that failed calls have left](crate::state::record::RetryKey).

use std::collections::BTreeSet;

use super::View;
use crate::error::DecideError;
use crate::ids::{StepId, TaskId};
use crate::state::record::{
    Effect, EffectClass, Key, KeyHolder, Phase, Record, RequestId, RetryKey,
};
use crate::state::superseded::{Match, SHARDS};

impl View {
    /// Returns the contents of one record of retry keys.
    pub(crate) fn retry_key_shard(&self, record: &Key) -> Result<&[RetryKey], DecideError> {
        self.retry_key_shard_of(self.task(), record)
    }

    fn retry_key_shard_of(&self, task: &TaskId, record: &Key) -> Result<&[RetryKey], DecideError> {
        if task == self.task() && self.header()?.retry_keys == 0 {
            return Ok(&[]);
        }
        Ok(match self.get(&self.key_of(task, record.clone()))? {
            Some(Record::RetryKeys(keys)) => keys,
            _ => &[],
        })
    }

    /// Returns the available keys that a task lists for a request or for arguments, oldest first.
    pub(crate) fn retry_keys(
        &self,
        task: &TaskId,
        id: &RequestId,
    ) -> Result<Vec<&RetryKey>, DecideError> {
        let listed = self.retry_key_shard_of(task, &id.record())?.iter();
        let found = listed.filter(|it| it.request == *id || it.args.as_ref() == Some(id));
        self.available(task, found.collect())
    }

    /// Returns all available keys that a task lists, oldest first.
    pub(crate) fn all_retry_keys(&self, task: &TaskId) -> Result<Vec<&RetryKey>, DecideError> {
        self.latest_retry_keys(task, usize::MAX)
    }

    /// Like [`Self::all_retry_keys`], among the last `count_max` that the task has listed.
    pub(crate) fn latest_retry_keys(
        &self,
        task: &TaskId,
        count_max: usize,
    ) -> Result<Vec<&RetryKey>, DecideError> {
        let mut keys = Vec::new();
        if task == self.task() && self.header()?.retry_keys == 0 {
            return Ok(keys);
        }
        self.require((0..SHARDS).map(|shard| self.key_of(task, Key::RetryKeys(shard))))?;
        for record in (0..SHARDS).map(Key::RetryKeys) {
            let listed = self.retry_key_shard_of(task, &record)?.iter();
            keys.extend(listed.filter(|it| it.request.record() == record));
        }
        keys.sort_by_key(|it| it.at);
        keys.drain(..keys.len().saturating_sub(count_max));
        self.available(task, keys)
    }

    fn available<'k>(
        &self,
        task: &TaskId,
        mut keys: Vec<&'k RetryKey>,
    ) -> Result<Vec<&'k RetryKey>, DecideError> {
        self.require(keys.iter().map(|it| self.key_of(task, it.holder().record())))?;
        keys.retain(|it| matches!(self.key_mark(task, &it.holder()), Ok(None)));
        self.without_receipt(keys)
    }

    /// Returns those of some keys that this task does not list, and has not listed before.
    pub(crate) fn unlisted(&self, keys: &[RetryKey]) -> Result<Vec<RetryKey>, DecideError> {
        self.require(keys.iter().flat_map(|it| [it.request.record(), it.holder().record()]))?;
        let mut new = Vec::new();
        for key in keys {
            new.extend((!self.has_listed(self.task(), key)?).then(|| key.clone()));
        }
        Ok(new)
    }

    /// Returns true if a task lists a key, or a call has taken it from there.
    pub(crate) fn has_listed(&self, task: &TaskId, key: &RetryKey) -> Result<bool, DecideError> {
        let mut listed = self.retry_key_shard_of(task, &key.request.record())?.iter();
        Ok(listed.any(|it| (&it.key, &it.task, &it.step) == (&key.key, &key.task, &key.step))
            || self.key_mark(task, &key.holder())?.is_some())
    }

    /// Returns how a call has taken a key that a task lists, if one has.
    pub(crate) fn key_mark(
        &self,
        task: &TaskId,
        holder: &KeyHolder,
    ) -> Result<Option<Match>, DecideError> {
        Ok(match self.get(&self.key_of(task, holder.record()))? {
            Some(Record::Matched(matched)) => matched.get(&holder.0).copied(),
            _ => None,
        })
    }

    /// Adds the gate to the commit even if it is unchanged. Claims guard the gate and not the
    /// header, so another process would otherwise decide one on a cached view without a new key.
    pub(crate) fn rewrite_gate(&mut self) -> Result<(), DecideError> {
        self.drop_unchanged();
        self.edit_gate(|_| {})?;
        self.changed.sort_by(|(one, _), (other, _)| one.cmp(other));
        self.changes_pruned = true;
        Ok(())
    }

    /// Marks a key in some tasks. The commit guards those records, so only one call can take it.
    pub(crate) fn mark_key_taken(
        &mut self,
        holder: &KeyHolder,
        tasks: &BTreeSet<TaskId>,
        is_resent: bool,
    ) -> Result<(), DecideError> {
        let how = if is_resent { Match::Taken } else { Match::Different };
        tasks.iter().try_for_each(|task| {
            self.edit_matches(self.key_of(task, holder.record()), |matched| {
                let known = matched.entry(holder.0.clone()).or_insert(how);
                *known = how.and(*known);
            })
        })
    }

    /// Forgets the mark of a key that has returned to one of this task's calls.
    pub(crate) fn unmark_key(&mut self, holder: &KeyHolder) -> Result<(), DecideError> {
        self.edit_matches(holder.record(), |matched| {
            matched.remove(&holder.0);
        })
    }

    /// Returns the holder of an uncertain idempotent effect whose call will not send it again.
    pub(crate) fn idle_holder(
        &self,
        step: &StepId,
        name: &str,
        effect: &Effect,
    ) -> Result<Option<KeyHolder>, DecideError> {
        if !effect.is_open() || effect.class != EffectClass::Idempotent {
            return Ok(None);
        }
        self.require_steps([step])?;
        let is_call = self.definition(step).is_ok_and(|it| it.call.is_some());
        let has_ended = self.step(step).is_ok_and(|it| it.is_settled() && !it.is_withdrawn());
        let is_idle = is_call && (has_ended || self.header()?.phase != Phase::Main);
        Ok(is_idle.then(|| KeyHolder::new(self.task(), step, &effect.key(self.task(), step, name))))
    }

    /// Returns true if another task has resent an effect, whether or not this one was notified.
    pub(crate) fn is_resent_elsewhere(
        &self,
        step: &StepId,
        name: &str,
        effect: &Effect,
    ) -> Result<bool, DecideError> {
        let Some(holder) = self.idle_holder(step, name, effect)? else { return Ok(false) };
        Ok(self.key_mark(self.task(), &holder)? == Some(Match::Taken))
    }

    /// A fork can restore a failed call whose key a later generation of its source has confirmed.
    fn without_receipt<'k>(
        &self,
        mut keys: Vec<&'k RetryKey>,
    ) -> Result<Vec<&'k RetryKey>, DecideError> {
        if !keys.is_empty() {
            let listed = self.superseded()?.into_iter().flat_map(|list| &list.effects);
            let confirmed = listed.filter(|it| it.receipt.is_some()).map(|it| &it.key);
            let confirmed = BTreeSet::from_iter(confirmed);
            keys.retain(|it| !confirmed.contains(&it.key));
        }
        Ok(keys)
    }
}

//! Reads the [ledger](crate::state::ledger) of a task's job.

use std::collections::BTreeSet;

use serde_json::Value;

use super::{View, call_digest};
use crate::canonical::digest_of;
use crate::error::DecideError;
use crate::ids::{StepId, TaskId};
use crate::state::ledger::{
    Entry, Holder, Identical, Job, LedgerId, LedgerKey, LedgerRecord, ReceiptLocation,
    RewoundEntry, Role, Stamp,
};
use crate::state::record::{Definition, Effect, Key, Meta, Record, StepGroup, StepState};
use crate::state::record::{
    EffectClass, MAIN_EFFECT, Payload, StepStatus, effect_key, is_declared,
};
use crate::time::Time;

impl Job {
    pub(crate) fn key(&self, key: LedgerKey) -> Key {
        Key::Ledger(self.ledger.clone(), key)
    }
}

impl Definition {
    /// Returns true if the step's declared effect is idempotent, so that its claim is the intent.
    pub fn is_claim_intent(&self) -> bool {
        self.plan.effect_class() == EffectClass::Idempotent && !self.plan.function
    }

    /// Returns true for the declared effect of a closure. It has no stored request, so equal
    /// digests prove nothing, and an operator decides wherever they would.
    pub(crate) fn is_opaque(&self, name: &str) -> bool {
        self.is_closure() && is_declared(name)
    }

    /// Names the list of entries that are identical to one of this step's effects. A tool's
    /// context is left out, so that a changed one is noticed.
    pub(crate) fn request_id(
        &self,
        task: &TaskId,
        name: &str,
        input: &Value,
        request_sha256: &str,
    ) -> LedgerId {
        let has_context = is_declared(name) && self.context().is_some();
        let args_sha256 = (has_context && digest_of(&*self.request(input)) == request_sha256)
            .then(|| digest_of(input));
        let id = request_id(
            self.plan.uses.as_str(),
            name,
            args_sha256.as_deref().unwrap_or(request_sha256),
        );
        // Each cleanup and undo reverses other work, so it repeats only its own effects.
        match self.step_group() {
            StepGroup::Main => id,
            StepGroup::Undo | StepGroup::Finally => {
                LedgerId::of(&(id, task, self.called_by().unwrap_or(&self.plan.id)))
            }
        }
    }

    /// Returns the digest of the name under which a changed request is expected: the ID of a
    /// planned step, and the handler of any other, whose ID can shift.
    pub(crate) fn effect_name_id(&self, name: &str) -> LedgerId {
        match self.added_by {
            Some(_) => name_id(self.plan.uses.as_str(), name),
            None => LedgerId::of(&("planned", &self.plan.id, common_name(name))),
        }
    }
}

/// Names the list of a handler's effects with these arguments.
pub(crate) fn request_id(handler: &str, name: &str, args_sha256: &str) -> LedgerId {
    LedgerId::of(&(handler, common_name(name), args_sha256))
}

pub(crate) fn name_id(handler: &str, name: &str) -> LedgerId {
    LedgerId::of(&(handler, common_name(name)))
}

/// The name of a declared effect depends on its class, which a deployment can change.
pub(crate) fn common_name(name: &str) -> &str {
    if is_declared(name) { MAIN_EFFECT } else { name }
}

impl View {
    /// Returns the task's job.
    pub fn job(&self) -> Result<Job, DecideError> {
        self.require([Key::Header, Key::Meta])?;
        self.job_of(self.task())
    }

    pub(crate) fn job_of<'v>(&'v self, mut task: &'v TaskId) -> Result<Job, DecideError> {
        // Only tasks from before format 28 need more than one pass.
        loop {
            let Some(header) = self.header_of(task)? else {
                return Ok(Job::of_root(task, Time(0)));
            };
            if let Some(job) = &header.lineage().job {
                return Ok(job.clone());
            }
            if let Some(turn) = header.turn() {
                return Ok(Job::of_root(&turn.mailbox, Time(0)));
            }
            let link = self.meta_of(task)?.and_then(|meta| meta.parent.as_ref());
            task = match (link, header.series().filter(|first| *first != task)) {
                (Some(link), _) if let Some(job) = &link.job => return Ok(job.clone()),
                (Some(link), _) => &link.ancestors[0],
                (None, Some(first)) => first,
                (None, None) => return Ok(Job::of_root(task, header.created_at)),
            };
        }
    }

    /// Returns the submission of this task or another, unless that has been deleted.
    pub(crate) fn meta_of(&self, task: &TaskId) -> Result<Option<&Meta>, DecideError> {
        Ok(match self.get(&self.key_of(task, Key::Meta))? {
            Some(Record::Meta(meta)) => Some(meta),
            _ => None,
        })
    }

    /// Returns the input with which a step runs.
    pub(crate) fn step_input<'v>(
        &'v self,
        definition: &'v Definition,
        state: &StepState,
    ) -> Result<&'v Value, DecideError> {
        let stored = state.input_key(&definition.plan.id).map(|key| self.get(&key)).transpose()?;
        Ok(match stored.flatten() {
            Some(Record::Value(input)) => input,
            _ => &definition.plan.with,
        })
    }

    fn ledger_record(
        &self,
        job: &Job,
        key: LedgerKey,
    ) -> Result<Option<&LedgerRecord>, DecideError> {
        Ok(match self.get(&job.key(key))? {
            Some(Record::Ledger(record)) => Some(record),
            _ => None,
        })
    }

    pub(crate) fn entry(&self, job: &Job, id: &LedgerId) -> Result<Option<&Entry>, DecideError> {
        Ok(match self.ledger_record(job, LedgerKey::Entry(id.clone()))? {
            Some(LedgerRecord::Entry(entry)) => Some(entry),
            _ => None,
        })
    }

    /// Returns the idempotency key of a step's current effect, which it may not have recorded yet.
    pub(crate) fn effect_key(&self, step: &StepId, name: &str) -> Result<String, DecideError> {
        Ok(match self.effects(step)?.get(name) {
            Some(effect) => effect.key(self.task(), step, name),
            None => effect_key(self.task(), step, name, 1),
        })
    }

    /// Returns the entry of the effect with an idempotency key.
    pub(crate) fn entry_of_key(&self, key: &str) -> Result<Option<&Entry>, DecideError> {
        self.entry(&self.job()?, &LedgerId::of_key(key))
    }

    /// Returns the other copies of the job that have taken the receipt of one of some effects.
    pub(crate) fn copies_with_receipts(
        &self,
        keys: impl Iterator<Item = String>,
    ) -> Result<BTreeSet<TaskId>, DecideError> {
        let (job, ids) = (self.job()?, Vec::from_iter(keys.map(|key| LedgerId::of_key(&key))));
        let holders = self.entries(&job, ids.iter())?.into_iter().flat_map(|it| &it.holders);
        let others = holders.filter(|it| it.fork != job.fork && it.receipt.is_some());
        Ok(others.filter_map(|it| it.fork.clone().or_else(|| job.original.clone())).collect())
    }

    /// Returns those of some entries that exist.
    pub(crate) fn entries<'i>(
        &self,
        job: &Job,
        ids: impl Iterator<Item = &'i LedgerId> + Clone,
    ) -> Result<Vec<&Entry>, DecideError> {
        self.require(ids.clone().map(|id| job.key(LedgerKey::Entry(id.clone()))))?;
        ids.filter_map(|id| self.entry(job, id).transpose()).collect()
    }

    pub(crate) fn identical(
        &self,
        job: &Job,
        request: &LedgerId,
    ) -> Result<Option<&Identical>, DecideError> {
        Ok(match self.ledger_record(job, LedgerKey::Request(request.clone()))? {
            Some(LedgerRecord::Request(identical)) => Some(identical),
            _ => None,
        })
    }

    /// Returns the entry at a position of a request's list, unless that has been deleted.
    pub(crate) fn identical_at(
        &self,
        job: &Job,
        request: &LedgerId,
        position: u32,
    ) -> Result<Option<&LedgerId>, DecideError> {
        if let Some(list) = self.identical(job, request)?.filter(|it| position + 1 == it.end) {
            return Ok(list.latest.as_ref());
        }
        Ok(match self.ledger_record(job, LedgerKey::Position(request.clone(), position))? {
            Some(LedgerRecord::Position(id)) => Some(id),
            _ => None,
        })
    }

    /// Returns all entries that a request lists.
    pub(crate) fn all_identical(
        &self,
        job: &Job,
        request: &LedgerId,
    ) -> Result<Vec<&Entry>, DecideError> {
        let positions = self.identical(job, request)?.map_or(0..0, |list| list.start..list.end);
        self.require(
            positions.clone().map(|at| job.key(LedgerKey::Position(request.clone(), at))),
        )?;
        let ids = positions.filter_map(|at| self.identical_at(job, request, at).transpose());
        self.entries(job, ids.collect::<Result<Vec<_>, _>>()?.into_iter())
    }

    pub(crate) fn stamp(&self, job: &Job) -> Result<Option<&Stamp>, DecideError> {
        Ok(match self.ledger_record(job, LedgerKey::Stamp)? {
            Some(LedgerRecord::Stamp(stamp)) => Some(stamp),
            _ => None,
        })
    }

    /// Returns the key of a holder's receipt.
    pub(crate) fn receipt_key_of(&self, holder: &Holder) -> Option<Key> {
        let step = holder.step.clone();
        let key = match holder.receipt.as_ref()? {
            ReceiptLocation::Output(round) => Key::Output(step, *round),
            ReceiptLocation::Record(name) => Key::Receipt(step, name.clone(), holder.generation),
        };
        Some(self.key_of(&holder.task, key))
    }

    /// Returns the value of a payload, unless its blob has been deleted.
    pub(crate) fn payload_value<'v>(
        &'v self,
        payload: &'v Payload,
    ) -> Result<Option<&'v Value>, DecideError> {
        let key = match payload {
            Payload::Inline(value) => return Ok(Some(value)),
            Payload::Blob { name, .. } => Key::blob(name),
        };
        Ok(match key.map(|key| self.get(&key)).transpose()?.flatten() {
            Some(Record::Blob(value)) => Some(value),
            _ => None,
        })
    }

    /// Returns true if another step has resent an uncertain effect, and records its outcome.
    pub(crate) fn is_resent_elsewhere(
        &self,
        step: &StepId,
        name: &str,
        effect: &Effect,
    ) -> Result<bool, DecideError> {
        if !effect.is_open() || effect.class.needs_known_outcome() {
            return Ok(false);
        }
        let entry = self.entry_of_key(&effect.key(self.task(), step, name))?;
        Ok(entry.and_then(Entry::sender).is_some_and(|sender| !sender.is(self.task(), step)))
    }

    /// Returns the task or mailbox that lists the entries which this task's rewinds leave.
    pub(crate) fn rewound_scope(&self) -> Result<&TaskId, DecideError> {
        Ok(self.header()?.series().unwrap_or(self.task()))
    }

    /// Returns the lists of rewound entries that apply to this task and to those that it starts.
    pub(crate) fn rewound_scopes(&self) -> Result<BTreeSet<&TaskId>, DecideError> {
        let header = self.header()?;
        let lineage = header.lineage();
        let mut scopes = BTreeSet::from_iter(lineage.reruns.iter().chain(&lineage.ledgers));
        if header.has_superseded || !lineage.ledgers.is_empty() {
            scopes.insert(self.rewound_scope()?);
        }
        Ok(scopes)
    }

    pub(crate) fn rewound_shard(&self, key: &Key) -> Result<&[RewoundEntry], DecideError> {
        Ok(match self.get(key)? {
            Some(Record::Rewound(entries)) => entries,
            _ => &[],
        })
    }

    /// Returns true if a step has recorded an effect, or may be sending one under its claim.
    pub(crate) fn may_have_sent(&self, step: &StepId) -> Result<bool, DecideError> {
        let state = self.step(step)?;
        let is_ready = matches!(state.status, StepStatus::Ready { .. });
        Ok(state.effects > 0 || (is_ready && self.definition(step)?.is_claim_intent()))
    }

    /// Returns the entries that some steps had sent before another copy of the job took their keys,
    /// each with its last holder in this copy. The steps' current keys no longer lead to them.
    fn moved_entries(
        &self,
        job: &Job,
        steps: &[&StepId],
    ) -> Result<Vec<(LedgerId, &Holder)>, DecideError> {
        let mut ids = Vec::new();
        for step in steps {
            for (name, effect) in self.effects(step)?.iter().filter(|(_, it)| it.inherited > 0) {
                let keys = (1..effect.generation).map(|it| effect_key(self.task(), step, name, it));
                ids.extend(keys.map(|key| LedgerId::of_key(&key)));
            }
        }
        self.entries(job, ids.iter())?;
        let mut moved = Vec::new();
        for id in ids {
            if let Some(entry) = self.entry(job, &id)?
                && entry.sender().is_some_and(|sender| sender.fork != job.fork)
                && let Some(last) =
                    entry.holders.iter().filter(|it| it.fork == job.fork).max_by_key(|it| it.number)
                && last.role == Role::Sent
                && steps.iter().any(|step| last.is(self.task(), step))
            {
                moved.push((id, last));
            }
        }
        Ok(moved)
    }

    /// Describes the effects of some steps for a run that replaces them, in another copy of the job
    /// if one is given. An effect that a later step of that copy has taken belongs to that step.
    pub(crate) fn rewound_entries<'s>(
        &self,
        steps: impl Iterator<Item = &'s StepId> + Clone,
        copy: Option<&Job>,
    ) -> Result<Vec<RewoundEntry>, DecideError> {
        self.require_steps(steps.clone())?;
        let steps = steps.filter(|step| self.may_have_sent(step).is_ok_and(|it| it));
        self.require(steps.clone().cloned().map(Key::Effects))?;
        let steps = Vec::from_iter(steps);
        let mut own = Vec::new();
        for &step in &steps {
            let mut names = BTreeSet::from_iter(self.effects(step)?.into_keys());
            names.extend(self.definition(step)?.is_claim_intent().then(|| MAIN_EFFECT.to_owned()));
            for name in names {
                own.push((LedgerId::of_key(&self.effect_key(step, &name)?), step, name));
            }
        }
        if own.is_empty() {
            return Ok(Vec::new());
        }
        let job = self.job()?;
        for (id, holder) in self.moved_entries(&job, &steps)? {
            if own.iter().all(|(other, ..)| *other != id) {
                own.push((id, &holder.step, holder.name.clone()));
            }
        }
        self.entries(&job, own.iter().map(|(id, ..)| id))?;
        let mut rewound = Vec::new();
        for (id, step, name) in own {
            let definition = self.definition(step)?;
            if let Some(entry) = self.entry(&job, &id)?.filter(|entry| entry.stands())
                && let Some(holder) = entry.holder(self.task(), step)
                && !entry.is_used_after(holder.number, copy.unwrap_or(&job).fork.as_ref())
                && definition.step_group() == StepGroup::Main
            {
                rewound.push(RewoundEntry {
                    entry: id,
                    name: definition.effect_name_id(&name),
                    request: (!definition.is_opaque(&name))
                        .then(|| LedgerId::of(&entry.request_sha256)),
                    uses: entry.uses,
                    task: self.task().clone(),
                    step: step.clone(),
                    call: LedgerId::of(&call_digest(&definition.plan)),
                });
            }
        }
        Ok(rewound)
    }
}

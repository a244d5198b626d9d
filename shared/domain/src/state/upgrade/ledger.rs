//! Enters the effects of a task from before format 28 in the ledger of its job.
//!
//! Those formats kept an effect in its step. After a rewind or in a fork, they also listed it in
//! the task's superseded work, and the key of a failed call among its retry keys. The migration
//! reads all three, and leaves them as they are.

use std::collections::BTreeSet;

use serde::Deserialize;
use serde_json::{Value, json};

use super::undone::undone_keys;
use crate::canonical::digest_hex;
use crate::error::DecideError;
use crate::ids::{StepId, TaskId, WorkerId};
use crate::state::evolve::ledger::{self, EffectUse};
use crate::state::ledger::{
    Entry, EntryStatus, Holder, Job, LedgerId, ReceiptLocation, RewoundEntry, Role,
};
use crate::state::record::{
    EffectClass, HANDLER_EFFECT, Header, Key, MAIN_EFFECT, Record, StepStatus,
};
use crate::state::superseded::{Match, SHARDS, shard_of, shard_of_text};
use crate::state::view::{View, call_digest, name_id, request_id};
use crate::time::Time;

/// An entry of a task's superseded work.
#[derive(Deserialize)]
struct Listed {
    step: StepId,
    handler: String,
    name: String,
    generation: u32,
    class: EffectClass,
    key: String,
    request_sha256: String,
    worker: WorkerId,
    at: Time,
    #[serde(default)]
    receipt: Option<ReceiptLocation>,
    /// Whether only the identical request counted as a repeat.
    #[serde(default)]
    exact_only: bool,
    #[serde(default)]
    sender: Option<ListedSender>,
    #[serde(default)]
    is_manual: bool,
    #[serde(default)]
    is_copied: bool,
    #[serde(default)]
    args_sha256: Option<String>,
    /// Set for a copied entry that a version before format 14 may have removed by mistake.
    #[serde(skip)]
    is_lost: bool,
}

#[derive(Deserialize)]
struct ListedSender {
    task: TaskId,
    round: u32,
}

/// The key of a failed call, or of a successful one in a task that had not returned.
#[derive(Deserialize)]
struct RetryKey {
    /// A digest of its handler, its effect's name and `request_sha256`.
    request: String,
    request_sha256: String,
    key: String,
    task: TaskId,
    step: StepId,
    at: Time,
    #[serde(default)]
    class: Option<EffectClass>,
    /// Has its handler as `target`.
    #[serde(default)]
    summary: Value,
    #[serde(default)]
    has_succeeded: bool,
}

/// Returns false if a task has nothing to enter.
pub fn may_have_effects(header: &Header) -> bool {
    header.effects > 0 || header.has_superseded || header.lineage.is_some()
}

/// The effects of one task, as its job's ledger has them.
#[derive(Clone, Debug)]
pub struct StoredEffects {
    job: Job,
    uses: Vec<EffectUse>,
    rewound: Vec<RewoundEntry>,
}

impl StoredEffects {
    /// The number of entries that one commit writes. Each has up to three records.
    const PART: usize = 50;

    pub fn read(view: &View) -> Result<Self, DecideError> {
        let mut all = Self { job: view.job()?, uses: Vec::new(), rewound: Vec::new() };
        let listed = listed(view)?;
        let mut origins = all.add_own(view, &listed)?;
        let own = BTreeSet::from_iter(all.uses.iter().map(|it| it.entry.key.clone()));
        for it in listed.iter().filter(|it| !(it.is_lost && own.contains(&it.key))) {
            all.add_listed(view, it, own.contains(&it.key))?;
            origins.extend(it.sender.as_ref().map(|sender| (it.key.clone(), sender.task.clone())));
        }
        all.add_retry_keys(view)?;
        let keys = all.uses.iter().map(|it| (&it.entry.key, None));
        let undone =
            undone_keys(view, keys.chain(origins.iter().map(|(key, task)| (key, Some(task)))))?;
        for used in &mut all.uses {
            (used.holder.number, used.holder.at) = (0, used.entry.at);
            if undone.contains(&used.entry.key) {
                used.entry.status = EntryStatus::Undone;
            }
        }
        Ok(all)
    }

    /// Adds the effects of the task's steps. Returns the tasks that have passed some of them on.
    fn add_own(
        &mut self,
        view: &View,
        listed: &[Listed],
    ) -> Result<Vec<(String, TaskId)>, DecideError> {
        let mut steps = view.step_ids()?;
        view.require_steps(steps.iter().copied())?;
        steps.retain(|step| view.step(step).is_ok_and(|state| state.effects > 0));
        let inputs = steps.iter().filter_map(|step| view.step(step).ok()?.input_key(step));
        view.require(steps.iter().map(|step| Key::Effects((*step).clone())).chain(inputs))?;
        let mut origins = Vec::new();
        for step in steps {
            let has_succeeded = matches!(view.step(step)?.status, StepStatus::Succeeded { .. });
            for (name, effect) in
                view.effects(step)?.iter().filter(|(_, it)| it.is_open() || it.is_confirmed())
            {
                let role = if effect.is_confirmed() && effect.origin.is_some() {
                    Role::Took
                } else {
                    Role::Sent
                };
                let mut used = EffectUse::of(view, step, name, effect, role, effect.intended_at)?;
                let is_rewound = |it: &Listed| {
                    it.key == used.entry.key
                        && it.step == *step
                        && it.sender.is_none()
                        && !it.is_lost
                        && !(it.exact_only && has_succeeded)
                };
                if listed.iter().any(is_rewound) {
                    used.holder.round = 0;
                }
                origins.extend(effect.origin.clone().map(|task| (used.entry.key.clone(), task)));
                self.uses.push(used);
            }
        }
        Ok(origins)
    }

    /// Adds an outstanding effect. `is_own` says that a step of the task has it too.
    fn add_listed(&mut self, view: &View, it: &Listed, is_own: bool) -> Result<(), DecideError> {
        let definition = view.definition_of(view.task(), &it.step)?;
        let sender = definition.filter(|step| step.plan.uses.as_str() == it.handler);
        if !it.exact_only {
            let is_planned =
                it.sender.is_none() && definition.is_some_and(|step| step.added_by.is_none());
            self.rewound.push(RewoundEntry {
                entry: LedgerId::of_key(&it.key),
                name: match definition.filter(|_| is_planned) {
                    Some(planned) => planned.effect_name_id(&it.name),
                    None => name_id(&it.handler, &it.name),
                },
                request: Some(LedgerId::of(&it.request_sha256)),
                uses: 0,
                task: view.task().clone(),
                step: it.step.clone(),
                call: LedgerId::of(&definition.map(|step| call_digest(&step.plan))),
            });
        }
        if is_own {
            return Ok(());
        }
        let request = match (&it.args_sha256, sender) {
            (None, Some(step)) => {
                step.request_id(view.task(), &it.name, &step.plan.with, &it.request_sha256)
            }
            (args, _) => {
                request_id(&it.handler, &it.name, args.as_ref().unwrap_or(&it.request_sha256))
            }
        };
        let holder = Holder {
            generation: it.generation,
            receipt: it.receipt.clone(),
            ..self.holder(view, &it.step, &it.name)
        };
        let entry = Entry {
            worker: it.worker.clone(),
            is_manual: it.is_manual,
            is_doubtful: it.is_lost || (it.is_copied && it.sender.is_some()),
            ..entry(&it.key, it.class, &it.request_sha256, it.receipt.is_some(), it.at)
        };
        self.uses.push(EffectUse { entry, request, holder });
        Ok(())
    }

    /// Adds the keys whose own tasks have been deleted, or belong to the source of a fork.
    fn add_retry_keys(&mut self, view: &View) -> Result<(), DecideError> {
        view.require((0..SHARDS).map(Key::RetryKeys))?;
        let mut keys = Vec::new();
        for shard in 0..SHARDS {
            if let Some(Record::Value(Value::Array(stored))) = view.get(&Key::RetryKeys(shard))? {
                keys.extend(stored.iter().filter_map(|it| RetryKey::deserialize(it).ok()));
            }
        }
        view.require(keys.iter().map(|it| view.key_of(&it.task, Key::Header)))?;
        for it in keys {
            let mark = short_digest(&json!([it.task, it.step, it.key]), 20);
            let is_in_job =
                view.header_of(&it.task)?.is_some() && view.job_of(&it.task)? == self.job;
            let Some(handler) = it.summary["target"].as_str().filter(|_| !is_in_job) else {
                continue;
            };
            // The key of an effect has its name, unless it was taken over from another step.
            let mut names =
                it.key.split('/').nth(2).into_iter().chain([MAIN_EFFECT, HANDLER_EFFECT]);
            let name = names.find(|name| {
                short_digest(&json!([handler, name, it.request_sha256]), 32) == it.request
            });
            if let Some(name) = name
                && match_of(view, shard_of_text(&mark), &mark)?.is_none()
            {
                let class = it.class.unwrap_or(EffectClass::Idempotent);
                self.uses.push(EffectUse {
                    entry: entry(&it.key, class, &it.request_sha256, it.has_succeeded, it.at),
                    request: request_id(handler, name, &it.request_sha256),
                    holder: self.holder(view, &it.step, name),
                });
            }
        }
        Ok(())
    }

    /// Describes a task's knowledge of an effect that none of its current steps accounts for.
    fn holder(&self, view: &View, step: &StepId, name: &str) -> Holder {
        Holder {
            is_renamed: false,
            task: view.task().clone(),
            step: step.clone(),
            round: 0,
            name: name.to_owned(),
            generation: 1,
            role: Role::Replaced,
            number: 0,
            at: Time(0),
            fork: self.job.fork.clone(),
            receipt: None,
            overtakes: Vec::new(),
        }
    }

    /// Returns the number of commits that [`Self::enter`] needs.
    pub fn parts(&self) -> usize {
        self.uses.len().div_ceil(Self::PART) + usize::from(!self.rewound.is_empty())
    }

    /// Writes one part. Repeating that changes nothing.
    pub fn enter(&self, view: &mut View, part: usize) -> Result<(), DecideError> {
        let Some(uses) = self.uses.chunks(Self::PART).nth(part) else {
            return ledger::rewound(view, &self.rewound);
        };
        view.require(uses.iter().flat_map(|used| used.keys(&self.job)))?;
        for used in uses {
            let Holder { task, step, .. } = &used.holder;
            let known = view.entry(&self.job, &used.entry.id())?;
            // Another process may have finished the migration, and the task may have moved on.
            if known.is_none_or(|entry| entry.uses == 0 || entry.holder(task, step).is_none()) {
                ledger::enter(view, &self.job, used.clone())?;
            }
        }
        Ok(())
    }
}

fn entry(
    key: &str,
    class: EffectClass,
    request_sha256: &str,
    is_confirmed: bool,
    at: Time,
) -> Entry {
    let worker = WorkerId::new("unknown").expect("a valid name");
    let status = if is_confirmed { EntryStatus::Confirmed } else { EntryStatus::Open };
    Entry { status, ..Entry::new(key.to_owned(), class, request_sha256.to_owned(), worker, at) }
}

/// Returns the listed effects that no step has taken.
fn listed(view: &View) -> Result<Vec<Listed>, DecideError> {
    let decode = |stored: &Value| Listed::deserialize(stored).ok();
    let stored = view.superseded()?.into_iter().flat_map(|list| &list.stored_effects);
    let mut listed = Vec::from_iter(stored.filter_map(decode));
    if let Some(Record::Superseded(copied)) = view.get(&Key::InheritedEffects)? {
        let keys = BTreeSet::from_iter(listed.iter().map(|it| it.key.clone()));
        for it in copied.stored_effects.iter().filter_map(decode) {
            if !it.is_copied
                && it.sender.is_none()
                && !keys.contains(&it.key)
                && may_be_lost(view, &it)?
            {
                listed.push(Listed { is_lost: true, ..it });
            }
        }
    }
    view.require(listed.iter().map(|it| Key::Matched(shard_of(&it.step))))?;
    let mut outstanding = Vec::new();
    for mut it in listed {
        let round = it.sender.as_ref().map(|sender| sender.round).or(it.is_lost.then_some(0));
        match match_of(
            view,
            shard_of(&it.step),
            &short_digest(&json!([it.key, it.step, round]), 20),
        )? {
            Some(Match::Taken) => continue,
            Some(Match::Different | Match::InheritedDifferent) => it.exact_only = true,
            Some(Match::Inherited) | None => {}
        }
        outstanding.push(it);
    }
    Ok(outstanding)
}

/// Versions before format 14 identified an entry by its step, name and generation. A fork counts
/// its own generations, so clearing one of its effects could clear a copied one too.
fn may_be_lost(view: &View, copied: &Listed) -> Result<bool, DecideError> {
    let Listed { step, name, .. } = copied;
    view.require([Key::Effects, Key::Step, Key::Inherited].map(|key| key(step.clone())))?;
    let has_key =
        |effect: &crate::state::record::Effect| effect.key(view.task(), step, name) == copied.key;
    let own = view.effects(step)?.remove(name);
    // A step that has inherited the effect continues its generations.
    let was_inherited = view.state_of(view.task(), step)?.is_some_and(|state| state.has_inherited)
        && view.inherited(step)?.is_some_and(|it| it.effects.get(name).is_some_and(has_key));
    if was_inherited
        || !own.is_some_and(|own| own.generation >= copied.generation && !has_key(&own))
    {
        return Ok(false);
    }
    // Under those versions, a step that took a receipt kept its own key and the sender's time.
    let steps = view.step_ids()?;
    view.require(steps.iter().map(|step| Key::Effects((*step).clone())))?;
    for step in steps {
        let mut effects = view.effects(step)?.into_values();
        if effects
            .any(|it| (it.intended_at, &it.request_sha256) == (copied.at, &copied.request_sha256))
        {
            return Ok(false);
        }
    }
    Ok(true)
}

fn match_of(view: &View, shard: u32, id: &str) -> Result<Option<Match>, DecideError> {
    Ok(match view.get(&Key::Matched(shard))? {
        Some(Record::Matched(matched)) => matched.get(id).copied(),
        _ => None,
    })
}

fn short_digest(value: &Value, chars: usize) -> String {
    digest_hex(value)[..chars].to_owned()
}

//! Matches a new effect with those that the recovery log has, but a restored store has lost.
//!
//! | A lost effect of the job | The new effect |
//! | --- | --- |
//! | is identical, and both are idempotent | is sent under its key |
//! | is identical, and has the same key and a receipt | takes the receipt |
//! | has its key or its request, or its handler and no step that can still reach it | is held |
//!
//! Code that runs again may take another path, which is why an operator decides the last row.

use std::collections::BTreeSet;

use super::ledger::NewEffect;
use crate::error::{CommandRejection, DecideError};
use crate::ids::{StepId, TaskId, WorkerId};
use crate::plan::EffectClass;
use crate::recovery::{LOST_WORKER, LoggedEffect};
use crate::rules::decision::DecisionContext;
use crate::state::event::{Change, IntentRecord, KeyReused, LineageChange};
use crate::state::hold::{HeldEffect, Hold, HoldReason};
use crate::state::ledger::{EntryStatus, LedgerId};
use crate::state::record::{Definition, Key, Payload, effect_key};
use crate::state::view::{View, common_name};
use crate::time::Time;

/// The effects of a job that none of its steps has accounted for since a recovery.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LostEffects {
    pub effects: Vec<LoggedEffect>,
    /// Those of their tasks that are open, and may still reach them.
    pub open_tasks: BTreeSet<TaskId>,
    /// The value of [`DecisionContext::recovered_at`] before they were read.
    pub recovered_at: Option<Time>,
}

/// An effect that the ledger lets a step send.
pub(crate) struct Candidate<'a> {
    pub view: &'a View,
    pub step: &'a StepId,
    pub name: &'a str,
    pub generation: u32,
    pub intent: &'a IntentRecord,
}

/// What replaces a plain intent.
pub(crate) enum Match<'l> {
    Receipt(&'l Payload),
    /// It is sent under this key, which may have been sent before.
    Key(String),
    /// This intent stands for the lost effect until an operator has answered the hold.
    Hold(Box<(IntentRecord, Hold)>),
}

/// Returns the lost effects that a claim must be matched with, if there can be any.
pub(crate) fn for_claim<'l>(
    step: &Definition,
    lost: Option<&'l LostEffects>,
    given: &DecisionContext,
) -> Result<Option<&'l LostEffects>, DecideError> {
    // No effect starts during a pause.
    if !step.is_claim_intent() || given.recovered_at.is_none() || given.pause.is_some() {
        return Ok(None);
    }
    let current = lost.filter(|it| it.recovered_at == given.recovered_at);
    let required = || CommandRejection::LostEffectsRequired(step.plan.id.clone()).into();
    current.map(Some).ok_or_else(required)
}

/// Matches the effect of a claim that is its intent. The changes end with a hold, if there is one.
pub(super) fn before_claim(
    view: &View,
    new: NewEffect<'_>,
    generation: u32,
    lost: &LostEffects,
    now: Time,
) -> Result<Vec<Change>, DecideError> {
    let (step, name) = (&new.step.plan.id, new.name);
    let intent = &IntentRecord::without_attempt(new.class, new.request_sha256, lost_worker());
    Ok(match (Candidate { view, step, name, generation, intent }).find(lost, now)? {
        Some(Match::Key(key)) => vec![take_key(step, name, intent, key)],
        Some(Match::Hold(held)) => {
            let (mut intent, hold) = *held;
            let key = intent.key.take().expect("an idempotent stand-in has a new key");
            vec![take_key(step, name, &intent, key), Change::StepHeld { step: step.clone(), hold }]
        }
        Some(Match::Receipt(_)) | None => Vec::new(),
    })
}

fn lost_worker() -> WorkerId {
    WorkerId::new(LOST_WORKER).expect("a valid name")
}

pub(crate) fn take_key(step: &StepId, name: &str, intent: &IntentRecord, key: String) -> Change {
    let intent = IntentRecord { stored: false, attempt: 0, ..intent.clone() };
    let reused = KeyReused { step: step.clone(), name: name.to_owned(), intent, key, from: None };
    LineageChange::KeyReused(Box::new(reused)).into()
}

impl Candidate<'_> {
    pub fn find<'l>(
        &self,
        lost: &'l LostEffects,
        now: Time,
    ) -> Result<Option<Match<'l>>, DecideError> {
        let Self { view, step, name, generation, intent } = *self;
        let own = view.effects(step)?.remove(name).filter(|it| it.generation == generation);
        if own.as_ref().is_some_and(|it| it.lost_key().is_some() && !it.is_undone()) {
            return Ok(None); // an operator has decided
        }
        let key = match own {
            Some(own) => own.key(view.task(), step, name),
            None => effect_key(view.task(), step, name, generation),
        };
        let is_idempotent = intent.class == EffectClass::Idempotent;
        let used = view.entry_of_key(&key)?.filter(|it| it.status != EntryStatus::NotSent);
        let used = used.filter(|_| is_idempotent);
        if used.is_some_and(|entry| entry.sender().is_some_and(|it| it.is(view.task(), step))) {
            return Ok(None); // it is resent
        }
        let related = self.related(lost, &key)?;
        if let Some(found) = self.find_identical(&related, &key)? {
            // Even its own key is taken over, so that a later attempt cannot rule the effect out.
            return Ok(Some(found));
        }
        // The provider must not take the request for one that it has seen under this key.
        let new_key = format!("{key}.{}", now.0);
        let Some(similar) = self.find_similar(&related, &key, lost)? else {
            return Ok(used.map(|_| Match::Key(new_key)));
        };
        let says = describe(similar, &intent.request_sha256);
        let message =
            format!("{says}. Check the target system, and answer whether that was this effect");
        let stand_in = IntentRecord {
            class: if is_idempotent { EffectClass::Irreversible } else { intent.class },
            worker: lost_worker(),
            target: Some(similar.id.key.clone()),
            says: Some(says),
            key: is_idempotent.then_some(new_key),
            ..intent.clone()
        };
        let key = stand_in.key.clone().unwrap_or(key);
        let effect =
            HeldEffect { name: name.to_owned(), key, request_sha256: None, requests: None };
        let hold = Hold::new(HoldReason::UncertainEffect, message, now);
        Ok(Some(Match::Hold(Box::new((stand_in, Hold { effect: Some(effect), ..hold })))))
    }

    /// Returns the lost effects of its handler or key, except those that the ledger accounts for.
    fn related<'l>(
        &self,
        lost: &'l LostEffects,
        key: &str,
    ) -> Result<Vec<&'l LoggedEffect>, DecideError> {
        let (view, mut related) = (self.view, Vec::new());
        let handler = view.definition(self.step)?.plan.uses.as_str();
        let all = lost.effects.iter().filter(|it| it.handler == handler || it.id.key == key);
        let resendable = all.clone().filter(|it| it.is_idempotent);
        let ids = Vec::from_iter(resendable.map(|it| LedgerId::of_key(&it.id.key)));
        view.entries(&view.job()?, ids.iter())?;
        for effect in all {
            // Only the same request could take the place of a lost effect a second time.
            let may_be_entered =
                effect.is_idempotent || effect.request_sha256 == self.intent.request_sha256;
            if !(may_be_entered && effect.is_in_ledger(view)?) {
                related.push(effect);
            }
        }
        // Its own key is the best evidence.
        related.sort_by_key(|it| (it.id.key != key, it.id.intended_at));
        Ok(related)
    }

    fn find_identical<'l>(
        &self,
        related: &[&'l LoggedEffect],
        key: &str,
    ) -> Result<Option<Match<'l>>, DecideError> {
        let definition = self.view.definition(self.step)?;
        let is_opaque = definition.is_opaque(self.name);
        let is_identical = |it: &LoggedEffect| {
            it.request_sha256 == self.intent.request_sha256
                && it.handler == definition.plan.uses.as_str()
                && common_name(&it.id.name) == common_name(self.name)
        };
        let mut identical = related.iter().filter(|it| is_identical(it));
        if self.intent.class != EffectClass::Idempotent {
            let mut own = identical.filter(|it| it.id.key == key && !is_opaque);
            return Ok(own.find_map(|it| it.receipt.as_ref()).map(Match::Receipt));
        }
        let found = identical.find(|it| {
            let mut uses = related.iter().filter(|other| other.id.key == it.id.key);
            (it.id.key == key || !is_opaque) && uses.all(|it| it.is_idempotent && is_identical(it))
        });
        let Some(found) = found else { return Ok(None) };
        let entry = self.view.entry_of_key(&found.id.key)?;
        let is_free = entry.is_none_or(|it| it.status == EntryStatus::NotSent);
        Ok(is_free.then(|| Match::Key(found.id.key.clone())))
    }

    /// Finds an effect with its key or request, or one that its own step can no longer account for.
    fn find_similar<'l>(
        &self,
        related: &[&'l LoggedEffect],
        key: &str,
        lost: &LostEffects,
    ) -> Result<Option<&'l LoggedEffect>, DecideError> {
        let view = self.view;
        let is_same = |it: &&&LoggedEffect| {
            it.id.key == key || it.request_sha256 == self.intent.request_sha256
        };
        if let Some(same) = related.iter().find(is_same) {
            return Ok(Some(same));
        }
        for it in related.iter().filter(|it| common_name(&it.id.name) == common_name(self.name)) {
            let is_expected = match it.id.task == *view.task() {
                true if view.get(&Key::Definition(it.id.step.clone()))?.is_none() => false,
                true => {
                    view.step(&it.id.step).map(|own| !own.is_settled() && !own.is_withdrawn())?
                }
                false => lost.open_tasks.contains(&it.id.task),
            };
            if !is_expected {
                return Ok(Some(it));
            }
        }
        Ok(None)
    }
}

fn describe(lost: &LoggedEffect, request_sha256: &str) -> String {
    format!(
        "before the store went back in time, `{}` {} {} request at {} with key {}",
        lost.handler,
        if lost.receipt.is_some() { "sent" } else { "may have sent" },
        if lost.request_sha256 == request_sha256 { "this" } else { "a different" },
        lost.id.intended_at.rfc3339(),
        lost.id.key,
    )
}

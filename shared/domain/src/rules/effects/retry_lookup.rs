//! Finds the failed call that a new one may retry, in its own task and in those above it.

use super::cancelled_calls;
use super::repeats::NewEffect;
use super::reversals::{Activity, summarize};
use crate::error::DecideError;
use crate::ids::{StepId, TaskId};
use crate::plan::StepPlan;
use crate::rules::decision::digest;
use crate::state::record::{
    CallEnd, Definition, EffectClass, Key, MAIN_EFFECT, Record, RequestId, RetryKey,
};
use crate::state::superseded::RetryHold;
use crate::state::view::View;

/// A key whose failure the code had received when it made a new call. An identical call that it
/// made before is a second intended effect.
pub(super) struct Retried<'v> {
    pub key: &'v RetryKey,
    /// The task that lists it.
    pub owner: &'v TaskId,
    /// When the owner's code learned of the failure; `None` if that was before it started.
    failed_at: Option<CallEnd>,
}

/// Loads what the ancestors know of a request, before any rule reads their ledgers. Their records
/// are not one snapshot, so they are read in the order through which an effect moves: from a
/// cancelled call to the retry keys, and from there to the ledger.
pub(crate) fn preload(
    view: &View,
    call: &StepPlan,
    name: &str,
    request_sha256: impl FnOnce() -> String,
) -> Result<(), DecideError> {
    let sources = &view.header()?.lineage().key_sources;
    if sources.is_empty() {
        return Ok(());
    }
    cancelled_calls::in_ancestors(view)?;
    for sha256 in [request_sha256(), digest(&call.with)] {
        let id = RequestId::new(call.uses.as_str(), name, &sha256);
        for source in sources.iter().filter(|it| it.keys_until.is_some()) {
            view.retry_keys(&source.task, &id)?;
        }
    }
    Ok(())
}

/// Like [`preload`], for a call's declared effect.
pub(crate) fn preload_declared(view: &View, call: &Definition) -> Result<(), DecideError> {
    if call.plan.effect_class() == EffectClass::None {
        return Ok(());
    }
    preload(view, &call.plan, MAIN_EFFECT, || digest(&*call.request(&call.plan.with)))
}

/// Returns the oldest key of the nearest task that lists one for a request or for arguments.
pub(super) fn find<'v>(
    view: &'v View,
    new: NewEffect<'_>,
    sha256: &str,
) -> Result<Option<Retried<'v>>, DecideError> {
    let id = RequestId::new(new.step.plan.uses.as_str(), new.name, sha256);
    Ok(find_all(view, &new.step.plan.id, &id, 1)?.pop())
}

/// Like [`find`], for up to `count_max` keys that precede a step.
pub(super) fn find_all<'v>(
    view: &'v View,
    step: &StepId,
    id: &RequestId,
    count_max: usize,
) -> Result<Vec<Retried<'v>>, DecideError> {
    let sources = view.header()?.lineage().key_sources.iter().rev();
    let sources =
        sources.filter(|it| it.keys_until.is_some()).map(|it| (&it.task, it.call.as_ref()));
    view.require(sources.clone().map(|(task, _)| view.key_of(task, id.record())))?;
    let mut found = Vec::new();
    for (owner, call) in std::iter::once((view.task(), Some(step))).chain(sources) {
        for key in view.retry_keys(owner, id)? {
            if let (Some(failed), Some(call)) = (key.reported_by(), call) {
                let failed_at = view.state_of(owner, failed)?.map(CallEnd::of);
                let calls =
                    view.definition_of(owner, failed)?.zip(view.definition_of(owner, call)?);
                let is_seen = calls
                    .zip(failed_at)
                    .is_some_and(|((failed, call), at)| has_seen(call, failed, at));
                found.extend(is_seen.then_some(Retried { key, owner, failed_at }));
            } else {
                found.push(Retried { key, owner, failed_at: None });
            }
            if found.len() == count_max {
                return Ok(found);
            }
        }
    }
    Ok(found)
}

fn has_seen(call: &Definition, failed: &Definition, end: CallEnd) -> bool {
    let (Some(function), Some(own)) = (call.called_by(), &call.call) else { return false };
    let journals = [Some(function.clone()), function.cleanup_target()];
    end.precedes(own) && journals.iter().flatten().any(|it| Some(it) == failed.called_by())
}

impl Retried<'_> {
    /// Returns why an identical call cannot take the key without a decision.
    pub(super) fn hold(
        &self,
        view: &View,
        new: NewEffect<'_>,
    ) -> Result<Option<RetryHold>, DecideError> {
        if let Some(RetryHold::FollowedBy(..)) = self.key.hold {
            return Ok(self.key.hold.clone());
        }
        let sources = view.header()?.lineage().key_sources.iter();
        let path = sources.map(|it| (&it.task, it.call.as_ref()));
        let path = path.chain([(view.task(), Some(&new.step.plan.id))]);
        let (summary, mut failed_at) = (summarize(new.step), self.failed_at);
        for (task, call) in path.skip_while(|(task, _)| *task != self.owner) {
            let Some(call) = call.map(|it| view.definition_of(task, it)).transpose()?.flatten()
            else {
                return Ok(Some(RetryHold::Unchecked));
            };
            let activity = Activity::before(view, task, failed_at, call)?;
            if let Some(hold) = activity.reversal(&summary, failed_at.take(), Some(call)) {
                return Ok(Some(hold));
            }
        }
        let is_held = self.key.hold.is_some()
            || new.is_opaque()
            || new.class != EffectClass::Idempotent
            || self.is_confirmed(view, new.name)?;
        Ok(is_held.then_some(RetryHold::Unchecked))
    }

    /// Returns true if the failed call has received a receipt since its task passed the key on.
    fn is_confirmed(&self, view: &View, name: &str) -> Result<bool, DecideError> {
        let RetryKey { task, step, key, .. } = self.key;
        let Some(Record::Effects(effects)) =
            view.get(&view.key_of(task, Key::Effects(step.clone())))?
        else {
            return Ok(false);
        };
        Ok(effects
            .get(name)
            .is_some_and(|it| it.is_confirmed() && it.key(task, step, name) == *key))
    }
}

//! Delays an effect until the cancelled or abandoned calls that it may repeat have ended.
//!
//! After a timeout, the code continues at once, while the attempt or child task that it has
//! cancelled may still be paying. Its outcome decides whether a [retry](super::retries) takes its
//! key or needs a decision. A [repeated detached task](super::repeated_starts) waits likewise.

use std::collections::VecDeque;

use super::requests::target;
use crate::error::DecideError;
use crate::ids::TaskId;
use crate::plan::Join;
use crate::state::hold::{Hold, HoldReason};
use crate::state::record::{
    CallEnd, CallKind, CancellingCall, Definition, Key, Record, StepGroup, StepState, StepStatus,
};
use crate::state::view::{View, call_digest};
use crate::time::{Span, Time};

/// The bounds of the interval between checks. Each adds an event, so it grows with the wait.
const RECHECK_MIN: Span = Span(500);
const RECHECK_MAX: Span = Span::from_secs(60);
/// A detached task may run for weeks.
const DETACHED_RECHECK_MAX: Span = Span::from_secs(600);
/// The number of tasks below an abandoned call, and of open and of settled calls in each, that an
/// effect is compared with. They keep its cost independent of the size of those tasks.
pub(super) const SEARCHED_TASKS_MAX: usize = 8;
const SEARCHED_CALLS_MAX: u32 = 100;

/// Returns the unfinished calls that the code had cancelled before it made another one.
pub(super) fn before<'v>(
    view: &'v View,
    task: &TaskId,
    later: &Definition,
) -> Result<Vec<&'v CancellingCall>, DecideError> {
    let cancellations = later.call.as_ref().map_or(0, |it| it.cancellations);
    let Some(function) = later.called_by().filter(|_| cancellations > 0) else {
        return Ok(Vec::new());
    };
    let cancelling = view.function_of(task, function)?.cancelling.iter();
    Ok(cancelling.filter(|it| it.number <= cancellations).collect())
}

/// An unfinished call of a task, and the later call of that task which leads to an effect.
pub(super) struct Preceding<'v> {
    task: &'v TaskId,
    earlier: &'v CancellingCall,
    later: &'v Definition,
}

impl<'v> Preceding<'v> {
    fn all(
        view: &'v View,
        task: &'v TaskId,
        later: &'v Definition,
    ) -> Result<Vec<Self>, DecideError> {
        let calls = before(view, task, later)?.into_iter();
        Ok(calls.map(|earlier| Self { task, earlier, later }).collect())
    }

    /// Returns true if the effect of a `call`, which has this digest, may repeat one of its own.
    fn may_be_repeated(
        &self,
        view: &View,
        call: &Definition,
        sha256: &str,
    ) -> Result<bool, DecideError> {
        let Some(earlier) = view.definition_of(self.task, &self.earlier.call)? else {
            return Ok(false);
        };
        // The digest of a child task covers its options, and shared arguments are stored in part.
        let is_same = self.earlier.call_sha256.as_ref().is_none_or(|it| it == sha256)
            || identity(earlier) == identity(self.later);
        Ok(is_same || is_made_below(view, self.task, earlier, call)?)
    }

    /// A rewind may have withdrawn the call, or its task may have been cancelled. A request for
    /// approval that has lost a race may never be answered, so it delays nothing.
    fn may_send(&self, view: &View) -> Result<bool, DecideError> {
        let is_active = |it: &StepState| {
            it.is_active()
                && CallEnd::of(it).cancellation == Some(self.earlier.number)
                && !matches!(&it.status,
                    StepStatus::Held { hold } if hold.reason == HoldReason::Approval)
        };
        Ok(view.state_of(self.task, &self.earlier.call)?.is_some_and(is_active)
            && view.header_of(self.task)?.is_some_and(|it| !it.state.is_final()))
    }
}

/// Returns true if the child task of an abandoned call, or a descendant, has made a `call` lately.
/// Waiting for what it may do next could delay every effect for days.
pub(crate) fn is_made_below(
    view: &View,
    task: &TaskId,
    abandoned: &Definition,
    call: &Definition,
) -> Result<bool, DecideError> {
    let mut tasks = VecDeque::from_iter(child_of(view, task, abandoned)?);
    for _ in 0..SEARCHED_TASKS_MAX {
        let Some(task) = tasks.pop_front() else { break };
        for made in recent_calls(view, &task)? {
            if (&made.plan.uses, &made.plan.with) == (&call.plan.uses, &call.plan.with) {
                return Ok(true);
            }
            if tasks.len() < SEARCHED_TASKS_MAX {
                tasks.extend(child_of(view, &task, made)?);
            }
        }
    }
    Ok(false)
}

fn child_of(view: &View, task: &TaskId, call: &Definition) -> Result<Option<TaskId>, DecideError> {
    let is_awaited = call.plan.uses.children().is_some_and(|it| it.join != Join::None);
    is_awaited.then(|| view.child_of_call(task, &call.plan.id)).transpose()
}

/// Returns the open and the last settled calls of a child task's function.
pub(super) fn recent_calls<'v>(
    view: &'v View,
    task: &TaskId,
) -> Result<Vec<&'v Definition>, DecideError> {
    let Some(Record::Names(planned)) = view.get(&view.key_of(task, Key::Order(0)))? else {
        return Ok(Vec::new());
    };
    let Some(step) = planned.first() else { return Ok(Vec::new()) };
    let function = view.function_of(task, step)?;
    let start = function.length.saturating_sub(SEARCHED_CALLS_MAX);
    let mut calls = view.journal_of(task, step, start..function.length)?;
    calls.extend(function.open.iter().take(SEARCHED_CALLS_MAX as usize));
    view.require(calls.iter().map(|it| view.key_of(task, Key::Definition((*it).clone()))))?;
    calls.into_iter().filter_map(|it| view.definition_of(task, it).transpose()).collect()
}

fn identity(call: &Definition) -> (&str, Option<&str>) {
    (target(call), call.call.as_ref().map(|it| it.fingerprint.as_str()))
}

/// Returns the unfinished calls that precede this task in its ancestors.
pub(super) fn in_ancestors(view: &View) -> Result<Vec<Preceding<'_>>, DecideError> {
    let mut found = Vec::new();
    for source in &view.header()?.lineage().key_sources {
        if let Some(call) = &source.call
            && let Some(call) = view.definition_of(&source.task, call)?
        {
            found.extend(Preceding::all(view, &source.task, call)?);
        }
    }
    Ok(found)
}

/// Returns the hold of a call whose effect must wait, and has done so `since` a time.
pub(crate) fn hold(
    view: &View,
    call: &Definition,
    since: Time,
    now: Time,
) -> Result<Option<Hold>, DecideError> {
    if call.call.is_none() || call.step_group() != StepGroup::Main {
        return Ok(None);
    }
    let wait_for = |earlier: String, recheck_max: Span| {
        let message =
            format!("waits for {earlier} to end, so that it does not repeat its side effects");
        let due = Some(now.after(Span(now.since(since).0 / 4).clamp(RECHECK_MIN, recheck_max)));
        Ok(Some(Hold { due, ..Hold::new(HoldReason::CancelledCall, message, since) }))
    };
    if let Some(earlier) = view.header()?.lineage().unchecked_start()
        && !call.is_call(CallKind::Continue)
    {
        return wait_for(format!("the identical earlier task `{earlier}`"), DETACHED_RECHECK_MAX);
    }
    if call.plan.uses.children().is_some() {
        return Ok(None); // the effects of its task or successor wait themselves
    }
    let mut preceding = in_ancestors(view)?;
    preceding.extend(Preceding::all(view, view.task(), call)?);
    if preceding.is_empty() {
        return Ok(None);
    }
    view.require(preceding.iter().flat_map(|it| {
        [Key::Definition, Key::Step].map(|key| view.key_of(it.task, key(it.earlier.call.clone())))
    }))?;
    let sha256 = call_digest(&call.plan);
    for it in preceding {
        if it.may_send(view)? && it.may_be_repeated(view, call, &sha256)? {
            let earlier = format!("the earlier call `{}/{}`", it.task, it.earlier.call);
            return wait_for(earlier, RECHECK_MAX);
        }
    }
    Ok(None)
}

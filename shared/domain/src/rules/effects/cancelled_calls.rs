//! Delays an effect until the cancelled calls that it may repeat have ended.
//!
//! After a timeout, the code continues at once, while the attempt or child task that it has
//! cancelled may still be paying. Its outcome decides whether a [retry](super::retries) takes its
//! key or needs a decision.

use crate::error::DecideError;
use crate::ids::TaskId;
use crate::state::hold::{Hold, HoldReason};
use crate::state::record::{CallEnd, CancellingCall, Definition, StepGroup};
use crate::state::view::{View, call_digest};
use crate::time::{Span, Time};

/// The bounds of the interval between checks. Each adds an event, so it grows with the wait.
const RECHECK_MIN: Span = Span(500);
const RECHECK_MAX: Span = Span::from_secs(60);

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

/// Returns those that precede this task in its ancestors.
pub(super) fn in_ancestors(view: &View) -> Result<Vec<(&TaskId, &CancellingCall)>, DecideError> {
    let mut found = Vec::new();
    for source in &view.header()?.lineage().key_sources {
        if let Some(call) = &source.call
            && let Some(call) = view.definition_of(&source.task, call)?
        {
            found
                .extend(before(view, &source.task, call)?.into_iter().map(|it| (&source.task, it)));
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
    let mut cancelling = in_ancestors(view)?;
    cancelling.extend(before(view, view.task(), call)?.into_iter().map(|it| (view.task(), it)));
    let own = (!cancelling.is_empty()).then(|| call_digest(&call.plan));
    cancelling.retain(|(_, it)| it.call_sha256.is_none() || it.call_sha256 == own);
    for (task, CancellingCall { call, number, .. }) in cancelling {
        // A rewind may have withdrawn it, or its task may have been cancelled.
        let is_active = view
            .state_of(task, call)?
            .is_some_and(|it| it.is_active() && CallEnd::of(it).cancellation == Some(*number));
        if is_active && view.header_of(task)?.is_some_and(|it| !it.state.is_final()) {
            let message = format!(
                "waits for the cancelled call `{task}/{call}` to end, so that it does not repeat \
                 its side effects"
            );
            let due = Some(now.after(Span(now.since(since).0 / 4).clamp(RECHECK_MIN, RECHECK_MAX)));
            return Ok(Some(Hold { due, ..Hold::new(HoldReason::CancelledCall, message, since) }));
        }
    }
    Ok(None)
}

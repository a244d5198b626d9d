//! Binds an answer to the hold that its sender has seen.

use crate::error::{CommandRejection, DecideError};
use crate::ids::{StepId, TaskId};
use crate::rules::decision::{Decision, digest};
use crate::state::event::Change;
use crate::state::hold::{Answer, Hold, HoldClass, HoldReason};
use crate::state::view::View;

/// The minimum length of the digest prefix that an answer can name.
pub const DIGEST_CHARS_MIN: usize = 8;

/// Returns the digest that identifies a hold. An approval is identified by its request instead,
/// because that can be modified while the hold stays open.
pub fn hold_digest(task: &TaskId, step: Option<&StepId>, hold: &Hold) -> Option<String> {
    let identity = (task, step.or(hold.by.as_ref()), hold.reason, hold.since, &hold.effect);
    (hold.reason != HoldReason::Approval).then(|| match hold.round {
        0 => digest(&identity),
        round => digest(&(identity, round)),
    })
}

/// Records the round in the holds of a decision that wait for an answer.
pub(crate) fn add_rounds(view: &View, decision: &mut Decision) -> Result<(), DecideError> {
    for change in &mut decision.changes {
        if let Change::StepHeld { hold, .. } = change
            && hold.round == 0
            && (hold.reason.class() == HoldClass::Blocked || hold.reason == HoldReason::Input)
            && let round @ 2.. = view.header()?.round
        {
            hold.round = round;
        }
    }
    Ok(())
}

/// Returns true if `seen` is the digest of a hold or of its request, or a long enough prefix.
pub(crate) fn is_named(
    view: &View,
    step: Option<&StepId>,
    hold: &Hold,
    seen: &str,
) -> Result<bool, DecideError> {
    let request = match (step, hold.reason) {
        (Some(step), HoldReason::Approval | HoldReason::Input) => {
            view.step(step)?.ask.as_ref().map(|request| request.digest.clone())
        }
        _ => None,
    };
    let mut digests = hold_digest(view.task(), step, hold).into_iter().chain(request);
    Ok(seen.len() >= DIGEST_CHARS_MIN && digests.any(|digest| digest.starts_with(seen)))
}

/// Rejects an answer that names another hold than the open one, if any.
pub(crate) fn require_named(
    view: &View,
    step: Option<&StepId>,
    hold: Option<&Hold>,
    answer: Answer,
    seen: Option<&str>,
) -> Result<(), DecideError> {
    let Some(seen) = seen else { return Ok(()) };
    if hold.map_or(Ok(false), |hold| is_named(view, step, hold, seen))? {
        return Ok(());
    }
    let why = format!(
        "the request with digest {seen} is no longer open; see `standfast explain {}`",
        view.task()
    );
    Err(CommandRejection::AnswerNotApplicable { answer, why }.into())
}

//! Checks an attempt's claim, for writes that bypass the task's actor.

use standfast_domain::commit::{CommitId, StoredRecord};
use standfast_domain::error::CommandRejection;
use standfast_domain::state::record::{Key, Record};
use standfast_domain::state::view::Attempt;

use crate::RequestError;

/// Returns the version of a stored claim, to guard a write with. Fails unless `at` holds it.
pub(crate) fn claim_version(
    at: &Attempt,
    stored: Option<StoredRecord>,
) -> Result<CommitId, RequestError> {
    let is_held = |stored: &StoredRecord| {
        matches!(Record::decode(&Key::Claim(at.step.clone()), &stored.bytes), Ok(Record::Claim(it))
            if (it.attempt, it.epoch, &it.worker) == (at.attempt, at.epoch, &at.worker))
    };
    let fenced = CommandRejection::Fenced { step: at.step.clone(), attempt: at.attempt };
    Ok(stored.filter(is_held).ok_or(fenced)?.version)
}

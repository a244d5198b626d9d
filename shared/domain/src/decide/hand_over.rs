//! Gives a task to another owner. Twice is once.

use super::{Decision, stop};
use crate::error::{CommandRejection, DecideError};
use crate::event::{Change, HandOver};
use crate::ids::Principal;
use crate::outcome::truncate;
use crate::record::{Key, Phase};
use crate::view::View;

/// `from` is who owned the task when the asker was found to have the right: if somebody else
/// owns it by now, that right is gone.
pub(super) fn decide(
    view: &View,
    from: &Principal,
    to: &Principal,
    reason: &Option<String>,
) -> Result<Decision, DecideError> {
    view.require([Key::Header, Key::Owner])?;
    let header = view.header()?;
    let owner = view.owner()?.owner;
    if owner == *to {
        return Ok(Decision::unchanged());
    }
    match header.phase {
        Phase::Main | Phase::Closing { .. } | Phase::Undoing { .. } | Phase::Finally { .. } => {}
        // Nothing waits for its owner any more, and what has ended stays as it is.
        Phase::Ended { .. } => return Err(CommandRejection::TaskEnded(header.state).into()),
    }
    if owner != *from {
        return Err(CommandRejection::OwnerChanged(owner).into());
    }
    let reason = reason.as_deref().map(|reason| truncate(reason, stop::NOTE_BYTES_MAX));
    let remembers_owner = owner != view.meta()?.owner;
    Ok(Change::HandedOver(HandOver {
        from: owner,
        remembers_owner,
        with_ancestor: false,
        to: to.clone(),
        reason,
    })
    .into())
}

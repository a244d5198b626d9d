//! Transfers a task to another owner. Idempotent.

use crate::error::{CommandRejection, DecideError};
use crate::ids::Principal;
use crate::rules::decision::Decision;
use crate::rules::stop;
use crate::state::event::{Change, HandOver};
use crate::state::outcome::truncate;
use crate::state::record::{Key, Phase};
use crate::state::view::View;

/// `from` is the owner at the time when the caller was authorized. If the owner has changed since,
/// that authorization no longer holds.
pub(crate) fn decide(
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
        // An ended task is immutable, and nothing in it waits for its owner.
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

//! Updates a task's owner and added approvers.

use crate::error::DecideError;
use crate::ids::Principal;
use crate::state::event::HandOver;
use crate::state::record::{Key, Ownership, Record};
use crate::state::view::View;

/// Writes a new task's owner record. A child task is found through its parent, so it gets none
/// until it is handed over.
pub(super) fn set_first_owner(view: &mut View) -> Result<(), DecideError> {
    if view.meta()?.was_child() {
        return Ok(());
    }
    let first = Ownership::initial(view.meta()?);
    view.put(Key::Owner, Some(Record::Owner(first)))
}

/// Transfers a task to another owner.
pub(super) fn handed_over(view: &mut View, change: &HandOver) -> Result<(), DecideError> {
    let mut owner = Ownership { owner: change.to.clone(), ..view.owner()? };
    if change.remembers_owner && !owner.former.contains(&change.from) {
        owner.former.push(change.from.clone());
    }
    let was_listed = view.get(&Key::Owner)?.is_some() && !owner.is_unlisted;
    owner.is_unlisted = change.with_ancestor && !was_listed;
    view.put(Key::Owner, Some(Record::Owner(owner)))
}

/// Lets an added approver see the task, unless the plan already names them.
pub(super) fn add_approver(view: &mut View, who: &Principal) -> Result<(), DecideError> {
    let (mut owner, meta) = (view.owner()?, view.meta()?);
    let named = [&meta.operators, &meta.approvers, &meta.viewers, &owner.asked];
    // The end user sees the task through its back end.
    let is_submitter = *who == owner.submitted_by || who.is_end_user();
    if is_submitter || named.into_iter().any(|named| named.contains(who)) {
        return Ok(());
    }
    owner.asked.push(who.clone());
    owner.is_unlisted = false;
    view.put(Key::Owner, Some(Record::Owner(owner)))
}

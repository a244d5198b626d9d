//! Detaches a child task from its parent. Idempotent.

use crate::error::{CommandRejection, DecideError};
use crate::rules::decision::Decision;
use crate::rules::leases;
use crate::state::event::{Change, TreeChange};
use crate::state::record::{Key, Phase};
use crate::state::view::View;

pub(crate) fn decide(view: &View) -> Result<Decision, DecideError> {
    view.require([Key::Header, Key::Meta, Key::Owner])?;
    let (header, meta) = (view.header()?, view.meta()?);
    let Some(parent) = meta.parent.as_ref().filter(|_| header.is_child) else {
        return Ok(Decision::unchanged());
    };
    match header.phase {
        Phase::Ended { .. } => Err(CommandRejection::TaskEnded(header.state).into()),
        Phase::Main | Phase::Closing { .. } | Phase::Undoing { .. } | Phase::Finally { .. } => {
            let mut changes = Vec::from_iter(leases::leave_budgets(view)?);
            if view.gate()?.paused_by_ancestor {
                changes.push(Change::TreeChanged(TreeChange::AncestorResumed));
            }
            if header.children_open > 0 {
                changes.push(Change::TreeChanged(TreeChange::LeftTree));
            }
            changes.push(Change::Detached { from: parent.parent().clone() });
            Ok(changes.into())
        }
    }
}

//! Recognises the records that need [`LINEAGE_FORMAT`](super::LINEAGE_FORMAT).

use super::{CallKind, Definition, Effects, Record, StepStatus};
use crate::state::hold::Hold;
use crate::state::superseded::SupersededEffect;

impl Record {
    /// Returns true if it contains a field that the format introduced.
    pub(super) fn needs_lineage_format(&self) -> bool {
        match self {
            Self::Matched(_) => true,
            Self::Header(header) => header.lineage.is_some() || header.next_action.is_some(),
            Self::Definition(step) => definition_needs_format(step),
            Self::Lease(lease) => !lease.below.shares.is_empty(),
            Self::Effects(effects) => effects_need_format(effects),
            Self::Superseded(list) => {
                !list.replaced.is_empty()
                    || !list.cancelled.is_empty()
                    || list.effects.iter().any(SupersededEffect::needs_lineage_format)
                    || list.children.iter().any(|it| it.parent.child.is_some())
            }
            Self::Inherited(step) => effects_need_format(&step.effects),
            Self::Step(state) => {
                let is_held = matches!(&state.status, StepStatus::Held { hold }
                    if hold.needs_lineage_format());
                is_held || state.ask.as_ref().is_some_and(|request| request.id.is_some())
            }
            _ => false,
        }
    }
}

fn definition_needs_format(step: &Definition) -> bool {
    step.call.as_ref().is_some_and(|it| it.kind == CallKind::Continue || !it.may_replace.is_empty())
        || step.replaces.as_ref().is_some_and(|it| it.child.is_some())
}

fn effects_need_format(effects: &Effects) -> bool {
    effects.values().any(|effect| {
        effect.reused_key.is_some()
            || effect.sent_request.is_some()
            || effect.is_running
            || effect.is_manual
    })
}

impl SupersededEffect {
    pub(crate) fn needs_lineage_format(&self) -> bool {
        self.sender.is_some()
            || self.is_manual
            || self.is_named
            || self.is_copied
            || self.ledger.is_some()
            || self.request.is_some()
    }
}

impl Hold {
    pub(crate) fn needs_lineage_format(&self) -> bool {
        self.round > 0
            || self.effect.as_ref().is_some_and(|effect| effect.requests.is_some())
            || self.repeats.as_deref().is_some_and(SupersededEffect::needs_lineage_format)
    }
}

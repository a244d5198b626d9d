//! The effect that the ledger is asked about.

use serde_json::Value;

use crate::plan::EffectClass;
use crate::state::ledger::{Entry, EntryStatus, LedgerId};
use crate::state::record::{Definition, Payload, StepState};
use crate::state::view::View;

/// An effect that a step is about to send.
#[derive(Clone, Copy)]
pub(crate) struct NewEffect<'a> {
    pub step: &'a Definition,
    pub state: &'a StepState,
    pub name: &'a str,
    pub class: EffectClass,
    /// The step's input, which is the request unless `request` is set.
    pub input: &'a Value,
    pub request: Option<&'a Payload>,
    pub request_sha256: &'a str,
}

impl NewEffect<'_> {
    pub(crate) fn is_opaque(&self) -> bool {
        self.step.is_opaque(self.name)
    }

    pub(crate) fn id(&self, view: &View) -> LedgerId {
        self.step.request_id(view.task(), self.name, self.input, self.request_sha256)
    }

    /// Returns true if the provider would deduplicate this effect under an entry's key.
    pub(crate) fn can_resend(&self, view: &View, entry: &Entry) -> bool {
        [self.class, entry.class] == [EffectClass::Idempotent; 2]
            && entry.status == EntryStatus::Open
            && entry.has_request(&self.id(view))
    }
}

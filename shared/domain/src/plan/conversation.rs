//! The options of a function that is a conversation.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::faults::{FaultCollector, join};
use super::fields::ObjectFields;
use super::grammar::CONVERSATION;
use super::{lease, values};
use crate::ids::Meter;
use crate::state::lease::{Limit, is_shared};
use crate::time::Span;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConversationOptions {
    pub busy: BusyPolicy,
    /// The limits that all turns share.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub budget: BTreeMap<Meter, Limit>,
    /// How long it may be idle before it closes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires: Option<Span>,
}

/// What a message does while a turn is running.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BusyPolicy {
    /// It waits for a turn of its own.
    #[default]
    Queue,
    /// It waits, but the running turn can take it.
    Steer,
    /// It stops the running turn.
    Interrupt,
    /// It is rejected.
    Reject,
}

pub(super) fn read(
    plan: &ObjectFields<'_>,
    errors: &mut FaultCollector,
) -> Option<Box<ConversationOptions>> {
    let (value, at) = (plan.value("conversation")?, plan.field_pointer("conversation"));
    let fields = ObjectFields::open(value, at, &CONVERSATION, errors);
    let policies = [
        ("queue", BusyPolicy::Queue),
        ("steer", BusyPolicy::Steer),
        ("interrupt", BusyPolicy::Interrupt),
        ("reject", BusyPolicy::Reject),
    ];
    let budget = lease::limits(&fields, "budget", errors);
    for meter in budget.keys().filter(|meter| !is_shared(meter.as_str())) {
        let at = join(&fields.field_pointer("budget"), meter.as_str());
        errors.push(at, "counts within one turn; set it in `lease.limits`");
    }
    Some(Box::new(ConversationOptions {
        busy: fields.read("busy", errors, |it| values::one_of(it, &policies)).unwrap_or_default(),
        budget,
        expires: fields.read("expires", errors, values::positive_span),
    }))
}

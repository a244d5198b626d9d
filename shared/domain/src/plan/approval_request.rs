//! Parses the settings of approvals, input requests and signal waits.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::faults::{FaultCollector, found};
use super::fields::ObjectFields;
use super::grammar::{CONSEQUENCES, ESCALATION, ObjectSpec};
use super::values;
use crate::ids::Principal;
use crate::time::Span;

/// The largest quorum of an approval request. Anything larger would be a poll.
pub const QUORUM_MAX: u32 = 20;
/// The shortest time between two reminders.
const REMIND_MIN: Span = Span::from_secs(1);
/// The maximum number of evidence items in a request.
pub const EVIDENCE_MAX: usize = 20;

/// The settings of an approval request, input request or signal wait.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ApprovalRequestPlan {
    /// Who may respond. If empty: the task's approvers, or else its owner and operators. Signal
    /// waits never default to the approvers.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub by: Vec<Principal>,
    /// CEL conditions on the step's `args` (`if`), one from each party that requires the approval.
    /// The step runs without asking only if there are some, and all of them are false.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub conditions: BTreeSet<String>,
    /// The number of approvals required.
    pub quorum: u32,
    /// Whether the task's owner is barred from responding.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub without_owner: bool,
    /// Whether the step waits for a signal from a program.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_signal: bool,
    /// Whether `standfast run --yes` may approve the request without prompting.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub unattended: bool,
    /// The interval between reminders.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remind: Option<Span>,
    /// How long the request stays open. `None`: indefinitely.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires: Option<Span>,
    #[serde(skip_serializing_if = "OnExpiry::is_default")]
    pub on_expiry: OnExpiry,
    /// The request's description: those of `says`, `scope`, `evidence`, `uncertain` and
    /// `consequences` that the plan sets. May contain templates.
    #[serde(skip_serializing_if = "is_empty")]
    pub card: Value,
}

/// The action when a request expires.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OnExpiry {
    /// The step fails.
    #[default]
    Fail,
    /// The step is skipped.
    Skip,
    /// The request passes to this principal with the same time limit. If it expires again, the step
    /// fails.
    Escalate(Principal),
}

impl OnExpiry {
    /// Returns true for the default, `fail`.
    pub fn is_default(&self) -> bool {
        *self == Self::Fail
    }

    /// Returns the action's name as written in a plan.
    pub fn as_str(&self) -> &'static str {
        match self {
            Self::Fail => "fail",
            Self::Skip => "skip",
            Self::Escalate(_) => "escalate",
        }
    }
}

fn is_empty(description: &Value) -> bool {
    description.as_object().is_some_and(Map::is_empty)
}

impl Default for ApprovalRequestPlan {
    fn default() -> Self {
        Self {
            by: Vec::new(),
            conditions: BTreeSet::new(),
            quorum: 1,
            without_owner: false,
            is_signal: false,
            unattended: false,
            remind: None,
            expires: None,
            on_expiry: OnExpiry::Fail,
            card: Value::Object(Map::new()),
        }
    }
}

impl ApprovalRequestPlan {
    /// Returns the principals in `by` and the escalation target.
    pub fn approvers(&self) -> impl Iterator<Item = &Principal> {
        let escalated = match &self.on_expiry {
            OnExpiry::Escalate(to) => Some(to),
            OnExpiry::Fail | OnExpiry::Skip => None,
        };
        self.by.iter().chain(escalated)
    }
}

/// Parses a request's settings. `shape` lists the fields that the object may have.
pub(super) fn read(
    value: &Value,
    at: String,
    shape: &ObjectSpec,
    faults: &mut FaultCollector,
) -> ApprovalRequestPlan {
    let fields = ObjectFields::open(value, at, shape, faults);
    let by = fields.list("by", "principals", faults, values::approver);
    let quorum = fields.read("quorum", faults, |value| values::integer(value, 1..=QUORUM_MAX));
    let owner = fields.read("owner", faults, values::boolean);
    let unattended = fields.read("unattended", faults, values::boolean);
    let remind = fields.read("remind", faults, |value| match values::positive_span(value)? {
        span if span < REMIND_MIN => {
            Err(format!("expected at least `{REMIND_MIN}`, found `{span}`"))
        }
        span => Ok(span),
    });
    let expires = fields.read("expires", faults, values::positive_span);
    let on_expiry = on_expiry(&fields, faults);
    if fields.has("on_expiry") && !fields.has("expires") {
        faults.push(fields.field_pointer("on_expiry"), "`on_expiry` requires `expires`".to_owned());
    }
    ApprovalRequestPlan {
        by: by.into_iter().map(|(_, principal)| principal).collect(),
        conditions: fields.read("if", faults, values::expression).into_iter().collect(),
        quorum: quorum.unwrap_or(1),
        without_owner: owner == Some(false),
        is_signal: false,
        unattended: unattended == Some(true),
        remind,
        expires,
        on_expiry: on_expiry.unwrap_or_default(),
        card: description(&fields, faults),
    }
}

fn on_expiry(fields: &ObjectFields<'_>, faults: &mut FaultCollector) -> Option<OnExpiry> {
    let value = fields.value("on_expiry")?;
    if value.is_object() {
        let to = ObjectFields::open(value, fields.field_pointer("on_expiry"), &ESCALATION, faults);
        return to.read("escalate", faults, values::approver).map(OnExpiry::Escalate);
    }
    fields.read("on_expiry", faults, |value| match value.as_str() {
        Some("fail") => Ok(OnExpiry::Fail),
        Some("skip") => Ok(OnExpiry::Skip),
        Some(_) | None => Err(format!(
            "expected `fail`, `skip` or an object `{{escalate: PRINCIPAL}}`, found {}",
            found(value)
        )),
    })
}

/// Collects the descriptive fields verbatim. Their templates are evaluated when the request opens.
fn description(fields: &ObjectFields<'_>, faults: &mut FaultCollector) -> Value {
    let mut description = Map::new();
    for name in ["says", "scope", "uncertain"] {
        let text = fields.read(name, faults, values::description_text);
        description.extend(text.map(|text| (name.to_owned(), Value::String(text))));
    }
    let evidence = fields.list("evidence", "strings", faults, values::description_text);
    if evidence.len() > EVIDENCE_MAX {
        let message = format!("expected at most {EVIDENCE_MAX} strings, found {}", evidence.len());
        faults.push(fields.field_pointer("evidence"), message);
    }
    if !evidence.is_empty() {
        let evidence = evidence.into_iter().map(|(_, text)| Value::String(text)).collect();
        description.insert("evidence".to_owned(), Value::Array(evidence));
    }
    if let Some(value) = fields.value("consequences") {
        let at = fields.field_pointer("consequences");
        let parts = ObjectFields::open(value, at, &CONSEQUENCES, faults);
        let each = CONSEQUENCES.fields.iter().filter_map(|part| {
            let text = parts.read(part.name, faults, values::description_text)?;
            Some((part.name.to_owned(), Value::String(text)))
        });
        let each: Map<String, Value> = each.collect();
        description.insert("consequences".to_owned(), Value::Object(each));
    }
    Value::Object(description)
}

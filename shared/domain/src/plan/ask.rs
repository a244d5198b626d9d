//! Parses the settings of approvals, input requests and signal waits.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::faults::{FaultCollector, found};
use super::fields::ObjectFields;
use super::grammar::{CONSEQUENCES, ESCALATION, ObjectSpec};
use super::values;
use crate::ids::Principal;
use crate::time::Span;

/// People that one approval may need: more is a poll.
pub const QUORUM_MAX: u32 = 20;
/// The shortest time between two reminders.
const REMIND_MIN: Span = Span::from_secs(1);
/// Pieces of evidence that a person is shown.
pub const EVIDENCE_MAX: usize = 20;

/// Whom a step asks, what it tells them, and what happens if nobody answers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct AskPlan {
    /// Who may answer; nobody: the task's approvers, or without any its owner and operators.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub by: Vec<Principal>,
    /// How many must approve.
    pub quorum: u32,
    /// True if the task's owner may not answer.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub without_owner: bool,
    /// True if it is a signal that is waited for, from a program.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_signal: bool,
    /// True if `standfast run --yes` may approve it without asking.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub unattended: bool,
    /// How often whoever is asked is reminded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remind: Option<Span>,
    /// How long it waits; `None`: until somebody answers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires: Option<Span>,
    /// What happens then.
    #[serde(skip_serializing_if = "OnExpiry::is_usual")]
    pub on_expiry: OnExpiry,
    /// What is said of it, with templates: the fields of [`CARD_FIELDS`] that the author gave.
    #[serde(skip_serializing_if = "is_empty")]
    pub card: Value,
}

/// What a person is told in the author's words.
pub const CARD_FIELDS: [&str; 5] = ["says", "scope", "evidence", "uncertain", "consequences"];

/// What happens when nobody has answered in time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OnExpiry {
    /// The step fails.
    #[default]
    Fail,
    /// The step is skipped.
    Skip,
    /// Somebody else is asked, for as long again; then the step fails.
    Escalate(Principal),
}

impl OnExpiry {
    /// True if nothing else was asked for.
    pub fn is_usual(&self) -> bool {
        *self == Self::Fail
    }

    /// Gives the word used everywhere.
    pub fn as_str(&self) -> &'static str {
        match self {
            Self::Fail => "fail",
            Self::Skip => "skip",
            Self::Escalate(_) => "escalate",
        }
    }
}

fn is_empty(card: &Value) -> bool {
    card.as_object().is_some_and(Map::is_empty)
}

impl Default for AskPlan {
    fn default() -> Self {
        Self {
            by: Vec::new(),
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

impl AskPlan {
    /// Names everybody whom it may ask.
    pub fn people(&self) -> impl Iterator<Item = &Principal> {
        let escalated = match &self.on_expiry {
            OnExpiry::Escalate(to) => Some(to),
            OnExpiry::Fail | OnExpiry::Skip => None,
        };
        self.by.iter().chain(escalated)
    }
}

/// Reads whom a step asks; `shape` says which other fields may stand beside.
pub(super) fn read(
    value: &Value,
    at: String,
    shape: &ObjectSpec,
    faults: &mut FaultCollector,
) -> AskPlan {
    let fields = ObjectFields::open(value, at, shape, faults);
    let by = fields.list("by", "principals", faults, values::principal);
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
    AskPlan {
        by: by.into_iter().map(|(_, principal)| principal).collect(),
        quorum: quorum.unwrap_or(1),
        without_owner: owner == Some(false),
        is_signal: false,
        unattended: unattended == Some(true),
        remind,
        expires,
        on_expiry: on_expiry.unwrap_or_default(),
        card: card(&fields, faults),
    }
}

fn on_expiry(fields: &ObjectFields<'_>, faults: &mut FaultCollector) -> Option<OnExpiry> {
    let value = fields.value("on_expiry")?;
    if value.is_object() {
        let to = ObjectFields::open(value, fields.field_pointer("on_expiry"), &ESCALATION, faults);
        return to.read("escalate", faults, values::principal).map(OnExpiry::Escalate);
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

/// Keeps what the author says, as it stands: templates are resolved when somebody is asked.
fn card(fields: &ObjectFields<'_>, faults: &mut FaultCollector) -> Value {
    let mut card = Map::new();
    for name in ["says", "scope", "uncertain"] {
        let text = fields.read(name, faults, values::card_text);
        card.extend(text.map(|text| (name.to_owned(), Value::String(text))));
    }
    let evidence = fields.list("evidence", "strings", faults, values::card_text);
    if evidence.len() > EVIDENCE_MAX {
        let message = format!("expected at most {EVIDENCE_MAX} strings, found {}", evidence.len());
        faults.push(fields.field_pointer("evidence"), message);
    }
    if !evidence.is_empty() {
        let evidence = evidence.into_iter().map(|(_, text)| Value::String(text)).collect();
        card.insert("evidence".to_owned(), Value::Array(evidence));
    }
    if let Some(value) = fields.value("consequences") {
        let at = fields.field_pointer("consequences");
        let parts = ObjectFields::open(value, at, &CONSEQUENCES, faults);
        let each = CONSEQUENCES.fields.iter().filter_map(|part| {
            let text = parts.read(part.name, faults, values::card_text)?;
            Some((part.name.to_owned(), Value::String(text)))
        });
        let each: Map<String, Value> = each.collect();
        card.insert("consequences".to_owned(), Value::Object(each));
    }
    Value::Object(card)
}

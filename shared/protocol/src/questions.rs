//! What people are asked: approvals and input, and the inbox that collects what waits for somebody.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::{IntoParams, ToSchema};

use crate::holds::HoldView;

/// What a step asks people.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Question {
    /// The task.
    pub task: String,
    /// The step.
    pub step: String,
    /// `approval` or `input`.
    pub reason: String,
    /// SHA-256 of the canonical form (RFC 8785) of `asked`, in hex. An approval names it.
    pub digest: String,
    /// Exactly what would run, and what is said of it.
    pub asked: Asked,
    /// Who may answer: `user:ana`, `group:finance`.
    pub by: Vec<String>,
    /// How many must approve.
    pub quorum: u32,
    /// Who has approved so far.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub approved_by: Vec<String>,
    /// False if the task's owner may not answer.
    pub owner: bool,
    /// The handler that can undo the effect; absent if nothing can.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undo: Option<String>,
    /// True if `standfast run --yes` may approve it without asking.
    #[serde(default, skip_serializing_if = "crate::is_false")]
    pub unattended: bool,
    /// When it was asked.
    pub since: String,
    /// Until when an answer is taken.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<String>,
    /// What happens then: `fail`, `skip` or `escalate`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_expiry: Option<String>,
}

/// Exactly what would run, and what is said of it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Asked {
    /// The handler; `approval` or `input` for a step that only asks.
    pub handler: String,
    /// Its whole input, templates resolved. Of `input`: the `schema` of the answer, and what is
    /// `suggested`.
    pub input: Value,
    /// The effect that the step declares: its `class`, and its `target` if the plan names one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub effect: Option<Value>,
    /// In the plan's words: `says`, `scope`, `evidence`, `uncertain`, `consequences`; and
    /// `modified_by` if a person has changed the input. What the plan does not say is absent.
    /// `artifacts` has the digests of the files that the step receives. `reason` explains why an
    /// approval upstream does not cover the step.
    pub card: Value,
}

/// Query of the inbox.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct InboxQuery {
    /// Entries a page, 1 to 200; 50 when not given.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<u32>,
    /// `next_cursor` of the previous page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// Something that waits for the caller.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct InboxItem {
    /// The task.
    pub task: String,
    /// What the task is for.
    pub kind: String,
    /// Its goal.
    #[serde(default)]
    pub goal: String,
    /// Who owns it.
    pub owner: String,
    /// What waits, and what can be answered.
    pub hold: HoldView,
    /// What is asked, if it is an approval or input.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub question: Option<Question>,
}

/// What waits for the caller, the longest wait first.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct InboxPage {
    /// The entries.
    pub items: Vec<InboxItem>,
    /// Cursor of the next page; absent on the last one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_cursor: Option<String>,
}

/// An answer to a hold. Later versions may add optional fields.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = AnswerRequest)]
pub struct AnswerBody {
    /// One of the hold's answers: `approve`, `reject`, `retry`, `skip`, `stop` and others. One that
    /// does not fit is refused with `not_applicable` and the answers that do.
    pub answer: String,
    /// The reason, stored in the history; at most [`crate::limits::NOTE_BYTES_MAX`] bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
    /// With `approve` and `modify`: the digest of what you were shown, or at least its first 8
    /// characters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<String>,
    /// With `modify`: the whole new input. With `respond`: the output.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub input: Option<Value>,
    /// With `happened` or `not_happened`: which effect, where several are uncertain.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub effect: Option<String>,
    /// With `happened`: what the outside world answered; later steps read it as the output.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub receipt: Option<Value>,
}

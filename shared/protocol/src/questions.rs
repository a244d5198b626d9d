//! Approval requests, input requests and the inbox.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::{IntoParams, ToSchema};

use crate::holds::HoldView;

/// A step's request for approval or input.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Question {
    /// The task's ID.
    pub task: String,
    /// The step's ID.
    pub step: String,
    /// `approval` or `input`.
    pub reason: String,
    /// The hex SHA-256 digest of `asked` in canonical form (RFC 8785). Required to approve.
    pub digest: String,
    /// The exact operation under review, with its description.
    pub asked: Asked,
    /// The principals that may answer, such as `user:ana` or `group:finance`.
    pub by: Vec<String>,
    /// The number of approvals required.
    pub quorum: u32,
    /// The principals that have approved so far.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub approved_by: Vec<String>,
    /// Whether the request addresses the caller. If so, nothing in `asked` is masked.
    #[serde(default, skip_serializing_if = "crate::is_false")]
    pub for_caller: bool,
    /// Whether the task's owner may answer.
    pub owner: bool,
    /// The handler that undoes the side effect. Absent if it cannot be undone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undo: Option<String>,
    /// The keys of the step's side effects that an earlier run has confirmed. After an approval,
    /// the same request returns the stored receipt, and a different one is held as
    /// `effect_changed`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub confirmed_effects: Vec<String>,
    /// The keys of abandoned effects that the step would retry, wait for or be held for.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub related_effects: Vec<String>,
    /// With `evidence: workspace`, the latest changes, oldest first. Omitted in lists.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub diffs: Vec<crate::workspaces::WorkspaceDiff>,
    /// Whether the workspace has earlier changes that `diffs` omits.
    #[serde(default, skip_serializing_if = "crate::is_false")]
    pub has_earlier_changes: bool,
    /// Whether `standfast run --yes` may approve the request automatically.
    #[serde(default, skip_serializing_if = "crate::is_false")]
    pub unattended: bool,
    /// The build whose code made the call, if its worker announced one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub build: Option<String>,
    /// When the request was opened.
    pub since: String,
    /// When the request expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<String>,
    /// The action taken on expiry: `fail`, `skip` or `escalate`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_expiry: Option<String>,
}

impl Question {
    /// Warns an approver of the abandoned effects that may have been carried out, if any.
    pub fn related_effects_note(&self) -> Option<String> {
        (!self.related_effects.is_empty()).then(|| {
            format!(
                "{}. An earlier call may have sent this request, or has sent one that conflicts \
                 with it. It is not repeated without a decision",
                self.related_effects.join(", ")
            )
        })
    }

    /// Tells an approver which side effects of the step have already happened, if any.
    pub fn confirmed_effects_note(&self) -> Option<String> {
        let files = match self.diffs.is_empty() {
            true => "",
            false => ". Changed files alone do not make the request different",
        };
        (!self.confirmed_effects.is_empty()).then(|| {
            format!(
                "{}. Approving does not repeat it: a plain retry reuses the receipt or the \
                 idempotency key, and anything else waits for an operator{files}. Rejecting does \
                 not undo it, and the code continues without the receipt",
                self.confirmed_effects.join(", ")
            )
        })
    }
}

/// The exact operation under review, with its description.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Asked {
    /// The handler name, or `approval` or `input` for a step without a handler.
    pub handler: String,
    /// The resolved input. For an `input` step, it holds the answer's `schema` and the `suggested`
    /// value.
    pub input: Value,
    /// The effect that the step declares: its `class`, and its `target` if the plan names one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub effect: Option<Value>,
    /// Context for the approver. `says`, `scope`, `evidence`, `uncertain` and `consequences` come
    /// from the plan, if set. `modified_by` identifies who edited the input. `artifacts` has the
    /// digests of the step's input files. `reason` explains why an upstream approval does not cover
    /// the step. `request` distinguishes the request from earlier ones with the same content.
    pub card: Value,
}

/// Query parameters for the inbox.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct InboxQuery {
    /// The page size, from 1 to 200. Defaults to 50.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<u32>,
    /// The `next_cursor` of the previous page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// Query parameters for the inbox, with filters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
#[non_exhaustive]
pub struct InboxSearch {
    /// Only holds with this reason, such as `approval`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting: Option<String>,
    /// Only tasks whose ID, kind, goal or a label value contains this text, ignoring case.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
    /// The page size, from 1 to 200. Defaults to 50.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<u32>,
    /// The `next_cursor` of the previous page. Keep the other parameters unchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// A hold that the caller can answer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct InboxItem {
    /// The task's ID.
    pub task: String,
    /// The task's kind.
    pub kind: String,
    /// The task's goal.
    #[serde(default)]
    pub goal: String,
    /// The principal that owns the task.
    pub owner: String,
    /// The hold and its accepted answers.
    pub hold: HoldView,
    /// The approval or input request, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub question: Option<Question>,
}

/// A page of the caller's inbox, oldest hold first.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct InboxPage {
    /// The entries.
    pub items: Vec<InboxItem>,
    /// The cursor for the next page. Absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_cursor: Option<String>,
}

/// An answer to a hold. Later versions may add optional fields.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = AnswerRequest)]
pub struct AnswerBody {
    /// One of the hold's answers, such as `approve`, `reject`, `retry`, `skip` or `stop`. Any other
    /// value fails with `not_applicable` and a list of the accepted answers.
    pub answer: String,
    /// The reason to record in the task's history. At most 1 KiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
    /// The digest of the reviewed request or hold, or at least its first 8 characters. The answer
    /// is refused if another one is open by now. Required for `approve` and `modify`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<String>,
    /// For `modify`: the complete new input. For `respond`: the step's output.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub input: Option<Value>,
    /// For `happened` and `not_happened`: the effect's name, if several effects are uncertain.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub effect: Option<String>,
    /// For `happened`: the response from the external system, which becomes the step's output.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub receipt: Option<Value>,
    /// For `approve`: also approves later calls of this tool in the task. The task's
    /// `lease.standing` must list the tool.
    #[serde(default, skip_serializing_if = "crate::is_false")]
    pub always: bool,
}

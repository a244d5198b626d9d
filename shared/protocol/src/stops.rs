//! Cancellation previews and reports.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::holds::AnswerView;
use crate::is_false;
use crate::tasks::{StopMode, StopView, TaskState};

/// The minimum length of an abbreviated preview digest.
pub const DIGEST_CHARS_MIN: usize = 8;

/// Query parameters for a cancellation preview.
#[derive(
    Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema, utoipa::IntoParams,
)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct StopPlanQuery {
    /// The cancellation mode. Defaults to `halt`.
    #[serde(default)]
    pub mode: StopMode,
}

/// A preview of cancelling a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StopPlan {
    /// The task's ID.
    pub id: String,
    /// The cancellation mode.
    pub mode: StopMode,
    /// The task's state.
    pub state: TaskState,
    /// The time of this snapshot, by the store's clock.
    pub at: String,
    /// The hex SHA-256 digest of all items, to pass in the cancellation request. Absent if the task
    /// changed too quickly for a consistent snapshot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<String>,
    /// Whether the digest covers which steps are running. False above 400 runnable steps.
    pub covers_claims: bool,
    /// The open tasks that it has started detached, up to 200. They keep running.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub detached: Vec<String>,
    /// The number of items of each kind, including those omitted from `items`.
    pub counts: BTreeMap<String, u64>,
    /// Up to 200 items of each kind, in plan order.
    pub items: Vec<StopItem>,
    /// A summary, as lines of text.
    pub text: Vec<String>,
}

/// A cancellation report: the affected items and the outcome of each so far.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Settlement {
    /// The task's ID.
    pub id: String,
    /// The task's state.
    pub state: TaskState,
    /// The cancellation request.
    pub stop: StopView,
    /// The digest of the preview that the request confirmed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plan_digest: Option<String>,
    /// When the task ended. Absent while cancellation is in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_at: Option<String>,
    /// The duration of the cancellation in milliseconds. Absent while it is in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub took_ms: Option<u64>,
    /// The number of items of each kind, including those omitted from `items`.
    pub counts: BTreeMap<String, u64>,
    /// Up to 200 items of each kind, in plan order.
    pub items: Vec<StopItem>,
    /// The work that the cancellation is waiting for. Empty once the task has ended.
    #[serde(default)]
    pub waits_for: Vec<String>,
    /// A summary, as lines of text.
    pub text: Vec<String>,
}

/// An item affected by a cancellation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StopItem {
    /// The item kind: `effect`, `attempt`, `step`, `hold`, `deadline` or `finally`. New values may
    /// be added.
    pub kind: String,
    /// An ID that is stable between the preview and the report, such as `pay/main/1` for a side
    /// effect or `build#2` for an attempt.
    pub id: String,
    /// The step that the item belongs to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<String>,
    /// The state at the time of the request: `landed`, `in_flight`, `uncertain`, `running`,
    /// `pending`, `ready`, `retrying`, `held` or `waiting`.
    pub now: String,
    /// The expected outcome: `stays`, `may_land`, `undone`, `may_be_undone`, `to_settle`,
    /// `stays_uncertain`,
    /// `told_to_end`, `may_finish`, `will_not_happen`, `lapses` or `runs`.
    pub fate: String,
    /// The position in the undo order, starting at 1. The most recent effect is undone first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub position: Option<u32>,
    /// The effect class, for a side effect or a step that declares one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub class: Option<String>,
    /// The resource or recipient that the side effect affects.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
    /// A description of the side effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub says: Option<String>,
    /// The number of unfinished child tasks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub open_children: Option<u32>,
    /// How child tasks are handled if they are not cancelled too: `wait` or `detach`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_stop: Option<String>,
    /// The handler that undoes the side effect. Absent if it cannot be undone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undo: Option<String>,
    /// When the item entered its state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<String>,
    /// When the item's timer would have fired.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub due: Option<String>,
    /// The worker that runs the attempt or sent the side effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub worker: Option<String>,
    /// The attempt number. For a step, the number of its next attempt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attempt: Option<u32>,
    /// The hold reason, for a held item.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The SHA-256 digest of the side effect's request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request_sha256: Option<String>,
    /// The SHA-256 digest of a confirmed side effect's receipt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub receipt_sha256: Option<String>,
    /// The actual outcome, in a report: `stays`, `landed_late`, `not_landed`, `resent`,
    /// `in_flight`, `to_settle`, `stays_uncertain`, `undone`, `undoing`, `to_undo`, `undo_held`,
    /// `left`, `running`, `cancelled`, `succeeded`, `failed`, `lapsed`, `waiting` or `skipped`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub became: Option<String>,
    /// The evidence for the outcome, or the failure class.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub how: Option<String>,
    /// When the outcome was recorded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub became_at: Option<String>,
    /// Whether the item appeared after the request, and so was not in the preview.
    #[serde(default, skip_serializing_if = "is_false")]
    pub since_stop: bool,
    /// Whether the worker reported a result after losing its claim.
    #[serde(default, skip_serializing_if = "is_false")]
    pub told_late: bool,
    /// The principals that can resolve the item.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub settled_by: Vec<String>,
    /// The answers that resolve the item.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub answers: Vec<AnswerView>,
}

//! Step details and listings.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::{IntoParams, ToSchema};

use crate::artifacts::ArtifactView;
use crate::children::ChildCounts;
use crate::holds::HoldView;
use crate::is_false;
pub use crate::states::StepState;
pub use crate::states::WaitingFor;
use crate::tasks::FailureView;

/// A step and its current state.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct StepView {
    /// The step's ID, unique within the task.
    pub id: String,
    /// The handler name, or one of `timer`, `approval`, `input`, `signal` and `task`.
    pub uses: String,
    /// The step's queue.
    pub queue: String,
    /// The step's current state.
    pub state: StepState,
    /// Why it was skipped: `condition`, `need`, `answer`, `expired`, `withdrawn` or `cancelled`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub skip_reason: Option<String>,
    /// The round, which starts at 1 and increases with each `redo`.
    pub round: u32,
    /// The latest attempt number, or 0 before the first attempt. Numbers are never reused.
    pub attempt: u32,
    /// The number of attempts counted against `retry.max_attempts`. Hand-backs are not counted.
    pub charged: u32,
    /// The effective value of `retry.max_attempts`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attempts_max: Option<u32>,
    /// The step's dependencies.
    #[serde(default)]
    pub needs: Vec<String>,
    /// When the step entered its state. For a pending step, when the task was created.
    pub since: String,
    /// When the latest attempt started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_at: Option<String>,
    /// When the step finished.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_at: Option<String>,
    /// When the latest attempt ended. This precedes `ended_at` if the step was held in between.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attempt_ended_at: Option<String>,
    /// When the next attempt may start; present when `retrying`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_at: Option<String>,
    /// The ID of the worker that claimed the latest attempt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub worker: Option<String>,
    /// That worker's build, if it announced one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub build: Option<String>,
    /// Why the step cannot start, if it is `ready` but delayed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting_for: Option<WaitingFor>,
    /// The limit that a `ready` step is waiting for, as `concurrency:KEY` or `rate:KEY`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub throttled_by: Option<String>,
    /// Whether the worker's heartbeat is overdue by 1.5 intervals, or the handler has exceeded
    /// `timeout.heartbeat`.
    #[serde(default, skip_serializing_if = "is_false")]
    pub stalled: bool,
    /// The latest progress report, such as `20 commits`. It is also passed to the next attempt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub summary: Option<String>,
    /// The step's most recent failure, which may have occurred before any attempt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<FailureView>,
    /// The step's open hold, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hold: Option<HoldView>,
    /// The artifacts that the step produced.
    #[serde(default)]
    pub artifacts: Vec<ArtifactView>,
    /// The total reported cost of all attempts, in micro-dollars.
    #[serde(default)]
    pub cost_usd_micros: u64,
    /// Child task counts, once the step has been released to start them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub children: Option<ChildCounts>,
    /// The resolved input, with secrets shown as references. Included only when fetching a single
    /// step that has become ready.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub input: Option<Value>,
    /// The output. Included only when fetching a single step that has succeeded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output: Option<Value>,
    /// Whether it is one of the plan's `finally` steps, or belongs to the cleanup of a function.
    #[serde(default, skip_serializing_if = "is_false")]
    pub finally: bool,
    /// Whether it runs a durable function.
    #[serde(default, skip_serializing_if = "is_false")]
    pub function: bool,
    /// The durable function that called this step.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub called_by: Option<String>,
}

/// Query parameters for listing steps.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct StepQuery {
    /// The page size, from 1 to 200. Defaults to 50.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<u32>,
    /// The `next_cursor` of the previous page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// A page of steps: plan steps in order, then added steps, then `finally` steps.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct StepPage {
    /// The steps, without their outputs.
    pub steps: Vec<StepView>,
    /// The cursor for the next page. Absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_cursor: Option<String>,
}

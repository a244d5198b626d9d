//! Schedules, which start tasks by the clock.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

/// Defines a schedule. Set one of `cron` and `every`, and one of `function` and `plan`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ScheduleRequest {
    /// A cron expression with five fields, or six with seconds first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cron: Option<String>,
    /// An interval, such as `15m`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub every: Option<String>,
    /// An IANA time zone. Defaults to `UTC`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timezone: Option<String>,
    /// What happens while the previous run is unfinished: `skip`, `queue`, `replace` or `allow`.
    /// Defaults to `queue` with `catch_up: all`, and otherwise to `skip`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overlap: Option<String>,
    /// Which missed runs start: `none`, `latest` (the default) or `all`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub catch_up: Option<String>,
    /// The maximum delay that is added to each run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub jitter: Option<String>,
    /// The function to start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub function: Option<String>,
    /// The plan to start, or `{"function": NAME}` with options.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plan: Option<Value>,
    /// Fields of each run's input. Templates can read `schedule.time` and `schedule.name`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub input: Option<Value>,
    /// The queue of the function.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queue: Option<String>,
    /// Set by SDKs for `cron`. The schedule is deleted once the app's newest connected build does
    /// not announce it. It needs `function` and `queue`, and the name `FUNCTION` or `APP.FUNCTION`.
    #[serde(default, skip_serializing_if = "crate::is_false")]
    pub declared: bool,
    /// The named app that declares it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub app: Option<String>,
    /// The build that declares it. The definition of the newest connected build applies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub build: Option<String>,
}

/// A schedule and its state.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ScheduleView {
    /// Its name.
    pub name: String,
    /// Its definition, with defaults filled in.
    pub definition: ScheduleRequest,
    /// The function's name or the plan's kind.
    pub starts: String,
    /// The principal whose permissions its runs have.
    pub created_by: String,
    /// Whether it is paused.
    pub paused: bool,
    /// The next five run times in its time zone, without jitter. Empty while it is paused.
    pub next_runs: Vec<String>,
    /// The last run that came due.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_run: Option<ScheduledRun>,
    /// Parts of the definition that may not mean what they seem to.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// What became of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ScheduledRun {
    /// The time for which it was scheduled.
    pub time: String,
    /// `started`, `skipped` because the previous run was unfinished, or `failed` to start.
    pub outcome: String,
    /// The task that was started, or the unfinished one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<String>,
    /// Why it failed to start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// The caller's schedules, or all of them for an admin.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ScheduleList {
    /// The schedules, ordered by name.
    pub schedules: Vec<ScheduleView>,
}

/// Selects past runs, at most 1,000.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct BackfillRequest {
    /// The start of the range, inclusive. A date or time without an offset is in the schedule's
    /// zone.
    pub from: String,
    /// Its end, exclusive. Defaults to now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
}

/// The runs of a backfill. A run that exists already is not started again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct BackfillResponse {
    /// The runs, oldest first.
    pub runs: Vec<ScheduledRun>,
}

/// The result of deleting a schedule, trigger or app.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct DeleteResponse {
    /// False if it did not exist.
    pub deleted: bool,
}

//! Task explanations: status, blockers, next steps, side effects and a cancellation preview.
//!
//! Each section has structured fields and a `text` field with display-ready lines, free of control
//! characters and trailing whitespace.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use crate::artifacts::ArtifactView;
use crate::forks::{ForkOriginView, ForkView};
use crate::holds::HoldView;
use crate::is_false;
use crate::steps::{StepState, WaitingFor};
use crate::tasks::{StepCounts, StopMode, StopView, TaskState};

/// An explanation of a task's current state, derived from stored data.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[schema(as = Explain)]
pub struct TaskExplanation {
    /// The task's identity.
    pub task: ExplainedTask,
    /// The task's status and progress.
    pub stands: TaskOverview,
    /// The reasons the task is not making progress.
    pub why: TaskBlockers,
    /// The next steps and timers.
    pub next: UpcomingSteps,
    /// Confirmed side effects and artifacts.
    pub landed: ConfirmedChanges,
    /// Planned, in-flight and uncertain side effects.
    pub open: UnresolvedEffects,
    /// A preview of cancelling the task now.
    pub stop_now: StopPreview,
    /// Totals for all descendant tasks. Absent if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub below: Option<TasksBelow>,
}

/// Totals for a task's descendants.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TasksBelow {
    /// The number of descendant tasks.
    pub tasks: u64,
    /// The number of unfinished descendant tasks.
    pub open: u64,
    /// The number of running attempts.
    pub attempts: u64,
    /// The number of confirmed side effects.
    pub landed: u64,
    /// The number of in-flight or uncertain side effects, which prevent completion.
    pub unresolved: u64,
}

impl TaskExplanation {
    /// Renders the heading and each non-empty section as lines of text.
    pub fn lines(&self) -> Vec<String> {
        let parts = [
            ("Status", &self.stands.text),
            ("Waiting on", &self.why.text),
            ("Next", &self.next.text),
            ("Effects", &self.landed.text),
            ("Pending", &self.open.text),
            (if self.stands.stop.is_some() { "Outcome" } else { "On cancel" }, &self.stop_now.text),
        ];
        let mut lines = self.task.text.clone();
        for (name, text) in parts {
            for (index, line) in text.iter().enumerate() {
                let label = if index == 0 { name } else { "" };
                lines.push(format!("{label:<11} {line}"));
            }
        }
        lines
    }
}

/// The task that an explanation describes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ExplainedTask {
    /// The task's ID.
    pub id: String,
    /// The task's kind.
    pub kind: String,
    /// The task's goal.
    pub goal: String,
    /// The principal that owns the task.
    pub owner: String,
    /// The time of this snapshot, by the store's clock.
    pub at: String,
    /// The source task and checkpoint, if this task is a fork.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub forked_from: Option<ForkOriginView>,
    /// The 100 most recent forks of this task.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub forks: Vec<ForkView>,
    /// The heading, as lines of text.
    pub text: Vec<String>,
}

/// The task's status and progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = Stands)]
pub struct TaskOverview {
    /// The task's state.
    pub state: TaskState,
    /// When the task entered this state.
    pub since: String,
    /// Whether a running attempt's heartbeat is overdue.
    #[serde(default, skip_serializing_if = "is_false")]
    pub stalled: bool,
    /// Steps that are ready, running, retrying or held; at most 20, the oldest first.
    #[serde(default)]
    pub current: Vec<CurrentStep>,
    /// The number of steps in each state.
    pub steps: StepCounts,
    /// Attempts started so far.
    pub attempts: u64,
    /// The total reported cost of all attempts, in micro-dollars.
    pub cost_usd_micros: u64,
    /// The cost limit in micro-dollars, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit_usd_micros: Option<u64>,
    /// The last named checkpoint passed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoint: Option<String>,
    /// The cancellation request, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stop: Option<StopView>,
    /// This section as lines of text.
    pub text: Vec<String>,
}

/// An active step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CurrentStep {
    /// The step's ID.
    pub step: String,
    /// The step's position in the plan, starting at 1.
    pub number: u64,
    /// The step's current state.
    pub state: StepState,
    /// When the step entered this state.
    pub since: String,
    /// The latest attempt number.
    pub attempt: u32,
    /// The worker running the step.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub worker: Option<String>,
}

/// The reasons the task is not making progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = Why)]
pub struct TaskBlockers {
    /// All open holds, with task-level holds first.
    #[serde(default)]
    pub holds: Vec<HoldView>,
    /// Ready or retrying steps that cannot start yet.
    #[serde(default)]
    pub waiting: Vec<WaitingStep>,
    /// A process that the task needs but that is not running.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unattended: Option<MissingProcess>,
    /// Why the store's replicas cannot confirm the task's history. Until they do, no side effect is
    /// sent, and a failover can lose a recent approval or cancellation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unreplicated: Option<String>,
    /// This section as lines of text.
    pub text: Vec<String>,
}

/// A process that the task needs but that is not running.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[schema(as = Unattended)]
pub enum MissingProcess {
    /// No process is serving the data directory.
    Nobody,
    /// No scheduler is online, so timers, retries and crash recovery are delayed.
    NoScheduler,
}

/// A step that is waiting to start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = NotStarting)]
pub struct WaitingStep {
    /// The step's ID.
    pub step: String,
    /// The step's queue.
    pub queue: String,
    /// When the step started waiting.
    pub since: String,
    /// Why the step cannot start. Absent if it is only waiting for a retry delay.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting_for: Option<WaitingFor>,
    /// With `no_worker`, whether a worker could run the step if it did not use an approver's token.
    #[serde(default, skip_serializing_if = "crate::is_false")]
    pub is_worker_approver: bool,
    /// The concurrency or rate limit that the step is waiting for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<crate::flow::LimitView>,
    /// The earliest time of the next attempt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_at: Option<String>,
}

/// The next steps and timers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = Next)]
pub struct UpcomingSteps {
    /// The upcoming steps.
    #[serde(default)]
    pub steps: Vec<NextStep>,
    /// When the task's next timer fires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<String>,
    /// This section as lines of text.
    pub text: Vec<String>,
}

/// An upcoming step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NextStep {
    /// The step's ID.
    pub step: String,
    /// The answer required before the step runs, such as `retry`. Absent if it runs automatically.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<String>,
}

/// Confirmed side effects and artifacts.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[schema(as = Landed)]
pub struct ConfirmedChanges {
    /// Up to 200 confirmed side effects, oldest first. The first 20 include their receipts.
    #[serde(default)]
    pub effects: Vec<ConfirmedEffect>,
    /// The artifacts of finished steps.
    #[serde(default)]
    pub artifacts: Vec<ArtifactView>,
    /// This section as lines of text.
    pub text: Vec<String>,
}

/// A confirmed side effect.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[schema(as = LandedEffect)]
pub struct ConfirmedEffect {
    /// The step that the side effect belongs to.
    pub step: String,
    /// The effect's name within the step.
    pub name: String,
    /// The resource or recipient that the side effect affects.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
    /// When the effect was confirmed.
    pub at: String,
    /// The response from the external system, if available and small enough to include.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub receipt: Option<Value>,
    /// Whether the effect has an `undo` that has not run yet.
    #[serde(default)]
    pub can_be_undone: bool,
    /// When the effect was undone, if it was.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undone_at: Option<String>,
    /// The source task, if the effect was inherited through a fork.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sent_by: Option<String>,
}

/// Pending side effects. Declared effects are identified as `STEP`, and others as `STEP/NAME`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = Open)]
pub struct UnresolvedEffects {
    /// The steps among the next 200 that declare a side effect.
    #[serde(default)]
    pub staged: Vec<String>,
    /// Side effects that may be in progress.
    #[serde(default)]
    pub in_flight: Vec<String>,
    /// Side effects whose outcome is unknown.
    #[serde(default)]
    pub uncertain: Vec<String>,
    /// This section as lines of text.
    pub text: Vec<String>,
}

/// A preview of cancelling the task now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = StopNow)]
pub struct StopPreview {
    /// Running steps that would be cancelled.
    #[serde(default)]
    pub told_to_end: Vec<String>,
    /// Steps that would not run.
    #[serde(default)]
    pub will_not_happen: Vec<String>,
    /// Confirmed side effects that would be kept.
    #[serde(default)]
    pub stays: Vec<String>,
    /// Side effects that an operator would need to resolve.
    #[serde(default)]
    pub to_settle: Vec<String>,
    /// Previews for the modes whose result differs from `halt`.
    #[serde(default)]
    pub modes: Vec<StopModePreview>,
    /// `finally` steps that would run.
    #[serde(default)]
    pub finally: Vec<String>,
    /// The command that cancels the task as previewed. Absent if the task has finished.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
    /// This section as lines of text.
    pub text: Vec<String>,
}

/// A cancellation preview for one mode.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = StopOutlook)]
pub struct StopModePreview {
    /// The cancellation mode.
    pub mode: StopMode,
    /// The preview's digest. Absent if the task changed too quickly for a consistent snapshot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<String>,
    /// A one-line summary.
    pub text: String,
}

//! Forks: new tasks that continue from a checkpoint of an existing task.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use crate::is_false;

/// Forks a task. An `Idempotency-Key` header makes it safe to repeat.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ForkRequest {
    /// The checkpoint to continue from: a number, a name, or a step ID for that step's latest
    /// checkpoint. `0` is the start of the task. By default, all finished steps are kept.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// Input fields to override for the steps that run in the fork.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub input: Option<BTreeMap<String, Value>>,
    /// A replacement plan. Finished steps are kept if it has a step with the same ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plan: Option<Value>,
    /// The absolute path of the plan file's directory, used for `${{ plan.dir }}`. Only an API on a
    /// loopback address accepts it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plan_dir: Option<String>,
}

/// A preview of a fork.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ForkPlan {
    /// The checkpoint number in the source task. 0 is the start of the task.
    pub checkpoint: u64,
    /// Steps whose results are copied from the source task.
    pub kept: Vec<String>,
    /// Steps that run in the fork.
    pub steps: Vec<String>,
    /// The steps among `steps` that will wait for a new approval before they run.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub approvals: Vec<String>,
    /// Confirmed or uncertain side effects of `steps`. An identical request is not sent again; a
    /// different request holds the step with `effect_changed`.
    pub effects: Vec<InheritedEffect>,
    /// Whether the source task is still active, in which case both tasks run the remaining steps.
    #[serde(default, skip_serializing_if = "is_false")]
    pub continues: bool,
}

/// A side effect inherited from the source task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct InheritedEffect {
    /// The step's ID.
    pub step: String,
    /// The effect's name.
    pub name: String,
    /// Whether the outcome is unknown. If so, the step checks it or is held before continuing.
    #[serde(default, skip_serializing_if = "is_false")]
    pub uncertain: bool,
}

/// The origin of a forked task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ForkOriginView {
    /// The source task's ID.
    pub id: String,
    /// The checkpoint number in the source task. 0 is the start of the task.
    pub checkpoint: u64,
    /// The step that finished at the checkpoint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<String>,
}

/// A task that was forked from this one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ForkView {
    /// The fork's task ID. The task may have been deleted since.
    pub id: String,
    /// When the fork was created.
    pub at: String,
    /// The checkpoint number in the source task. 0 is the start of the task.
    pub checkpoint: u64,
}

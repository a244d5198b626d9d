//! Builds, the open functions on them, and trial replays.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::claims::Claim;
use crate::functions::{SyncRequest, SyncResponse};
use crate::is_false;

/// The builds that are connected or have open functions, newest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct BuildList {
    /// The builds.
    pub builds: Vec<BuildView>,
}

/// A version of an application's code.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct BuildView {
    /// The build's name. Workers that announce none share `unversioned`.
    pub build: String,
    /// `current` if no newer build has its handlers. Otherwise `needed` while it has tasks, and
    /// then `safe_to_stop`. `offline` if it has tasks but no worker.
    pub status: String,
    /// The number of its online workers.
    pub workers: u32,
    /// The number of open functions that have not moved to another build.
    pub tasks: u64,
    /// Whether there are more of them than were counted.
    #[serde(default, skip_serializing_if = "is_false")]
    pub has_more_tasks: bool,
    /// Whether it runs only the functions that the newer builds cannot replay.
    #[serde(default, skip_serializing_if = "is_false")]
    pub draining: bool,
    /// When its first worker connected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_seen: Option<String>,
}

/// Query parameters for listing open functions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
#[non_exhaustive]
pub struct FunctionQuery {
    /// Only the functions on this build.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub build: Option<String>,
    /// The `next_cursor` of the previous page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// A page of the functions that have made a call and have not ended, including child tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct FunctionPage {
    /// The functions.
    pub functions: Vec<OpenFunction>,
    /// The number of further ones on this page that the caller may not see.
    pub hidden: u32,
    /// The cursor for the next page. Absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_cursor: Option<String>,
}

/// A function that has made a call and has not ended.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct OpenFunction {
    /// The task's ID.
    pub task: String,
    /// The task that waits for this one. A child task stays behind with its parent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<String>,
    /// The function's step ID.
    pub step: String,
    /// The function's name.
    pub function: String,
    /// Its queue.
    pub queue: String,
    /// The build that it is on.
    pub build: String,
    /// True if it stays on that build.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub pinned: bool,
    /// The last failure to replay it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mismatch: Option<Mismatch>,
}

/// Why a build cannot replay a function.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Mismatch {
    /// The build.
    pub build: String,
    /// The ID of the call that its code does not repeat.
    pub call: String,
    /// What is wrong with that call, as a phrase that follows its ID.
    pub problem: String,
}

impl Mismatch {
    /// Creates a mismatch.
    pub fn new(build: impl ToString, call: impl ToString, problem: impl ToString) -> Self {
        Self { build: build.to_string(), call: call.to_string(), problem: problem.to_string() }
    }
}

/// Everything that a build's code has done in a trial replay. The server keeps no state for it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct ReplayRequest {
    /// The build, as its worker announces it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub build: Option<String>,
    /// The worker's requests in order, at most 200. Earlier ones that only read may be omitted.
    #[serde(default)]
    pub requests: Vec<SyncRequest>,
    /// Whether the code has returned.
    #[serde(default, skip_serializing_if = "is_false")]
    pub returned: bool,
    /// The error that the code has raised.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// The state of a trial replay.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ReplayResponse {
    /// `undecided`, `compatible`, `incompatible`, or `ended` if the function is no longer open.
    pub verdict: String,
    /// Changes with the task. Repeat a trial that is `incompatible` under another version than the
    /// one at its start.
    pub version: u64,
    /// With `incompatible`: the reason.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mismatch: Option<Mismatch>,
    /// With `undecided`, before the first request: the attempt to give the worker.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claim: Option<Claim>,
    /// With `undecided`: the response to the last request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub response: Option<SyncResponse>,
}

//! Worker announcements and listings.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use utoipa::ToSchema;

use crate::amqp::StepMessage;
use crate::claims::AnnouncedHandler;
use crate::is_false;

/// Announces a worker. An announcement expires unless it is repeated.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = Announce)]
#[non_exhaustive]
pub struct Announcement {
    /// The worker's ID. A worker chooses a new one each time its process starts.
    pub worker: String,
    /// The queues that the worker consumes.
    pub queues: Vec<String>,
    /// The worker's handlers.
    pub handlers: Vec<AnnouncedHandler>,
    /// The handlers that are durable functions, each with its default options.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(value_type = BTreeMap<String, Value>)]
    pub functions: BTreeMap<String, Map<String, Value>>,
    /// The default `approval`, `effect` and `undo` of other handlers, for steps that omit them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(value_type = BTreeMap<String, Value>)]
    pub steps: BTreeMap<String, Map<String, Value>>,
    /// The maximum number of concurrent attempts. Without it, the worker never counts as full.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub concurrency: Option<u32>,
    /// The number of running attempts. The default is 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub running: Option<u32>,
    /// Withdraws the announcement, because the worker is shutting down.
    #[serde(default, skip_serializing_if = "is_false")]
    pub leaving: bool,
    /// The name of the worker's host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// The worker's process ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pid: Option<u32>,
    /// The version of the worker's code: up to 128 ASCII characters without spaces.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub build: Option<String>,
    /// The name of the worker's app, written like a queue's. A handler on a queue belongs to the
    /// first named app that announces it, and other workers are refused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub app: Option<String>,
    /// The names of all schedules that the worker's code declares. Its app's other declared
    /// schedules are deleted. Without this field, none are.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schedules: Option<Vec<String>>,
}

/// Claims an attempt over HTTP.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = ClaimRequest)]
#[non_exhaustive]
pub struct ClaimPoll {
    /// The worker's ID.
    pub worker: String,
    /// The queue to take a step from. Either `queue` or `queues` is required.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queue: Option<String>,
    /// Several queues to take a step from.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub queues: Vec<String>,
    /// The worker's handlers. Only steps that use one of them are claimed.
    pub handlers: Vec<String>,
    /// How long to wait for a step, in milliseconds. Ignored with `step`.
    #[serde(default)]
    pub wait_ms: u64,
    /// The body of an AMQP step message, to claim only that step. If the response is 204, the
    /// message is obsolete and can be acknowledged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<StepMessage>,
    /// The worker's build, as in its announcement.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub build: Option<String>,
}

/// A worker that is online.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct WorkerView {
    /// The worker's ID. A worker chooses a new one each time its process starts.
    pub worker: String,
    /// The principal that the worker authenticated as.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub principal: Option<String>,
    /// The queues that the worker consumes.
    pub queues: Vec<String>,
    /// The queues for which the worker currently has no broker subscription.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unsubscribed: Vec<String>,
    /// The worker's handlers.
    pub handlers: Vec<String>,
    /// The number of running attempts, if reported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub running: Option<u32>,
    /// The maximum number of concurrent attempts, if reported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub concurrency: Option<u32>,
    /// The name of the worker's host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// The worker's process ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pid: Option<u32>,
    /// The version of the worker's code, if it announces one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub build: Option<String>,
    /// The name of the worker's app, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub app: Option<String>,
}

/// The online workers, ordered by ID.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct WorkerList {
    /// The workers.
    pub workers: Vec<WorkerView>,
}

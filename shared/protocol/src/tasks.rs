//! Submitting, listing and controlling tasks.

use std::collections::BTreeMap;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value};
use utoipa::ToSchema;

use crate::children::ParentView;
use crate::error_details::ErrorDetails;
use crate::fault::Fault;
use crate::forks::ForkOriginView;
use crate::holds::HoldView;
use crate::is_false;
use crate::leases::LimitView;
use crate::limits::{LABEL_FILTERS_MAX, PAGE_LIMIT_DEFAULT, PAGE_LIMIT_MAX};
pub use crate::states::TaskState;
use crate::states::WaitingFor;

/// A task submission, over HTTP or AMQP.
///
/// A body without a `plan` key is treated as the plan itself.
#[derive(Clone, Debug, PartialEq, Serialize, ToSchema)]
pub struct SubmitRequest {
    /// The plan; its JSON Schema is at `/v1/plan-schema.json`.
    pub plan: Value,
    /// The absolute path of the plan file's directory, used for `${{ plan.dir }}`. Only an API on a
    /// loopback address accepts it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub plan_dir: Option<String>,
}

impl<'de> Deserialize<'de> for SubmitRequest {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut body = Map::<String, Value>::deserialize(deserializer)?;
        let Some(plan) = body.remove("plan") else {
            return Ok(Self { plan: Value::Object(body), plan_dir: None });
        };
        let plan_dir = match body.remove("plan_dir") {
            None | Some(Value::Null) => None,
            Some(Value::String(dir)) => Some(dir),
            Some(_) => return Err(D::Error::custom("`plan_dir` must be a string")),
        };
        match body.keys().next() {
            Some(key) => Err(D::Error::unknown_field(key, &["plan", "plan_dir"])),
            None => Ok(Self { plan, plan_dir }),
        }
    }
}

/// Response to a submission.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = Submitted)]
pub struct SubmitResponse {
    /// The task's ID. Submissions with the same principal, key and body return the same ID.
    pub id: String,
    /// Whether the task was created (201) or already existed (200).
    pub created: bool,
    /// The task's current state.
    pub state: TaskState,
    /// The task's API path.
    pub url: String,
}

/// A task and its current state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TaskView {
    /// The task's ID.
    pub id: String,
    /// The task's kind.
    pub kind: String,
    /// The task's goal.
    pub goal: String,
    /// The task's current state.
    pub state: TaskState,
    /// Whether a running attempt's heartbeat is overdue.
    #[serde(default, skip_serializing_if = "is_false")]
    pub stalled: bool,
    /// Why the next ready step cannot start. Present only if no step is running.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting_for: Option<WaitingFor>,
    /// The current owner. Defaults to the submitter unless the plan sets one.
    pub owner: String,
    /// The tenant that it belongs to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// The principals that may control the task, in addition to its owner.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub operators: Vec<String>,
    /// The principals that may approve the task's steps.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub approvers: Vec<String>,
    /// The principals that may view the task.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub viewers: Vec<String>,
    /// The parent task and step, if this is a child task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<ParentView>,
    /// The source task and checkpoint, if this task is a fork.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub forked_from: Option<ForkOriginView>,
    /// Its position in a chain of tasks that continued as new.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lineage: Option<LineageView>,
    /// The business key under which it receives signals.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Set if it is a turn.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub conversation: Option<Box<crate::conversations::TurnOrigin>>,
    /// The labels from the plan.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// When the task was created, by the store's clock.
    pub created_at: String,
    /// The time of the task's latest event.
    pub changed_at: String,
    /// When the task completed, failed or was cancelled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_at: Option<String>,
    /// The number of steps in each state, including `finally` steps.
    pub steps: StepCounts,
    /// Attempts started so far, over all steps.
    pub attempts: u64,
    /// The total reported cost of all attempts, in micro-dollars.
    pub cost_usd_micros: u64,
    /// The lease's limits and their usage.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub limits: Vec<LimitView>,
    /// All open holds, with task-level holds first.
    #[serde(default)]
    pub holds: Vec<HoldView>,
    /// The task's deadline. Absent if it has none or its outcome is already decided.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deadline: Option<String>,
    /// The last named checkpoint passed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoint: Option<String>,
    /// What comes next, according to that checkpoint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_action: Option<String>,
    /// Present while the task is paused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pause: Option<PauseView>,
    /// The cancellation request, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stop: Option<StopView>,
    /// Why it failed; present when the state is `failed`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<FailureView>,
}

/// The number of steps in each state. The counts add up to `total`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StepCounts {
    /// All steps, including those added at run time.
    pub total: u64,
    /// Steps waiting for their dependencies.
    #[serde(default)]
    pub pending: u64,
    /// Steps waiting for a worker.
    #[serde(default)]
    pub ready: u64,
    /// Steps with a claimed attempt.
    #[serde(default)]
    pub running: u64,
    /// Steps waiting for their next attempt.
    #[serde(default)]
    pub retrying: u64,
    /// Steps with an open hold.
    #[serde(default)]
    pub held: u64,
    /// Steps that succeeded.
    #[serde(default)]
    pub succeeded: u64,
    /// Steps that failed and will not be retried.
    #[serde(default)]
    pub failed: u64,
    /// Skipped steps.
    #[serde(default)]
    pub skipped: u64,
    /// Cancelled steps.
    #[serde(default)]
    pub cancelled: u64,
}

/// The failure of an attempt, step or task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FailureView {
    /// The step that failed. Omitted within a step's own details.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<String>,
    /// The failure class: `retryable`, `permanent`, `rate_limited`, `timeout`, `cancelled`, `lost`
    /// or `rejected`. New values may be added.
    pub class: String,
    /// The error message, without control characters.
    pub message: String,
    /// The exception that the handler raised.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<ErrorDetails>,
    /// When the failure occurred.
    pub at: String,
}

/// A recorded cancellation request. It cannot be withdrawn.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StopView {
    /// The cancellation mode: `drain`, `halt` or `undo`. New values may be added.
    pub mode: String,
    /// The reason provided by the caller.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The principal that requested the cancellation.
    pub by: String,
    /// When the cancellation was requested.
    pub at: String,
}

/// A request to cancel a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct StopRequest {
    /// The cancellation mode. Defaults to `halt`.
    #[serde(default)]
    pub mode: StopMode,
    /// The reason to record in the task's history. At most 1 KiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The preview's digest, or at least its first 8 characters. If the preview is outdated, the
    /// request fails with `plan_moved`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<String>,
}

/// How a cancellation treats running attempts and confirmed side effects. While attempts are still
/// running, another request can escalate from `drain` to `halt` to `undo`.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum StopMode {
    /// Start no new attempts. Running attempts finish, and their results are recorded.
    Drain,
    /// Start no new attempts or side effects, and cancel running attempts.
    #[default]
    Halt,
    /// Like `halt`, then undo confirmed side effects in reverse order.
    Undo,
}

impl StopMode {
    /// All modes, from weakest to strongest.
    pub const ALL: [Self; 3] = [Self::Drain, Self::Halt, Self::Undo];

    /// Returns the wire name.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Drain => "drain",
            Self::Halt => "halt",
            Self::Undo => "undo",
        }
    }

    /// Parses a wire name.
    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|mode| mode.as_str() == text)
    }
}

/// The response to a cancellation request. The request is idempotent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = Stopped)]
pub struct StopResponse {
    /// The task's ID.
    pub id: String,
    /// The task's current state: `cancelling` or `cancelled`.
    pub state: TaskState,
    /// The cancellation in effect, which may come from an earlier request.
    pub stop: StopView,
}

/// A request to pause or resume a task.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PauseRequest {
    /// The reason to record in the task's history. At most 1 KiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// The response to a pause or resume request. Both are idempotent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = Paused)]
pub struct PauseResponse {
    /// The task's ID.
    pub id: String,
    /// The task's current state.
    pub state: TaskState,
    /// Present while the task is paused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pause: Option<PauseView>,
}

/// A pause, during which no attempts start and the task's timers are suspended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PauseView {
    /// When the task was paused.
    pub since: String,
    /// Whether all running attempts have finished.
    pub drained: bool,
}

/// A request to change a task's remaining work. Omitted fields are unchanged.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AmendRequest {
    /// The new goal. At most 4 KiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub goal: Option<String>,
    /// The new deadline: a duration from now, such as `48h`, or a timestamp.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deadline: Option<String>,
    /// Complete replacement inputs for pending steps, by step ID. They cannot contain templates.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub inputs: BTreeMap<String, Value>,
    /// The reason to record in the task's history. At most 1 KiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// The result of amending a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AmendResponse {
    /// The task's ID.
    pub id: String,
    /// Whether the request changed anything.
    pub changed: bool,
    /// The task's state.
    pub state: TaskState,
    /// The task's deadline, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deadline: Option<String>,
}

/// A request to transfer a task to another owner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct HandOverRequest {
    /// The new owner, such as `user:ben` or `group:finance`.
    pub to: String,
    /// The reason to record in the task's history.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// The response to an ownership transfer. The request is idempotent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = HandedOver)]
pub struct HandOverResponse {
    /// The task's ID.
    pub id: String,
    /// The principal that owns the task.
    pub owner: String,
    /// The task's current state.
    pub state: TaskState,
}

/// Query parameters for listing tasks. A task must match every filter.
///
/// Use [`TaskQuery::from_pairs`] and [`TaskQuery::to_pairs`] instead of serde, because `label` may
/// be repeated.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TaskQuery {
    /// Only tasks in this state.
    pub state: Option<TaskState>,
    /// Only tasks of this kind.
    pub kind: Option<String>,
    /// Only tasks with this owner, such as `user:ana`. The `user:` prefix is optional.
    pub owner: Option<String>,
    /// Only tasks with all of these labels, encoded as `label=team=tools`.
    pub labels: Vec<(String, String)>,
    /// Only tasks with an open hold for this reason, or `any`. Orders results by longest wait.
    pub waiting: Option<String>,
    /// Only tasks with a hold that has been open for at least this many milliseconds.
    pub older_ms: Option<u64>,
    /// The reference time for `waiting` and `older_ms` (RFC 3339). Holds opened later are ignored.
    /// Defaults to the current server time.
    pub as_of: Option<String>,
    /// Only tasks created at or after this time (RFC 3339).
    pub created_after: Option<String>,
    /// Only tasks created before this time (RFC 3339).
    pub created_before: Option<String>,
    /// The page size, from 1 to [`PAGE_LIMIT_MAX`]. Defaults to [`PAGE_LIMIT_DEFAULT`].
    pub limit: Option<u32>,
    /// The `next_cursor` of the previous page. Keep the other parameters unchanged.
    pub cursor: Option<String>,
}

impl TaskQuery {
    /// Parses decoded query parameters, reporting all validation errors.
    pub fn from_pairs<K, V>(pairs: impl IntoIterator<Item = (K, V)>) -> Result<Self, Vec<Fault>>
    where
        K: AsRef<str>,
        V: Into<String>,
    {
        let mut query = Self::default();
        let mut faults = Vec::new();
        for (name, value) in pairs {
            if let Err(message) = query.take(name.as_ref(), value.into()) {
                faults.push(Fault { pointer: format!("?{}", name.as_ref()), message });
            }
        }
        if faults.is_empty() { Ok(query) } else { Err(faults) }
    }

    fn take(&mut self, name: &str, value: String) -> Result<(), String> {
        match name {
            "state" => {
                let state = TaskState::ALL.iter().find(|state| state.as_str() == value);
                let state = *state.ok_or_else(|| {
                    let states: Vec<_> =
                        TaskState::ALL.iter().map(|state| state.as_str()).collect();
                    format!("expected one of: {}", states.join(", "))
                })?;
                once(&mut self.state, state)
            }
            "kind" => once(&mut self.kind, value),
            "owner" => once(&mut self.owner, value),
            "label" => {
                let (key, value) = value.split_once('=').ok_or("expected `key=value`")?;
                if self.labels.len() == LABEL_FILTERS_MAX {
                    return Err(format!("expected at most {LABEL_FILTERS_MAX} labels"));
                }
                self.labels.push((key.to_owned(), value.to_owned()));
                Ok(())
            }
            "waiting" => once(&mut self.waiting, value),
            "older_ms" => {
                let older = value.parse().map_err(|_| "expected milliseconds as an integer")?;
                once(&mut self.older_ms, older)
            }
            "as_of" => once(&mut self.as_of, value),
            "created_after" => once(&mut self.created_after, value),
            "created_before" => once(&mut self.created_before, value),
            "limit" => {
                let limit = value.parse().ok().filter(|n| (1..=PAGE_LIMIT_MAX).contains(n));
                let limit =
                    limit.ok_or(format!("expected an integer from 1 to {PAGE_LIMIT_MAX}"))?;
                once(&mut self.limit, limit)
            }
            "cursor" => once(&mut self.cursor, value),
            _ => Err("unknown parameter".to_owned()),
        }
    }

    /// Returns the query parameters, without percent-encoding.
    pub fn to_pairs(&self) -> Vec<(&'static str, String)> {
        let mut pairs = Vec::new();
        let mut add = |name, value: Option<String>| pairs.extend(value.map(|value| (name, value)));
        add("state", self.state.map(|state| state.as_str().to_owned()));
        add("kind", self.kind.clone());
        add("owner", self.owner.clone());
        for (key, value) in &self.labels {
            add("label", Some(format!("{key}={value}")));
        }
        add("waiting", self.waiting.clone());
        add("older_ms", self.older_ms.map(|older| older.to_string()));
        add("as_of", self.as_of.clone());
        add("created_after", self.created_after.clone());
        add("created_before", self.created_before.clone());
        add("limit", self.limit.map(|limit| limit.to_string()));
        add("cursor", self.cursor.clone());
        pairs
    }

    /// Returns whether any condition refers to open holds.
    pub fn by_holds(&self) -> bool {
        self.waiting.is_some() || self.older_ms.is_some()
    }

    /// Returns the effective page size.
    pub fn page_limit(&self) -> u32 {
        self.limit.unwrap_or(PAGE_LIMIT_DEFAULT)
    }
}

/// A task query with a text search.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TaskSearch {
    /// All other filters.
    pub query: TaskQuery,
    /// Only tasks whose ID, kind, goal or a label value contains this text, ignoring case.
    pub text: Option<String>,
}

impl TaskSearch {
    /// Parses decoded query parameters, reporting all validation errors.
    pub fn from_pairs(
        pairs: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Self, Vec<Fault>> {
        let (texts, rest): (Vec<_>, Vec<_>) =
            pairs.into_iter().partition(|(name, _)| name == "text");
        let mut text = None;
        let taken: Result<(), String> =
            texts.into_iter().try_for_each(|(_, value)| once(&mut text, value));
        let query = TaskQuery::from_pairs(rest);
        match (taken, query) {
            (Ok(()), Ok(query)) => Ok(Self { query, text: text.filter(|text| !text.is_empty()) }),
            (taken, query) => {
                let fault = |message| Fault { pointer: "?text".to_owned(), message };
                let faults = taken.err().map(fault).into_iter();
                Err(faults.chain(query.err().into_iter().flatten()).collect())
            }
        }
    }

    /// Returns the query parameters, without percent-encoding.
    pub fn to_pairs(&self) -> Vec<(&'static str, String)> {
        let mut pairs = self.query.to_pairs();
        pairs.extend(self.text.clone().map(|text| ("text", text)));
        pairs
    }
}

fn once<T>(place: &mut Option<T>, value: T) -> Result<(), String> {
    match place.replace(value) {
        None => Ok(()),
        Some(_) => Err("must not be repeated".to_owned()),
    }
}

/// One page of tasks, newest first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TaskPage {
    /// The tasks that the principal may see.
    pub tasks: Vec<TaskView>,
    /// The cursor for the next page. Absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_cursor: Option<String>,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_body_is_a_plan_or_holds_one() {
        let bare: SubmitRequest =
            serde_json::from_value(json!({"kind": "k", "steps": []})).unwrap();
        assert_eq!(bare.plan["kind"], "k");
        let body = json!({"plan": {"kind": "k"}, "plan_dir": "/p"});
        let long: SubmitRequest = serde_json::from_value(body.clone()).unwrap();
        assert_eq!(long.plan_dir.as_deref(), Some("/p"));
        assert_eq!(serde_json::to_value(&long).unwrap(), body);
    }

    #[test]
    fn a_body_with_a_plan_and_more_is_refused() {
        for body in [json!({"plan": {}, "x": 1}), json!({"plan": {}, "plan_dir": 1}), json!([])] {
            assert!(serde_json::from_value::<SubmitRequest>(body.clone()).is_err(), "{body}");
        }
    }

    #[test]
    fn a_query_reads_what_it_wrote() {
        let query = TaskQuery {
            state: Some(TaskState::Blocked),
            labels: vec![("team".into(), "a=b".into()), ("x".into(), String::new())],
            waiting: Some("failures".into()),
            older_ms: Some(60_000),
            as_of: Some("2026-11-29T16:20:00Z".into()),
            limit: Some(200),
            ..TaskQuery::default()
        };
        assert_eq!(TaskQuery::from_pairs(query.to_pairs()), Ok(query));
    }

    #[test]
    fn a_query_reports_every_fault() {
        let pairs = [("limit", "201"), ("state", "done"), ("label", "x"), ("a", ""), ("kind", "k")];
        let faults = TaskQuery::from_pairs(pairs).unwrap_err();
        let places: Vec<_> = faults.iter().map(|fault| fault.pointer.as_str()).collect();
        assert_eq!(places, ["?limit", "?state", "?label", "?a"]);
    }

    #[test]
    fn states_are_written_as_they_are_named() {
        for state in TaskState::ALL {
            assert_eq!(serde_json::to_value(state).unwrap(), state.as_str());
        }
    }
}

/// A task's position in a chain of tasks that continued as new.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct LineageView {
    /// The ID of the first task. It is retained as long as the chain.
    pub first: String,
    /// The task's number in the chain, from 1.
    pub generation: u64,
    /// The task that continued as this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous: Option<String>,
    /// The task that this one continued as.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// The current generation. Lists and responses to commands omit it for an earlier one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub latest: Option<String>,
}

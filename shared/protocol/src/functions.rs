//! Durable functions. `docs/reference/function-protocol.md` describes the protocol.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use crate::claims::Claim;
use crate::is_false;
use crate::results::ErrorDetails;

/// A request from a running function. It has at most one of `calls`, `cancel`, `abandon`, `close`,
/// `suspend`, `missing`, `changed` and `wake`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
#[serde(deny_unknown_fields)]
pub struct SyncRequest {
    /// The worker's ID.
    pub worker: String,
    /// The function's attempt number.
    pub attempt: u32,
    /// The task's epoch.
    pub epoch: u32,
    /// The number of journal entries that the worker has received.
    #[serde(default)]
    pub from: u32,
    /// The most calls, open or settled, that a response has reported in this run. If the store has
    /// fewer after a failover, the attempt is handed back and the function replays.
    #[serde(default)]
    pub recorded: u32,
    /// The latest version of the replay rules that the SDK implements. The default is 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub runtime: Option<u32>,
    /// The names of the app's cleanup steps. Absent if the SDK cannot run a cleanup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cleanup: Option<Vec<String>>,
    /// Keeps the function on the build that makes its first call.
    #[serde(default, skip_serializing_if = "is_false")]
    pub pinned: bool,
    /// The time that the code read before its first result, in milliseconds since the Unix epoch.
    /// It is stored with the function's first call, and requires `seed`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_at_ms: Option<i64>,
    /// The secret from which the code's random numbers are derived. At most 64 bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seed: Option<String>,
    /// New calls, in the order in which the code made them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub calls: Vec<FunctionCall>,
    /// The IDs of calls to claim for this worker.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub start: Vec<String>,
    /// The IDs of calls to cancel.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cancel: Vec<String>,
    /// The IDs of calls that have lost a race, and whose results the code has not read.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub abandon: Vec<String>,
    /// Cancels waiting calls, because the code has returned.
    #[serde(default, skip_serializing_if = "is_false")]
    pub close: bool,
    /// Ends the attempt until a call settles, unless the function has something to do.
    #[serde(default, skip_serializing_if = "is_false")]
    pub suspend: bool,
    /// The ID of a recorded call that the code did not make.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missing: Option<String>,
    /// With `missing`: the error that the code raised instead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// With `missing`: the ID of a new call, if the code is waiting for no recorded one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instead: Option<String>,
    /// The calls with `may_differ` that the code has made with other arguments.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub changed: Vec<ChangedCall>,
    /// Ends the suspension that ended this attempt, because the code has continued. HTTP only.
    #[serde(default, skip_serializing_if = "is_false")]
    pub wake: bool,
    /// Requests `described` in the response.
    #[serde(default, skip_serializing_if = "is_false")]
    pub describe: bool,
    /// The waits whose signals the code has returned without. Kept signals go back to their
    /// mailboxes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unread: Vec<String>,
}

/// A recorded call that the code has made with other arguments.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
#[serde(deny_unknown_fields)]
pub struct ChangedCall {
    /// The call's ID.
    pub step: String,
    /// Whether it asks a model, so that its whole request may change.
    #[serde(default, skip_serializing_if = "is_false")]
    pub is_model_call: bool,
    /// The parameters that may change.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub editable: Vec<String>,
    /// The new arguments of all other parameters.
    #[serde(default)]
    pub args: Value,
}

/// A call that a function makes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
#[serde(deny_unknown_fields)]
pub struct FunctionCall {
    /// The step, written as in a plan.
    pub step: Value,
    /// The number of journal entries that had been delivered when the code made the call.
    pub seen: u32,
    /// A digest of the target and arguments.
    pub fingerprint: String,
    /// Up to 128 bytes that help the SDK to recognise the call on replay. It is never compared.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
    /// How the call is executed.
    #[serde(default)]
    pub kind: CallKind,
    /// Whether cancelling the call also ends its running attempt, unless it has a side effect.
    #[serde(default, skip_serializing_if = "is_false")]
    pub interruptible: bool,
    /// For `continue`: the waits whose signals the code has not received, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unread: Vec<String>,
    /// The open calls of child tasks that have lost a race. This call may repeat one of theirs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub overtakes: Vec<String>,
    /// An earlier call whose arguments this one extends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub base: Option<String>,
    /// By JSON Pointer, the number of leading items or bytes to take from `base`; null for all.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub shared: BTreeMap<String, Option<usize>>,
    /// The parts of `base` that the arguments omit. A `state` call stands for the stored state.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub copies: Vec<Value>,
    /// Declares that an inline call runs from stored data, so that it can be approved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub covers: Option<CallCoverage>,
    /// The next action of the checkpoint that the call creates. At most 1 KiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_action: Option<String>,
}

/// The data that a tool runs from, besides its arguments. At most 64 KiB.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
#[serde(deny_unknown_fields)]
pub struct CallCoverage {
    /// The tool's declared context, by name. An approval shows and covers it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub context: BTreeMap<String, Value>,
    /// The default arguments, by path. An approval shows and covers those that the call omits.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub defaults: BTreeMap<String, Value>,
    /// A JSON Schema of the arguments, which validates an approver's changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parameters: Option<Value>,
}

/// How a call is executed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum CallKind {
    /// Like any other step.
    #[default]
    Step,
    /// By a named handler in the function's process.
    Local,
    /// By a closure or a tool in the function's process.
    Inline,
    /// It succeeds immediately, with its `args` as the output.
    Value,
    /// It names the task that takes over when the function has returned.
    Continue,
    /// It returns the `key`, `turn` and `state` of the function's conversation.
    State,
    /// It takes the waiting messages that may steer the turn.
    Messages,
    /// It records its `args` as a patch of the conversation's state.
    Save,
    /// It publishes the `values` and sets the `labels` in its `args`.
    Publish,
    /// It returns a callback URL, and the signal that the URL sends.
    Callback,
}

/// The state of a function after a request.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct SyncResponse {
    /// Whether the attempt continues.
    pub status: FunctionStatus,
    /// Changes when the function is rewound or moves to another build. Discard cached state then.
    pub run: String,
    /// The length of the journal.
    pub length: u32,
    /// The next journal entries, starting at `from`.
    pub entries: Vec<JournalEntry>,
    /// The IDs of the calls that have not settled.
    pub open: Vec<String>,
    /// The calls that were claimed. `input` is null if the request already has it.
    pub claims: Vec<Claim>,
    /// Whether the function is the only planned step of a task without a parent.
    pub is_root: bool,
    /// The version of the replay rules that recorded the journal, or the request's if it is empty.
    #[serde(default)]
    pub runtime: u32,
    /// The `started_at_ms` that was stored with the function's first call.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_at_ms: Option<i64>,
    /// The `seed` that was stored with it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seed: Option<String>,
    /// The number of entries that an earlier attempt is known to have passed to the code.
    #[serde(default)]
    pub delivered: u32,
    /// The open calls by ID, if the request has `describe`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub described: Option<BTreeMap<String, OpenCall>>,
    /// Set if this attempt runs the cleanup of a function.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cleanup: Option<FunctionCleanup>,
}

/// What an SDK recognises an open call by.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct OpenCall {
    /// The fingerprint that the code must reproduce. If absent, any is accepted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fingerprint: Option<String>,
    /// The hint with which the call was made.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
    /// The build that made the call, unless it is the worker's own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub other_build: Option<String>,
    /// Whether the call may finish with its recorded arguments if the code has changed them.
    #[serde(default, skip_serializing_if = "is_false")]
    pub may_differ: bool,
}

/// The function that a cleanup step replays and then cancels.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct FunctionCleanup {
    /// The function's step ID.
    pub function: String,
    /// The number of leading journal entries that belong to the function.
    pub at: u32,
    /// `cancelled` or `failed`.
    pub reason: String,
}

/// Whether a function's attempt continues.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum FunctionStatus {
    /// The worker still holds the attempt.
    #[default]
    Running,
    /// The function is waiting for its calls.
    Suspended,
    /// The attempt has ended for another reason, such as a replay mismatch.
    Ended,
}

/// A settled call.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct JournalEntry {
    /// The call's step ID.
    pub step: String,
    /// The fingerprint that the code must reproduce. If absent, any is accepted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fingerprint: Option<String>,
    /// The hint with which the call was made.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
    /// The build that made the call, unless it is the worker's own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub other_build: Option<String>,
    /// Whether the code may receive the result although the call's arguments have changed.
    #[serde(default, skip_serializing_if = "is_false")]
    pub may_differ: bool,
    /// When the call settled, in milliseconds since the Unix epoch. A fork keeps this time.
    #[serde(default)]
    pub at_ms: i64,
    /// When the signal that the call received arrived, in milliseconds since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signal_at_ms: Option<i64>,
    /// How the call settled.
    pub status: CallStatus,
    /// The output of a successful call; otherwise null.
    #[serde(default)]
    pub output: Value,
    /// The failure class, such as `permanent`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub class: Option<String>,
    /// The error message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// The exception that the handler raised.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<ErrorDetails>,
    /// The approver who rejected the call.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// That approver's note.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
}

/// How a call settled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum CallStatus {
    /// It has an output.
    #[default]
    Succeeded,
    /// It failed permanently.
    Failed,
    /// An approver rejected it.
    Rejected,
    /// No approval, input or signal arrived in time.
    Expired,
    /// An operator skipped it.
    Skipped,
    /// Its function cancelled it.
    Cancelled,
}

/// A page of a function's journal, for replaying it against other code.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct JournalPage {
    /// The function's name.
    pub function: String,
    /// Its input; null before it starts.
    pub input: Value,
    /// The length of the journal.
    pub length: u32,
    /// The next entries, starting at `from`.
    pub entries: Vec<JournalEntry>,
    /// The IDs of the calls that have not settled.
    pub open: Vec<String>,
    /// The open calls by ID.
    #[serde(default)]
    pub described: BTreeMap<String, OpenCall>,
    /// The version of the replay rules that recorded the journal.
    #[serde(default)]
    pub runtime: u32,
    /// The `started_at_ms` that was stored with the function's first call.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_at_ms: Option<i64>,
    /// The `seed` that was stored with it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seed: Option<String>,
    /// The task's tenant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// The ID of the end user who started the task, without `user:`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
}

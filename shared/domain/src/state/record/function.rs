//! The stored state of durable functions and their calls.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::is_zero;
use crate::ids::{Build, HandlerName, Principal, StepId};
use crate::time::Time;

/// The number of entries in one journal record. The unfinished chunk is rewritten with every call.
pub const JOURNAL_CHUNK: u32 = 32;

/// A version of an SDK's replay rules. A journal replays under the version that recorded it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Runtime(pub u32);

impl Default for Runtime {
    fn default() -> Self {
        Self(1)
    }
}

impl Runtime {
    /// Returns true for version 1.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// What a function's code saw before its first result, and must see again in a replay.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FunctionStart {
    /// The time on its clock.
    pub at: Time,
    /// The secret from which its random numbers are derived.
    pub seed: String,
}

/// The progress of a function.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FunctionState {
    /// The number of settled calls.
    pub length: u32,
    /// The journal entries after the last full chunk.
    pub tail: Vec<StepId>,
    /// The calls that have not settled, oldest first.
    pub open: Vec<StepId>,
    /// The open calls that only the function itself can run.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub inline: Vec<StepId>,
    /// Whether it is waiting for its calls. It is then pending, with one need remaining.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_suspended: bool,
    /// Whether an operator has supplied the output of one of its handler calls.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_manual_output: bool,
    /// Calls without side effects before this position match any arguments.
    #[serde(skip_serializing_if = "is_zero")]
    pub kept_until: u32,
    /// The call that the last replay mismatch was about.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mismatch: Option<StepId>,
    /// The version that recorded its calls.
    #[serde(skip_serializing_if = "Runtime::is_default")]
    pub runtime: Runtime,
    /// As stored by its first call.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start: Option<FunctionStart>,
    /// The steps that its cleanup may call. `None` if its SDK cannot run a cleanup.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cleanup: Option<Vec<HandlerName>>,
    /// In a cleanup step, the number of leading journal entries that belong to its function.
    #[serde(skip_serializing_if = "is_zero")]
    pub replayed: u32,
    /// The length of the journal at its last suspension. Not maintained for version 1.
    #[serde(skip_serializing_if = "is_zero")]
    pub delivered: u32,
    /// The position of the last timer that has fired since then. Not maintained for version 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fired_timer: Option<u32>,
    /// The build that made its first call, or that has adopted it since.
    #[serde(skip_serializing_if = "Build::is_default")]
    pub build: Build,
    /// The builds that have failed to replay it, oldest first. They are not offered it again.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub incompatible: Vec<Build>,
    /// Why the last of them failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub incompatibility: Option<Box<Incompatibility>>,
    /// The only build that may claim it, until that build has replayed it or has disconnected.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offered_to: Option<Build>,
    /// Whether it must stay on its build.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_pinned: bool,
    /// The progress of another build whose open calls do not fit into one request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub repeated: Option<RepeatedCalls>,
    /// The number of calls with side effects or child tasks that it has cancelled or abandoned.
    #[serde(skip_serializing_if = "is_zero")]
    pub cancellations: u32,
}

/// Why a build cannot replay a function.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Incompatibility {
    pub build: Build,
    /// The attempt that found it.
    pub attempt: u32,
    /// What is wrong with the call, as a phrase that follows its ID.
    pub problem: String,
    /// Whether the code omits an open call of another build, which has no result to keep. That may
    /// be a later call than the one with the problem.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_open_call: bool,
}

/// The open calls that an attempt has made again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepeatedCalls {
    pub attempt: u32,
    pub calls: Vec<StepId>,
    /// The waits that it has cancelled. They end when its build adopts the function.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub deferred: Vec<StepId>,
}

impl FunctionState {
    /// Returns true if it has no calls, so that any code can run it.
    pub fn is_empty(&self) -> bool {
        self.length == 0 && self.open.is_empty()
    }

    /// Returns true if only some builds may claim it.
    pub fn is_restricted(&self) -> bool {
        !self.incompatible.is_empty() || self.offered_to.is_some()
    }

    /// Returns true if its app declares any cleanup step.
    pub fn has_cleanup_steps(&self) -> bool {
        self.cleanup.as_ref().is_some_and(|handlers| !handlers.is_empty())
    }
}

/// How a call is executed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CallKind {
    /// Like any other step.
    #[default]
    Step,
    /// By a named handler in the function's process.
    Local,
    /// By a closure or a tool in the function's process.
    Inline,
    /// Not at all: it records a value, such as the time.
    Value,
    /// By a new task, which takes over when the function has returned.
    Continue,
}

impl CallKind {
    /// Returns true if only the function's own process can run the call.
    pub fn is_in_process(self) -> bool {
        matches!(self, Self::Local | Self::Inline)
    }
}

/// Marks a step as a call of the function that added it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Call {
    /// The number of journal entries that the code had received when it made the call.
    pub seen: u32,
    /// Part of the digest of a stored definition. No new call sets it.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub cancellations: u32,
    /// The open calls of child tasks that had lost a race when the code made this one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub overtakes: Vec<StepId>,
    /// The SDK's digest of the target and arguments.
    pub fingerprint: String,
    /// How it is executed.
    pub kind: CallKind,
    /// The number of [`Delta`]s between its input and a whole one. With 0, its input is whole.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub deltas: u32,
    /// The journal position of that whole input.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub deltas_from: u32,
    /// The version that made it.
    #[serde(default, skip_serializing_if = "Runtime::is_default")]
    pub runtime: Runtime,
    /// The build that made it.
    #[serde(default, skip_serializing_if = "Build::is_default")]
    pub build: Build,
    /// Whether it pins its function to that build. Only a function's first call can.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub pins: bool,
    /// Becomes [`FunctionState::start`] if this is its function's first call.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start: Option<FunctionStart>,
    /// Helps the SDK to recognise it on replay. Unlike the fingerprint, it is never compared.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
    /// Replaces [`FunctionState::cleanup`]. Only set if that has changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cleanup: Option<Vec<HandlerName>>,
    /// Whether its handler is one of the function's cleanup steps.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_cleanup: bool,
    /// Whether cancelling it also ends its running attempt.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_interruptible: bool,
    /// What a closure had captured when it was stored. No new call sets it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub binds: Option<Box<super::Binds>>,
    /// Set if an inline call runs from stored data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub covers: Option<Box<super::Covered>>,
    /// The next action of the checkpoint that it creates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_action: Option<String>,
    /// Part of the digest of a stored definition. No new call sets it.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub may_replace: BTreeSet<String>,
    /// The options of a [`CallKind::Continue`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub continuation: Option<Box<super::ContinueOptions>>,
    /// What a [`CallKind::Value`] does in a conversation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub turn: Option<super::TurnCall>,
    /// What a [`CallKind::Value`] publishes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub publishes: Option<Box<super::Publication>>,
    /// Whether a [`CallKind::Value`] records the URL of a callback.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_callback: bool,
}

/// Arguments without the parts that an earlier call already has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delta {
    /// The earlier call.
    pub base: StepId,
    /// By JSON Pointer, the number of leading items or bytes to take from it; `None` for all.
    pub shared: BTreeMap<String, Option<usize>>,
    /// More parts to take from it, or from a conversation's state if it has returned that.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub copies: Vec<crate::patch::SharedPart>,
    /// The rest of the arguments.
    pub args: Value,
    /// The call's fingerprint, so that the digest of a delta identifies the whole arguments.
    pub fingerprint: String,
}

/// An approver's rejection of a call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rejection {
    pub by: Principal,
    /// The approver's note.
    pub note: Option<String>,
}

//! The outcome that a handler reports at the end of an attempt.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::plan::StepPlan;
use crate::time::Span;

/// The maximum stored length of a failure message: enough for the start of a stack trace, and small
/// enough for an event.
pub const MESSAGE_BYTES_MAX: usize = 2 * 1024;
/// Bytes kept of a stack trace: about a hundred frames with their source lines.
pub const STACK_BYTES_MAX: usize = 16 * 1024;
/// Bytes kept of an exception's type: enough for a fully qualified name.
pub const ERROR_TYPE_BYTES_MAX: usize = 256;
/// The maximum size of an exception's data fields, as JSON. They are stored in an event.
pub const ERROR_DATA_BYTES_MAX: usize = 16 * 1024;
/// The maximum number of artifacts per attempt.
pub const ARTIFACTS_MAX: usize = 100;

/// How an attempt failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FailureClass {
    /// A retry may succeed.
    Retryable,
    /// A retry would fail too.
    Permanent,
    /// The remote service asked to retry later.
    RateLimited,
    /// The attempt exceeded a timeout.
    Timeout,
    /// The attempt was cancelled.
    Cancelled,
    /// Its worker stopped sending heartbeats.
    Lost,
    /// The request was rejected or expired without a decision. No attempt fails with this class.
    Rejected,
}

impl FailureClass {
    pub const ALL: [Self; 7] = [
        Self::Retryable,
        Self::Permanent,
        Self::RateLimited,
        Self::Timeout,
        Self::Cancelled,
        Self::Lost,
        Self::Rejected,
    ];

    /// Returns the name used in storage and in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Retryable => "retryable",
            Self::Permanent => "permanent",
            Self::RateLimited => "rate_limited",
            Self::Timeout => "timeout",
            Self::Cancelled => "cancelled",
            Self::Lost => "lost",
            Self::Rejected => "rejected",
        }
    }
}

/// A file or directory that an attempt produced.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Artifact {
    /// Its name: the relative path it had in the attempt's directory.
    pub name: String,
    /// The blob that holds it.
    pub blob: String,
    pub bytes: u64,
    /// SHA-256 of the blob's content, in hex.
    pub sha256: String,
    /// True if the blob is a tar archive of a directory.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub directory: bool,
}

/// An artifact as recorded in the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArtifactSummary {
    pub name: String,
    pub bytes: u64,
    /// SHA-256 of its content.
    pub sha256: String,
    /// True if it is known to be an archive of a directory. Its [`Artifact`] is authoritative.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub directory: bool,
}

impl From<&Artifact> for ArtifactSummary {
    fn from(artifact: &Artifact) -> Self {
        Self {
            name: artifact.name.clone(),
            bytes: artifact.bytes,
            sha256: artifact.sha256.clone(),
            directory: artifact.directory,
        }
    }
}

/// A value stored inline or in a blob.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Payload {
    /// The value itself.
    Inline(Value),
    /// A reference to a blob.
    Blob {
        /// The blob's name.
        name: String,
        bytes: u64,
        /// SHA-256 of its content, in hex.
        sha256: String,
    },
}

#[derive(Clone, Debug, PartialEq)]
pub struct Success {
    pub output: Payload,
    pub artifacts: Vec<Artifact>,
    /// The name of the checkpoint that it creates, if any.
    pub checkpoint: Option<String>,
    /// Steps it adds to the plan.
    pub added_steps: Vec<StepPlan>,
    /// The task result that the handler set.
    pub result: Option<Payload>,
}

/// An exception that a handler raised. It is displayed, and passed to a calling function.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErrorDetails {
    /// The exception's type, such as `KeyError`.
    #[serde(default, rename = "type", skip_serializing_if = "Option::is_none")]
    pub type_name: Option<String>,
    /// The stack trace, in the format of the handler's language.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stack: Option<String>,
    /// The type and message of the exception that caused this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    /// The exception's data fields, which the calling function can read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data: Option<Value>,
}

/// The `cause` with which a worker reports that it has given up on a handler that is still running.
const STILL_RUNNING: &str = "StillRunning: the handler has not returned";

impl ErrorDetails {
    /// Returns true if the handler was still running when its attempt ended.
    pub fn is_still_running(&self) -> bool {
        self.cause.as_deref() == Some(STILL_RUNNING)
    }

    /// Returns the details as they are stored: printable and within their limits. Returns `None`
    /// if they are empty.
    pub fn normalized(&self) -> Option<Box<Self>> {
        let clean =
            |text: &Option<String>| text.as_deref().filter(|text| !text.is_empty()).map(printable);
        let details = Self {
            type_name: clean(&self.type_name).map(|text| truncate(&text, ERROR_TYPE_BYTES_MAX)),
            stack: clean(&self.stack).map(shorten_stack),
            cause: clean(&self.cause).map(|text| truncate(&text, MESSAGE_BYTES_MAX)),
            data: self.data.clone().filter(|data| data.to_string().len() <= ERROR_DATA_BYTES_MAX),
        };
        (details != Self::default()).then(|| Box::new(details))
    }
}

/// Escapes characters that would control a terminal. Line breaks and tabs are kept.
pub(crate) fn printable(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.replace("\r\n", "\n").chars() {
        let reorders = matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        if reorders || (c.is_control() && !matches!(c, '\n' | '\t')) {
            escaped.extend(c.escape_default());
        } else {
            escaped.push(c);
        }
    }
    escaped
}

/// Keeps both ends of a long stack trace: JavaScript puts the innermost frame first, Python last.
fn shorten_stack(stack: String) -> String {
    if stack.len() <= STACK_BYTES_MAX {
        return stack;
    }
    let note = format!("\n… (shortened from {} bytes)\n", stack.len());
    let half = (STACK_BYTES_MAX - note.len()) / 2;
    let head = &stack[..stack.floor_char_boundary(half)];
    let tail = &stack[stack.ceil_char_boundary(stack.len() - half)..];
    format!("{head}{note}{tail}")
}

#[derive(Clone, Debug, PartialEq)]
pub struct Failure {
    pub class: FailureClass,
    pub message: String,
    /// The minimum delay before a retry.
    pub retry_after: Option<Span>,
    /// Any output that the attempt produced despite failing.
    pub output: Value,
    /// The outcome of the step's declared effect.
    pub effect: EffectResult,
    /// The exception that the handler raised.
    pub error: Option<Box<ErrorDetails>>,
}

/// What a failed attempt reports about its step's declared effect.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum EffectResult {
    #[default]
    Unknown,
    /// It has not happened.
    NotApplied(NotAppliedReason),
    /// It happened despite the failure, with this receipt.
    Confirmed(Payload),
}

/// How it is known that an effect has not happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NotAppliedReason {
    /// The failure came before anything was sent.
    NotSent,
    /// The remote service refused the request.
    Refused,
    /// The effect's check found that it had not happened.
    Checked,
    /// An operator reported that it had not happened.
    Answered,
    /// It had happened, and a rewind undid it.
    Undone,
    /// Another call has taken over the earlier generation, and this one has not been sent.
    Moved,
}

impl NotAppliedReason {
    /// Returns the name used in storage and in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::NotSent => "not_sent",
            Self::Refused => "refused",
            Self::Checked => "checked",
            Self::Answered => "answered",
            Self::Undone => "undone",
            Self::Moved => "moved",
        }
    }
}

impl Failure {
    /// Creates a failure with only a class and a message.
    pub fn new(class: FailureClass, message: impl Into<String>) -> Self {
        Self {
            class,
            message: message.into(),
            retry_after: None,
            output: Value::Null,
            effect: EffectResult::Unknown,
            error: None,
        }
    }
}

/// How an attempt ended.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    Succeeded(Success),
    Failed(Failure),
}

/// Truncates a string to at most `bytes_max` bytes at a character boundary, and appends a note with
/// the original length.
pub fn truncate(text: &str, bytes_max: usize) -> String {
    if text.len() <= bytes_max {
        return text.to_owned();
    }
    let note = format!(" … ({} bytes in all)", text.len());
    let mut end = bytes_max.saturating_sub(note.len());
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    format!("{}{note}", &text[..end])
}

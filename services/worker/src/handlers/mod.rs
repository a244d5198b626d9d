//! Handlers, which implement a step's `uses`: the [`Handler`] trait and the built-in `exec` and
//! `http`. A handler knows nothing of claims, heartbeats, stores or queues. It runs one attempt and
//! reports the result.

mod effect;
mod fields;
mod log;
mod progress_signal;
mod secrets;
mod strict_json;

pub mod exec;
pub mod http;

pub use effect::{HandlerEffect, IntentRecorder, SendOutcome, SendPermission};
pub use log::{LogChunk, LogLimits, LogSink, LogSnapshot, LogSource};
pub use progress_signal::ProgressSignal;
pub use secrets::{NamedSecrets, SecretError, SecretMasker, Secrets};

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use serde_json::Value;
use standfast_domain::amounts::Amounts;
use standfast_domain::plan::LiteralInput;
use standfast_domain::state::record::EffectClass;
use tokio_util::sync::CancellationToken;

/// The maximum size in bytes of an attempt's output, and of its outcome file. A worker must be able
/// to hold this much in memory for each slot.
pub const OUTPUT_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The maximum size in bytes of a failure message: enough for a command, a cause and its last line.
pub const MESSAGE_BYTES_MAX: usize = 4 * 1024;
/// The maximum size in bytes of each string in a failure's output, so that retry histories stay
/// small.
pub const FAILURE_TEXT_BYTES_MAX: usize = 16 * 1024;

/// The input of one attempt. The worker fills it in, and the handler only reads it.
pub struct HandlerJob {
    /// The task ID.
    pub task: String,
    /// The step's ID within its plan.
    pub step: String,
    /// The attempt number within the step. It increases with every start and is never reused.
    pub attempt: u32,
    /// The `redo` round, starting at one.
    pub round: u32,
    /// The step's `with` with its templates evaluated. Only `${{ secrets.NAME }}` is still
    /// unresolved.
    pub input: Value,
    /// The part of the input that came from `args`, in which secrets are not resolved.
    pub literal: LiteralInput,
    /// The attempt's newly created directory, which already contains `inputs/STEP/NAME`.
    pub directory: PathBuf,
    /// The task's workspace, if the step has one. Commands then run there.
    pub workspace: Option<PathBuf>,
    /// A relative path that must exist after success; the worker loop checks it.
    pub artifact: Option<String>,
    /// The time remaining for the attempt.
    pub deadline: Duration,
    /// Cancelled when the attempt must stop early.
    pub cancel: CancellationToken,
    /// The attempt's log, which can be read while the attempt runs.
    pub log: LogSink,
    /// W3C trace context of the task's submission.
    pub traceparent: Option<String>,
    /// The last progress details of the previous attempt in the same round.
    pub last_details: Option<String>,
    /// Receives the handler's progress signals. A step's `timeout.heartbeat` is the maximum time
    /// between them.
    pub progress: ProgressSignal,
    /// Resolves `${{ secrets.NAME }}` at the time of use.
    pub secrets: Arc<dyn Secrets>,
    /// The step's declared side effect, if any. The handler must request permission before sending
    /// it.
    pub effect: Option<Arc<HandlerEffect>>,
}

/// Code that a step can name in `uses`.
#[async_trait]
pub trait Handler: Send + Sync {
    /// Returns the name that plans use.
    fn name(&self) -> &str;

    /// Validates an input before anything runs, and returns its errors. Values that still contain a
    /// template are skipped.
    fn check(&self, input: &Value) -> Vec<InputFault>;

    /// Returns the default effect class for this input, or an error if the plan must declare one.
    fn effect(&self, input: &Value) -> Result<EffectClass, String>;

    /// Validates a receipt supplied by an operator. It becomes the step's output, so it must have
    /// the same shape. The error describes what was expected.
    fn check_receipt(&self, _receipt: &Value) -> Result<(), String> {
        Ok(())
    }

    /// Returns true if it needs [`HandlerJob::workspace`] in steps that have one.
    fn uses_workspace(&self) -> bool {
        false
    }

    /// Returns true if attempts use their directory for more than the step's artifact and inputs.
    /// If this is false and the step has neither, [`HandlerJob::directory`] does not exist.
    fn uses_directory(&self) -> bool {
        true
    }

    /// Returns true if a run may block its thread, through blocking calls or long computations
    /// between awaits. Such handlers run on a separate thread pool, and others on the worker's
    /// runtime.
    fn may_block(&self) -> bool {
        true
    }

    /// Returns true if this failure of an effect's check proves that the effect has not happened.
    /// Any other failure is inconclusive.
    fn means_not_happened(&self, _: &HandlerFailure) -> bool {
        false
    }

    /// Runs one attempt. Dropping the future stops everything that the attempt started.
    async fn run(&self, job: HandlerJob) -> HandlerReport;
}

/// A validation error in a handler's input.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InputFault {
    /// A JSON Pointer relative to the step's `with`. Empty for the whole input.
    pub pointer: String,
    /// The error message, in lower case and without a full stop.
    pub message: String,
}

/// How an attempt ended.
#[derive(Clone, Debug, PartialEq)]
pub enum HandlerReport {
    Succeeded(HandlerSuccess),
    /// The failure's class determines whether the step can be retried.
    Failed(HandlerFailure),
}

/// The result of a successful attempt.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct HandlerSuccess {
    /// The step's output.
    pub output: Value,
    /// Paths within the attempt's directory to store in addition to the step's `artifact`.
    pub artifacts: Vec<String>,
    /// What the attempt cost.
    pub cost: Amounts,
    /// The name of a checkpoint to set at this point.
    pub checkpoint: Option<String>,
    /// Steps that the handler proposes to add.
    pub added_steps: Vec<Value>,
    /// Sets the task's result.
    pub result: Option<Value>,
    /// True if nothing ran, and the output is the receipt of an effect that an earlier attempt
    /// sent.
    pub is_already_confirmed: bool,
}

/// Why an attempt failed.
#[derive(Clone, Debug, PartialEq)]
pub struct HandlerFailure {
    pub class: HandlerFailureClass,
    /// A human-readable message in lower case, without a full stop, of up to [`MESSAGE_BYTES_MAX`]
    /// bytes.
    pub message: String,
    /// The minimum delay before the next attempt.
    pub retry_after: Option<Duration>,
    /// Details of the failure, available as `failure.output` in later templates.
    pub output: Option<Value>,
    /// The cost incurred despite the failure.
    pub cost: Amounts,
    /// Whether the step's effect was sent, and with what result.
    pub send_outcome: SendOutcome,
}

/// The kind of a failure. Retry policies match only on this.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandlerFailureClass {
    /// Another attempt may succeed.
    Retryable,
    /// No attempt with this input can succeed.
    Permanent,
    /// A remote service asked for a delay.
    RateLimited,
    /// The attempt timed out.
    Timeout,
    /// The attempt was cancelled.
    Cancelled,
    /// The attempt's worker was lost. A handler reports this only on behalf of another worker.
    Lost,
}

impl HandlerFailureClass {
    /// Returns the name used in outcome files, records and user-facing output.
    pub fn name(self) -> &'static str {
        match self {
            Self::Retryable => "retryable",
            Self::Permanent => "permanent",
            Self::RateLimited => "rate_limited",
            Self::Timeout => "timeout",
            Self::Cancelled => "cancelled",
            Self::Lost => "lost",
        }
    }

    /// Parses a class name.
    pub fn parse(name: &str) -> Option<Self> {
        [
            Self::Retryable,
            Self::Permanent,
            Self::RateLimited,
            Self::Timeout,
            Self::Cancelled,
            Self::Lost,
        ]
        .into_iter()
        .find(|class| class.name() == name)
    }
}

impl HandlerFailure {
    /// Creates a failure from a class and a message. Long messages are truncated.
    pub fn new(class: HandlerFailureClass, message: impl Into<String>) -> Self {
        let message = shorten(&message.into(), MESSAGE_BYTES_MAX);
        Self {
            class,
            message,
            retry_after: None,
            output: None,
            cost: Amounts::default(),
            send_outcome: SendOutcome::Unknown,
        }
    }

    /// Sets the failure's output.
    pub fn with_output(self, output: Value) -> Self {
        Self { output: Some(output), ..self }
    }
}

impl From<HandlerFailure> for HandlerReport {
    fn from(failure: HandlerFailure) -> Self {
        Self::Failed(failure)
    }
}

/// Combines input validation errors into one permanent failure with a single-line message.
fn faults_failure(handler: &str, faults: &[InputFault]) -> HandlerFailure {
    let listed: Vec<String> = faults
        .iter()
        .map(|InputFault { pointer, message }| format!("`with{pointer}`: {message}"))
        .collect();
    HandlerFailure::new(HandlerFailureClass::Permanent, format!("{handler}: {}", listed.join("; ")))
}

/// Truncates a string to `bytes_max` bytes at a character boundary, marking the cut with an
/// ellipsis.
fn shorten(text: &str, bytes_max: usize) -> String {
    const MARK: &str = "…";
    if text.len() <= bytes_max {
        return text.to_owned();
    }
    let end = text.floor_char_boundary(bytes_max.saturating_sub(MARK.len()));
    format!("{}{MARK}", &text[..end])
}

#[cfg(test)]
pub(crate) mod testing;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn class_names_round_trip() {
        for name in ["retryable", "permanent", "rate_limited", "timeout", "cancelled", "lost"] {
            assert_eq!(HandlerFailureClass::parse(name).map(HandlerFailureClass::name), Some(name));
        }
        assert_eq!(HandlerFailureClass::parse("Retryable"), None);
    }

    #[test]
    fn long_messages_are_truncated_at_a_character_boundary() {
        let failure =
            HandlerFailure::new(HandlerFailureClass::Permanent, "ü".repeat(MESSAGE_BYTES_MAX));
        assert!(failure.message.len() <= MESSAGE_BYTES_MAX);
        assert!(failure.message.ends_with("ü…"));
    }
}

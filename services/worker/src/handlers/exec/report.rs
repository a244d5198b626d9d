//! Builds the report of an `exec` attempt from the program's result.

use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::ExitStatus;

use serde_json::{Map, Value, json};

use super::super::secrets::SecretMasker;
use super::super::{
    FAILURE_TEXT_BYTES_MAX, HandlerFailure, HandlerFailureClass, HandlerJob, HandlerReport,
    HandlerSuccess, SendOutcome, shorten, strict_json,
};
use super::outcome::{self, OutcomeFile};
use super::{ExecInput, ExecSettings, StdoutFormat};

/// Bytes of the command, and of the last line of standard error, that a message quotes.
const QUOTED_BYTES_MAX: usize = 1024;

/// Why the handler stopped waiting for the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ExitCause {
    /// The leader exited, or was killed by another process.
    Exit,
    Cancelled,
    TimedOut,
    OutputTooLarge,
}

/// The head or tail of an output stream.
#[derive(Default)]
pub(super) struct CapturedStream {
    pub bytes: Vec<u8>,
    pub truncated: bool,
}

pub(super) struct ProgramResult {
    pub exit_cause: ExitCause,
    /// The leader's status. Set only for [`ExitCause::Exit`].
    pub status: Option<ExitStatus>,
    pub stdout: Vec<u8>,
    pub stderr: CapturedStream,
    /// The path of the optional outcome file.
    pub outcome: PathBuf,
    /// Applied before a string is truncated, because part of a secret would not be recognised.
    pub masker: SecretMasker,
}

impl ProgramResult {
    fn stdout_text(&self) -> String {
        let text = String::from_utf8_lossy(&self.stdout);
        let end = if self.exit_cause == ExitCause::OutputTooLarge {
            self.masker.cut(&text)
        } else {
            text.len()
        };
        trimmed(self.masker.text(&text[..end]))
    }

    fn stderr_text(&self) -> String {
        let text = String::from_utf8_lossy(&self.stderr.bytes);
        let start = if self.stderr.truncated { self.masker.start(&text) } else { 0 };
        trimmed(self.masker.text(&text[start..]))
    }

    fn code(&self) -> Option<i32> {
        self.status.and_then(|status| status.code())
    }
}

/// Builds the report, with all secrets masked.
pub(super) fn report(
    settings: &ExecSettings,
    job: &HandlerJob,
    input: &ExecInput,
    result: &ProgramResult,
) -> HandlerReport {
    let outcome = outcome::read(&result.outcome, &result.masker);
    let cost = outcome.as_ref().ok().and_then(Option::as_ref).map(|o| o.cost.clone());
    let failure = match result.exit_cause {
        ExitCause::Exit => return exited(input, result, outcome),
        ExitCause::Cancelled => {
            HandlerFailure::new(HandlerFailureClass::Cancelled, "exec: cancelled")
        }
        ExitCause::TimedOut => {
            let time = job.deadline;
            HandlerFailure::new(
                HandlerFailureClass::Timeout,
                format!("exec: timed out after {time:?}"),
            )
        }
        ExitCause::OutputTooLarge => {
            let limit = settings.output_bytes_max;
            let message = format!(
                "exec: standard output exceeds the limit of {limit} bytes; write large results to \
                 a file and declare it as an `artifact`"
            );
            HandlerFailure::new(HandlerFailureClass::Permanent, message)
        }
    };
    let output = failure_output(result);
    HandlerFailure { cost: cost.unwrap_or_default(), ..failure }.with_output(output).into()
}

fn exited(
    input: &ExecInput,
    result: &ProgramResult,
    outcome: Result<Option<OutcomeFile>, String>,
) -> HandlerReport {
    let expected = result.code().is_some_and(|code| input.expect_exit.contains(&code));
    match outcome {
        Ok(Some(OutcomeFile { error: Some(failure), .. })) => {
            let output = failure.output.clone().unwrap_or_else(|| failure_output(result));
            let sent = match failure.send_outcome.clone() {
                SendOutcome::Confirmed(_) => SendOutcome::Confirmed(output.clone()),
                other => other,
            };
            HandlerFailure { send_outcome: sent, ..failure.with_output(output) }.into()
        }
        Ok(outcome) if expected => {
            succeeded(input.output_format, result, outcome.unwrap_or_default())
        }
        Err(fault) if expected => permanent(result, &format!("the outcome file: {fault}")).into(),
        Ok(outcome) => {
            let cost = outcome.map(|outcome| outcome.cost).unwrap_or_default();
            HandlerFailure { cost, ..unexpected(input, result, "") }.into()
        }
        // The program may have failed while it was writing the file.
        Err(fault) => unexpected(input, result, &format!("; its outcome file: {fault}")).into(),
    }
}

fn succeeded(format: StdoutFormat, result: &ProgramResult, outcome: OutcomeFile) -> HandlerReport {
    let output = match outcome.output {
        Some(output) => output,
        None => match read_stdout(format, result) {
            Ok(output) => output,
            Err(fault) => {
                let message = format!("standard output is not valid JSON: {fault}");
                return permanent(result, &message).into();
            }
        },
    };
    HandlerReport::Succeeded(HandlerSuccess {
        output,
        artifacts: outcome.artifacts,
        cost: outcome.cost,
        checkpoint: outcome.checkpoint,
        added_steps: outcome.added_steps,
        result: outcome.result,
        is_already_confirmed: false,
    })
}

fn read_stdout(format: StdoutFormat, result: &ProgramResult) -> Result<Value, String> {
    let mut output = Map::new();
    output.insert("exit_code".to_owned(), result.code().into());
    let stdout = match format {
        StdoutFormat::Absent => return Ok(Value::Object(output)),
        StdoutFormat::Text => result.stdout_text().into(),
        StdoutFormat::Json => strict_json::parse_masked(&result.stdout, &result.masker)?,
    };
    output.insert("stdout".to_owned(), stdout);
    output.insert("stderr".to_owned(), result.stderr_text().into());
    if result.stderr.truncated {
        output.insert("stderr_truncated".to_owned(), true.into());
    }
    Ok(Value::Object(output))
}

fn permanent(result: &ProgramResult, message: &str) -> HandlerFailure {
    let message = format!("exec: {}", result.masker.text(message));
    HandlerFailure::new(HandlerFailureClass::Permanent, message).with_output(failure_output(result))
}

fn unexpected(input: &ExecInput, result: &ProgramResult, addition: &str) -> HandlerFailure {
    let command = result.masker.text(&input.command.join(" "));
    let how = match (result.code(), result.status.and_then(|status| status.signal())) {
        (Some(code), _) => format!("ended with exit code {code}"),
        (None, Some(signal)) => format!("was killed by signal {signal}"),
        (None, None) => "ended with an unknown status".to_owned(),
    };
    let stderr = result.stderr_text();
    let last = stderr.lines().rev().find(|line| !line.trim().is_empty()).map(str::trim);
    let last = last.map(|line| format!(": {}", shorten(line, QUOTED_BYTES_MAX)));
    let message = format!(
        "exec: `{}` {how}{}{}",
        shorten(&command, QUOTED_BYTES_MAX),
        last.unwrap_or_default(),
        result.masker.text(addition)
    );
    HandlerFailure::new(HandlerFailureClass::Retryable, message).with_output(failure_output(result))
}

fn failure_output(result: &ProgramResult) -> Value {
    let end = |text: String| {
        let from = text.len().saturating_sub(FAILURE_TEXT_BYTES_MAX);
        text[text.ceil_char_boundary(from)..].to_owned()
    };
    let (stdout, stderr) = (end(result.stdout_text()), end(result.stderr_text()));
    json!({ "exit_code": result.code(), "stdout": stdout, "stderr": stderr })
}

/// Removes trailing newlines.
fn trimmed(mut text: String) -> String {
    text.truncate(text.trim_end_matches(['\r', '\n']).len());
    text
}

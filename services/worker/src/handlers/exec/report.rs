//! What an attempt of `exec` reports, given what was seen of it.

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

/// Bytes of a command and of a last line within a message.
const QUOTED_BYTES_MAX: usize = 1024;

/// What ended the first process, or the wait for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ExitCause {
    /// It ended by itself.
    Exit,
    /// The job was cancelled.
    Cancelled,
    /// The job's time was over.
    TimedOut,
    /// It wrote too much.
    OutputTooLarge,
}

/// What was seen of an attempt.
pub(super) struct ProgramResult {
    /// What ended it.
    pub exit_cause: ExitCause,
    /// How the first process ended, if it ended by itself.
    pub status: Option<ExitStatus>,
    /// Its standard output.
    pub stdout: Vec<u8>,
    /// The end of its standard error, and whether there was more.
    pub stderr: (Vec<u8>, bool),
    /// Where it may have written its outcome.
    pub outcome: PathBuf,
    /// Hides the secrets; texts go through it before they are cut, because half a secret is
    /// not found any more.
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
        let text = String::from_utf8_lossy(&self.stderr.0);
        let start = if self.stderr.1 { self.masker.start(&text) } else { 0 };
        trimmed(self.masker.text(&text[start..]))
    }

    fn code(&self) -> Option<i32> {
        self.status.and_then(|status| status.code())
    }
}

/// Decides the report; no secret is in it.
pub(super) fn report(
    settings: &ExecSettings,
    job: &HandlerJob,
    input: &ExecInput,
    seen: &ProgramResult,
) -> HandlerReport {
    let outcome = outcome::read(&seen.outcome, &seen.masker);
    let cost = outcome.as_ref().ok().and_then(Option::as_ref).map(|o| o.cost.clone());
    let failure = match seen.exit_cause {
        ExitCause::Exit => return exited(input, seen, outcome),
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
    let output = failure_output(seen);
    HandlerFailure { cost: cost.unwrap_or_default(), ..failure }.with_output(output).into()
}

fn exited(
    input: &ExecInput,
    seen: &ProgramResult,
    outcome: Result<Option<OutcomeFile>, String>,
) -> HandlerReport {
    let expected = seen.code().is_some_and(|code| input.expect_exit.contains(&code));
    match outcome {
        Ok(Some(OutcomeFile { error: Some(failure), .. })) => {
            let output = failure.output.clone().unwrap_or_else(|| failure_output(seen));
            let sent = match failure.send_outcome.clone() {
                SendOutcome::Confirmed(_) => SendOutcome::Confirmed(output.clone()),
                other => other,
            };
            HandlerFailure { send_outcome: sent, ..failure.with_output(output) }.into()
        }
        Ok(outcome) if expected => {
            succeeded(input.output_format, seen, outcome.unwrap_or_default())
        }
        Err(fault) if expected => permanent(seen, &format!("the outcome file: {fault}")).into(),
        Ok(outcome) => {
            let cost = outcome.map(|outcome| outcome.cost).unwrap_or_default();
            HandlerFailure { cost, ..unexpected(input, seen, "") }.into()
        }
        // A program that failed may well have been in the middle of writing.
        Err(fault) => unexpected(input, seen, &format!("; its outcome file: {fault}")).into(),
    }
}

fn succeeded(form: StdoutFormat, seen: &ProgramResult, outcome: OutcomeFile) -> HandlerReport {
    let output = match outcome.output {
        Some(output) => output,
        None => match read_stdout(form, seen) {
            Ok(output) => output,
            Err(fault) => {
                let message = format!("standard output is not valid JSON: {fault}");
                return permanent(seen, &message).into();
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

fn read_stdout(form: StdoutFormat, seen: &ProgramResult) -> Result<Value, String> {
    let mut output = Map::new();
    output.insert("exit_code".to_owned(), seen.code().into());
    let stdout = match form {
        StdoutFormat::Absent => return Ok(Value::Object(output)),
        StdoutFormat::Text => seen.stdout_text().into(),
        StdoutFormat::Json => strict_json::parse_masked(&seen.stdout, &seen.masker)?,
    };
    output.insert("stdout".to_owned(), stdout);
    output.insert("stderr".to_owned(), seen.stderr_text().into());
    if seen.stderr.1 {
        output.insert("stderr_truncated".to_owned(), true.into());
    }
    Ok(Value::Object(output))
}

fn permanent(seen: &ProgramResult, message: &str) -> HandlerFailure {
    let message = format!("exec: {}", seen.masker.text(message));
    HandlerFailure::new(HandlerFailureClass::Permanent, message).with_output(failure_output(seen))
}

fn unexpected(input: &ExecInput, seen: &ProgramResult, addition: &str) -> HandlerFailure {
    let command = seen.masker.text(&input.command.join(" "));
    let how = match (seen.code(), seen.status.and_then(|status| status.signal())) {
        (Some(code), _) => format!("ended with exit code {code}"),
        (None, Some(signal)) => format!("was killed by signal {signal}"),
        (None, None) => "ended with an unknown status".to_owned(),
    };
    let stderr = seen.stderr_text();
    let last = stderr.lines().rev().find(|line| !line.trim().is_empty()).map(str::trim);
    let last = last.map(|line| format!(": {}", shorten(line, QUOTED_BYTES_MAX)));
    let message = format!(
        "exec: `{}` {how}{}{}",
        shorten(&command, QUOTED_BYTES_MAX),
        last.unwrap_or_default(),
        seen.masker.text(addition)
    );
    HandlerFailure::new(HandlerFailureClass::Retryable, message).with_output(failure_output(seen))
}

fn failure_output(seen: &ProgramResult) -> Value {
    let end = |text: String| {
        let from = text.len().saturating_sub(FAILURE_TEXT_BYTES_MAX);
        text[text.ceil_char_boundary(from)..].to_owned()
    };
    let (stdout, stderr) = (end(seen.stdout_text()), end(seen.stderr_text()));
    json!({ "exit_code": seen.code(), "stdout": stdout, "stderr": stderr })
}

/// Gives a program's text without the line ends at its end.
fn trimmed(mut text: String) -> String {
    text.truncate(text.trim_end_matches(['\r', '\n']).len());
    text
}

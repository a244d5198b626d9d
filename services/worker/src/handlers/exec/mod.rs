//! The `exec` handler: runs a program without a shell.
//!
//! # Input
//!
//! - `command`: the program and its arguments. A relative path is resolved in the attempt's
//!   directory, and a bare name on the `PATH`
//! - `stdin`: a string as it is, or any other value as compact JSON; empty by default
//! - `env`: additional variables; names that start with `STANDFAST_` are rejected
//! - `expect_exit`: the successful exit codes; `[0]` by default
//! - `output`: how to store standard output: as `text` (the default), as one `json` value, or
//!   `none` to only log it
//!
//! `${{ secrets.NAME }}` in a string of `command`, `stdin` or `env` is replaced just before the
//! program starts. The values are masked as `***` in the log, messages and outputs.
//!
//! # Environment
//!
//! The program starts in the attempt's directory or the workspace, and inherits only `PATH`,
//! `HOME` and `LANG` from the worker. It also gets:
//!
//! - its own `TMPDIR`
//! - `STANDFAST_TASK`, `STANDFAST_STEP`, `STANDFAST_ATTEMPT` and `STANDFAST_ROUND`
//! - `STANDFAST_INPUTS`, the directory with the needed steps' artifacts
//! - `STANDFAST_OUTCOME` and `STANDFAST_PROGRESS`, the paths of two optional files (see below)
//! - `STANDFAST_LAST_DETAILS`, if the previous attempt reported progress
//! - `TRACEPARENT`, if the task was submitted with a W3C trace context
//! - markers that identify its processes
//!
//! # Progress
//!
//! The last complete line of the progress file (the whole file if it has no newline; up to 4 KiB)
//! is shown beside the running step, and passed to the next attempt if this one fails. Any output,
//! and any change to either file, resets the step's `timeout.heartbeat`.
//!
//! # Output
//!
//! `{ "exit_code": 0, "stdout": …, "stderr": "…" }`. Trailing newlines are removed, as by `$(…)`
//! in a shell. More than 64 MiB of standard output fails the attempt. The last 64 KiB of standard
//! error are kept, with `"stderr_truncated": true` if there was more.
//!
//! A program can report more in the outcome file, whose `output` replaces the above:
//!
//! ```json
//! { "output": {"words": 812}, "artifacts": ["notes.md"], "cost": {"usd": "0.12"},
//!   "checkpoint": "drafted", "then": [{"id": "check", "uses": "exec"}], "task_result": 812 }
//! ```
//!
//! It can also report a failure, with any exit code:
//!
//! ```json
//! { "error": {"class": "rate_limited", "message": "asked to wait", "retry_after": "30s",
//!             "output": null}, "cost": {"usd": 0.01} }
//! ```
//!
//! # Failure
//!
//! An unexpected exit code or a signal is `retryable`, unless the outcome file has an `error` with
//! another class. A program that cannot start, an invalid outcome file, invalid JSON output and
//! oversized output are `permanent`. A failure's output has the same shape as a success's, with
//! only the tail of each stream.
//!
//! # Effects
//!
//! Side effects cannot be inferred from a command, so the step's author declares them with
//! `effect`. Without it, the program runs again after a crash. With it, the intent is recorded
//! before the program starts, and `STANDFAST_EFFECT_KEY` holds a key that is stable across
//! retries. Success confirms the effect. Failure leaves it uncertain, unless the program never
//! started or the outcome file's `error` has `"effect": "happened"` or `"not_happened"`. In an
//! effect's `check`, exit code 0 means that the effect happened, and 1 that it did not.
//!
//! # Termination
//!
//! When the first process (the *leader*) exits, leftover processes are killed. On cancellation or
//! timeout, all processes receive SIGTERM, and SIGKILL after the grace period. On Linux, that
//! includes those that left their group or session (see `process_tree.rs`). On other systems, it
//! covers only the leader's process group (see `process_group.rs`).

mod outcome;
#[cfg(any(test, not(target_os = "linux")))]
mod process_group;
#[cfg(target_os = "linux")]
mod process_tree;
#[cfg(target_os = "linux")]
mod procfs;
mod progress;
mod report;
mod run;
mod tracker;

use std::time::Duration;

use async_trait::async_trait;
use serde_json::Value;
use standfast_domain::state::record::EffectClass;

#[cfg(not(target_os = "linux"))]
pub use process_group::{reap_orphans, start_unrelated_group};
#[cfg(target_os = "linux")]
pub use process_tree::{reap_orphans, start_unrelated_group};

use self::tracker::ProcessTracker;
use super::fields::{InputFields, display_value, is_template, one_or_more, type_name};
use super::{
    Handler, HandlerFailure, HandlerJob, HandlerReport, InputFault, OUTPUT_BYTES_MAX,
    faults_failure,
};

#[cfg(target_os = "linux")]
type PlatformTracker = process_tree::ProcessTree;
#[cfg(not(target_os = "linux"))]
type PlatformTracker = process_group::ProcessGroup;

/// The prefix of the variables that `env` cannot set.
const RESERVED_PREFIX: &str = "STANDFAST_";
const FIELDS: [&str; 5] = ["command", "stdin", "env", "expect_exit", "output"];

/// Operator settings for `exec`.
#[derive(Clone, Debug)]
pub struct ExecSettings {
    /// How long processes have between SIGTERM and SIGKILL.
    pub grace: Duration,
    /// Bytes of standard output after which an attempt fails.
    pub output_bytes_max: usize,
    /// Identifies the data directory across restarts, for [`reap_orphans`].
    pub home_id: String,
}

impl ExecSettings {
    /// Returns the defaults for a data directory.
    pub fn new(home_id: impl Into<String>) -> Self {
        Self {
            grace: Duration::from_secs(5),
            output_bytes_max: OUTPUT_BYTES_MAX,
            home_id: home_id.into(),
        }
    }
}

/// The `exec` handler.
pub struct ExecHandler {
    settings: ExecSettings,
}

impl ExecHandler {
    /// Creates the handler.
    pub fn new(settings: ExecSettings) -> Self {
        Self { settings }
    }

    async fn run_with<T: ProcessTracker>(&self, job: HandlerJob) -> HandlerReport {
        match read_input(&job.input) {
            (Some(input), faults) if faults.is_empty() => {
                run::run::<T>(&self.settings, &job, input).await
            }
            (_, faults) => faults_failure("exec", &faults).into(),
        }
    }
}

#[async_trait]
impl Handler for ExecHandler {
    fn name(&self) -> &str {
        "exec"
    }

    fn uses_workspace(&self) -> bool {
        true
    }

    fn check(&self, input: &Value) -> Vec<InputFault> {
        read_input(input).1
    }

    /// Side effects cannot be inferred from a command, so the step's author declares them.
    fn effect(&self, _: &Value) -> Result<EffectClass, String> {
        Ok(EffectClass::None)
    }

    /// A check exits with 1 if the effect did not happen.
    fn means_not_happened(&self, failure: &HandlerFailure) -> bool {
        failure.output.as_ref().is_some_and(|output| output["exit_code"] == 1)
    }

    async fn run(&self, job: HandlerJob) -> HandlerReport {
        self.run_with::<PlatformTracker>(job).await
    }
}

/// How standard output is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StdoutFormat {
    Text,
    Json,
    Absent,
}

/// A validated input. Its strings may still refer to secrets.
#[derive(Clone, Debug, PartialEq)]
struct ExecInput {
    command: Vec<String>,
    stdin: Option<Value>,
    env: Vec<(String, String)>,
    expect_exit: Vec<i32>,
    output_format: StdoutFormat,
}

/// Parses an input and collects its errors. A field that consists of a template is accepted, and
/// replaced by its default.
fn read_input(input: &Value) -> (Option<ExecInput>, Vec<InputFault>) {
    let mut fields = InputFields::new(input, &FIELDS);
    let command = read_command(&mut fields);
    let env = read_env(&mut fields);
    let expect_exit = read_expect_exit(&mut fields);
    let output_format = read_output_format(&mut fields);
    let stdin = fields.get("stdin").cloned();
    let read = command.map(|command| ExecInput { command, stdin, env, expect_exit, output_format });
    (read, fields.finish())
}

fn read_command(fields: &mut InputFields<'_>) -> Option<Vec<String>> {
    let value = fields.required("command")?;
    if is_template(value) {
        return Some(Vec::new());
    }
    let Some(items) = value.as_array().filter(|items| !items.is_empty()) else {
        let message = format!(
            "expected a list of the program and its arguments, found {}; \
             for a shell write [sh, -c, …]",
            display_value(value)
        );
        fields.fault("/command", message);
        return None;
    };
    let mut command = Vec::with_capacity(items.len());
    for (index, item) in items.iter().enumerate() {
        let pointer = format!("/command/{index}");
        match item {
            Value::String(text) if text.is_empty() && index == 0 => {
                fields.fault(&pointer, "the program is an empty string");
            }
            Value::String(text) if text.contains('\0') => {
                fields.fault(&pointer, "an argument cannot contain a NUL character");
            }
            Value::String(text) => command.push(text.clone()),
            Value::Number(_) | Value::Bool(_) => command.push(item.to_string()),
            other => {
                fields.fault(&pointer, format!("expected a string, found {}", type_name(other)))
            }
        }
    }
    Some(command)
}

fn read_env(fields: &mut InputFields<'_>) -> Vec<(String, String)> {
    let env = fields.texts("env");
    for (name, value) in &env {
        let pointer = format!("/env/{}", super::fields::escape(name));
        let head = name.bytes().next().is_some_and(|b| b.is_ascii_alphabetic() || b == b'_');
        if !head || !name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_') {
            fields.fault(
                &pointer,
                "expected a name of letters, digits and `_` that does not start with a digit",
            );
        }
        if name.starts_with(RESERVED_PREFIX) {
            fields.fault(&pointer, format!("names that start with {RESERVED_PREFIX} are reserved"));
        }
        if value.contains('\0') {
            fields.fault(&pointer, "a value cannot contain a NUL character");
        }
    }
    env
}

fn read_expect_exit(fields: &mut InputFields<'_>) -> Vec<i32> {
    let Some(value) = fields.get("expect_exit").filter(|value| !is_template(value)) else {
        return vec![0];
    };
    let code = |item: &Value| item.as_u64().and_then(|n| u8::try_from(n).ok()).map(i32::from);
    let codes: Option<Vec<i32>> = one_or_more(value).and_then(|items| {
        let wanted = items.iter().filter(|item| !is_template(item));
        wanted.map(code).collect()
    });
    match codes {
        Some(codes) => codes,
        None => {
            let message = format!(
                "expected one or more exit codes from 0 to 255, found {}",
                display_value(value)
            );
            fields.fault("/expect_exit", message);
            vec![0]
        }
    }
}

fn read_output_format(fields: &mut InputFields<'_>) -> StdoutFormat {
    let Some(value) = fields.get("output").filter(|value| !is_template(value)) else {
        return StdoutFormat::Text;
    };
    match value.as_str() {
        Some("text") => StdoutFormat::Text,
        Some("json") => StdoutFormat::Json,
        Some("none") => StdoutFormat::Absent,
        Some(_) | None => {
            let message =
                format!("expected `text`, `json` or `none`, found {}", display_value(value));
            fields.fault("/output", message);
            StdoutFormat::Text
        }
    }
}

#[cfg(test)]
mod tests;

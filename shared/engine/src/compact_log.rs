//! Stores a program's output once, although it is both the step's output and the attempt's log.
//!
//! The log is stored in full while the attempt runs, because its output may never be accepted.
//! Afterwards, its text is replaced by ranges of the output record, which never changes. A crash
//! in between only leaves the duplicate.

use std::io;

use async_recursion::async_recursion as boxed;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::ser::{Formatter, Serializer};
use standfast_domain::commit::{CommitId, Scope};
use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::state::record::{AttemptLog, Key, Payload, Record};
use standfast_domain::state::view::Attempt;

use crate::attempt_log::total;
use crate::queries::records::read_record;
use crate::runtime::versioned;
use crate::{Engine, EngineError, RequestError};

/// A log record. If it has `in_output`, the log counts that text as omitted.
#[derive(Default, Serialize, Deserialize)]
struct StoredLog {
    #[serde(flatten)]
    log: AttemptLog,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    in_output: Option<OutputRanges>,
}

/// A log's text in terms of a step's output.
#[derive(Debug, Serialize, Deserialize)]
struct OutputRanges {
    /// The round of the output record.
    round: u32,
    /// How the program printed the output's `stdout`.
    style: Style,
    parts: Vec<Part>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Style {
    Text,
    /// As by `JSON.stringify`.
    CompactJson,
    /// As by Python's `json.dumps`.
    SpacedJson,
    /// As by `jq`.
    IndentedJson,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Part {
    /// The length in bytes of the next range of standard output.
    Stdout(usize),
    /// The length in bytes of the next range of standard error.
    Stderr(usize),
    /// Text that the output lacks.
    Text(String),
}

/// Removes duplicate text from the log of an attempt whose output was stored in `round`.
///
/// A log that has a blob needs no text in its record if that blob is complete.
#[boxed]
pub async fn compact_log(
    engine: &Engine,
    task: &TaskId,
    at: &Attempt,
    round: u32,
    is_blob_complete: bool,
) -> Result<(), RequestError> {
    let Some((StoredLog { log, in_output: None }, version)) =
        read_stored(engine, task, &at.step, at.attempt).await?
    else {
        return Ok(());
    };
    let in_output = match (&log.blob, log.omitted) {
        (Some(_), _) if is_blob_complete => None,
        (None, 0) => {
            let Some(output) = read_output(engine, task, &at.step, round).await? else {
                return Ok(());
            };
            let text = [&*log.head, &*log.tail].concat();
            let Some(ranges) = OutputRanges::find(&text, &output, round) else { return Ok(()) };
            Some(ranges)
        }
        _ => return Ok(()),
    };
    let log = AttemptLog { head: String::new(), tail: String::new(), omitted: total(&log), ..log };
    let bytes = versioned::encode(&StoredLog { log, in_output });
    let field = Key::Log(at.step.clone(), at.attempt).field();
    let commit = engine.new_commit(Scope::Task(task.clone())).guard(&*field, Some(version));
    engine.commit_raw(commit.put(&*field, bytes)).await?;
    Ok(())
}

/// Reads an attempt's log with the text that [`compact_log`] replaced by ranges.
pub(crate) async fn read_expanded(
    engine: &Engine,
    task: &TaskId,
    step: &StepId,
    attempt: u32,
) -> Result<AttemptLog, RequestError> {
    let stored = read_stored(engine, task, step, attempt).await?;
    let StoredLog { log, in_output } = stored.map(|(stored, _)| stored).unwrap_or_default();
    let Some(ranges) = in_output else { return Ok(log) };
    let output = read_output(engine, task, step, ranges.round).await?;
    Ok(match output.and_then(|output| ranges.expand(&output)) {
        Some(head) => AttemptLog { head, omitted: 0, ..log },
        None => log,
    })
}

async fn read_stored(
    engine: &Engine,
    task: &TaskId,
    step: &StepId,
    attempt: u32,
) -> Result<Option<(StoredLog, CommitId)>, RequestError> {
    let key = Key::Log(step.clone(), attempt);
    let [stored] = engine.load_stored(Scope::Task(task.clone()), [key.field()]).await?;
    let Some(stored) = stored else { return Ok(None) };
    let log = versioned::decode(&key.field(), &stored.bytes).map_err(EngineError::from)?;
    Ok(Some((log, stored.version)))
}

async fn read_output(
    engine: &Engine,
    task: &TaskId,
    step: &StepId,
    round: u32,
) -> Result<Option<Value>, RequestError> {
    Ok(match read_record(engine, task, Key::Output(step.clone(), round)).await? {
        Some(Record::Payload(Payload::Inline(output))) => Some(output),
        _ => None,
    })
}

impl OutputRanges {
    /// Returns the shortest description of `text`, unless that is no shorter than the text.
    fn find(text: &str, output: &Value, round: u32) -> Option<Self> {
        let styles = [Style::Text, Style::CompactJson, Style::SpacedJson, Style::IndentedJson];
        let candidates = styles.into_iter().filter_map(|style| {
            let (stdout, stderr) = streams(output, style)?;
            let ranges = Self { round, style, parts: match_lines(text, &stdout, &stderr) };
            Some((serde_json::to_vec(&ranges).ok()?.len(), ranges))
        });
        let (bytes, shortest) = candidates.min_by_key(|(bytes, _)| *bytes)?;
        (bytes < text.len()).then_some(shortest)
    }

    fn expand(&self, output: &Value) -> Option<String> {
        let (stdout, stderr) = streams(output, self.style)?;
        let (mut stdout, mut stderr, mut text) = (&*stdout, &*stderr, String::new());
        for part in &self.parts {
            let next;
            match part {
                Part::Stdout(bytes) => (next, stdout) = stdout.split_at_checked(*bytes)?,
                Part::Stderr(bytes) => (next, stderr) = stderr.split_at_checked(*bytes)?,
                Part::Text(own) => next = own,
            }
            text.push_str(next);
        }
        Some(text)
    }
}

/// Describes interleaved lines by the streams that they came from.
fn match_lines(text: &str, mut stdout: &str, mut stderr: &str) -> Vec<Part> {
    let mut parts = Vec::new();
    for line in text.split_inclusive('\n') {
        let part = if let Some(rest) = stdout.strip_prefix(line) {
            stdout = rest;
            Part::Stdout(line.len())
        } else if let Some(rest) = stderr.strip_prefix(line) {
            stderr = rest;
            Part::Stderr(line.len())
        } else {
            Part::Text(line.to_owned())
        };
        match (parts.last_mut(), part) {
            (Some(Part::Stdout(bytes)), Part::Stdout(more))
            | (Some(Part::Stderr(bytes)), Part::Stderr(more)) => *bytes += more,
            (Some(Part::Text(text)), Part::Text(more)) => text.push_str(&more),
            (_, part) => parts.push(part),
        }
    }
    parts
}

/// Returns standard output and standard error, each with the final newline that outputs lack.
fn streams(output: &Value, style: Style) -> Option<(String, String)> {
    let stdout = output.get("stdout")?;
    let stdout = match style {
        Style::Text => stdout.as_str()?.to_owned(),
        Style::CompactJson => stdout.to_string(),
        Style::IndentedJson => format!("{stdout:#}"),
        Style::SpacedJson => {
            let mut json = Vec::new();
            stdout.serialize(&mut Serializer::with_formatter(&mut json, Spaced)).ok()?;
            String::from_utf8(json).ok()?
        }
    };
    let stderr = output.get("stderr").and_then(Value::as_str).unwrap_or_default();
    Some((stdout + "\n", format!("{stderr}\n")))
}

/// Writes a space after each comma and colon.
struct Spaced;

impl Formatter for Spaced {
    fn begin_array_value<W: ?Sized + io::Write>(
        &mut self,
        to: &mut W,
        first: bool,
    ) -> io::Result<()> {
        to.write_all(if first { b"" } else { b", " })
    }

    fn begin_object_key<W: ?Sized + io::Write>(
        &mut self,
        to: &mut W,
        first: bool,
    ) -> io::Result<()> {
        self.begin_array_value(to, first)
    }

    fn begin_object_value<W: ?Sized + io::Write>(&mut self, to: &mut W) -> io::Result<()> {
        to.write_all(b": ")
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    #[test]
    fn common_outputs_leave_no_text_in_the_log() {
        let long = "ä".repeat(200);
        let value = json!({ "a": [1, long], "b": null });
        for (log, stdout) in [
            (format!("{long}\nwarning\nend\n"), json!(format!("{long}\nend"))),
            (format!("warning\n{{\"a\":[1,\"{long}\"],\"b\":null}}\n"), value.clone()),
            (format!("{{\"a\": [1, \"{long}\"], \"b\": null}}\nwarning\n"), value.clone()),
            (format!("{value:#}\n"), value.clone()),
        ] {
            let output = json!({ "stdout": stdout, "stderr": "warning" });
            let ranges = OutputRanges::find(&log, &output, 1).unwrap();
            assert!(!ranges.parts.iter().any(|part| matches!(part, Part::Text(_))), "{ranges:?}");
            assert_eq!(ranges.expand(&output).unwrap(), log);
        }
    }

    #[test]
    fn a_log_that_differs_from_the_output_is_kept() {
        assert!(OutputRanges::find(&"a\n".repeat(200), &json!({ "stdout": "b" }), 1).is_none());
    }

    proptest! {
        #[test]
        fn any_log_is_restored_exactly(
            log in "[aä\r\n]{0,30}", stdout in "[aä\n]{0,30}", stderr in "[aä\n]{0,30}",
        ) {
            let output = json!({ "stdout": stdout, "stderr": stderr });
            let (stdout, stderr) = streams(&output, Style::Text).unwrap();
            let parts = match_lines(&log, &stdout, &stderr);
            let ranges = OutputRanges { round: 1, style: Style::Text, parts };
            prop_assert_eq!(ranges.expand(&output), Some(log));
        }
    }
}

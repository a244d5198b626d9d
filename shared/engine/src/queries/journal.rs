//! Reads the journals of durable functions.

use std::ops::Range;

use async_recursion::async_recursion as boxed;
use serde_json::Value;
use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::queries::journal::{CallIdentity, JournalEntry, open_calls, page};
use standfast_domain::state::record::{FunctionStart, Payload, Record, Runtime};
use standfast_domain::state::view::View;

use crate::blobs::{BlobError, BlobStore};
use crate::ports::StoreError;
use crate::{Engine, EngineError};

/// A page ends once its outputs reach this size.
const PAGE_FULL_BYTES: usize = 4 << 20;

/// A function's input and a page of its journal.
#[derive(Clone, Debug)]
pub struct Recording {
    /// The function's name.
    pub function: String,
    /// Its input; null before it starts.
    pub input: Value,
    /// The length of the journal.
    pub length: u32,
    /// The requested entries.
    pub entries: Vec<JournalEntry<Value>>,
    /// The calls that have not settled.
    pub open: Vec<CallIdentity>,
    /// The version of the replay rules that recorded it.
    pub runtime: Runtime,
    /// What its first call has stored for replays.
    pub start: Option<FunctionStart>,
}

/// Reads a page of a function's journal. Returns `None` for any other step.
#[boxed]
pub async fn recording(
    engine: &Engine,
    blobs: &BlobStore,
    task: &TaskId,
    step: &StepId,
    from: u32,
) -> Result<Option<Recording>, EngineError> {
    let read = |view: &View| {
        view.require_steps([step])?;
        let (definition, function) = (view.definition(step)?, view.function(step)?);
        let input = match view.step(step)?.input_key(step).map(|key| view.get(&key)).transpose()? {
            Some(Some(Record::Value(input))) => input,
            _ if definition.templated => &Value::Null,
            _ => &definition.plan.with,
        };
        let (open, start) = (open_calls(view, step)?, view.function_start(step)?);
        Ok(definition.plan.function.then(|| Recording {
            function: definition.plan.uses.as_str().to_owned(),
            input: input.clone(),
            length: function.length,
            entries: Vec::new(),
            open,
            runtime: function.runtime,
            start,
        }))
    };
    let Some(recording) = engine.query(task, read).await? else { return Ok(None) };
    let entries =
        entries(engine, blobs, View::new(task.clone()), step, from..recording.length).await?;
    Ok(Some(Recording { entries, ..recording }))
}

/// Returns the first entries of a range of the journal, with their outputs.
pub(crate) async fn entries(
    engine: &Engine,
    blobs: &BlobStore,
    mut known: View,
    function: &StepId,
    range: Range<u32>,
) -> Result<Vec<JournalEntry<Value>>, EngineError> {
    let read = |view: &View| page(view, function, range.start, range.end);
    load_outputs(blobs, engine.query_view(&mut known, read).await?).await
}

/// Reads the outputs of as many entries as fit into a page.
pub(crate) async fn load_outputs(
    blobs: &BlobStore,
    stored: Vec<JournalEntry<Option<Payload>>>,
) -> Result<Vec<JournalEntry<Value>>, EngineError> {
    let (mut entries, mut bytes) = (Vec::new(), 0);
    for entry in stored {
        let result = match entry.result {
            Ok(Some(Payload::Blob { name, .. })) => {
                let json = blobs.get(&name).await.map_err(|error| match error {
                    BlobError::Missing(_) => {
                        StoreError::Corrupt(format!("blob `{name}` is missing"))
                    }
                    error => error.into(),
                })?;
                let damaged = |error| StoreError::Corrupt(format!("blob `{name}`: {error}"));
                Ok(serde_json::from_slice(&json).map_err(damaged)?)
            }
            Ok(Some(Payload::Inline(output))) => Ok(output),
            Ok(None) => Ok(Value::Null),
            Err(error) => Err(error),
        };
        bytes += result.as_ref().map_or(0, standfast_expressions::json_bytes);
        let JournalEntry { step, fingerprint, hint, build, may_differ, at, signal_at, .. } = entry;
        entries.push(JournalEntry {
            step,
            fingerprint,
            hint,
            build,
            may_differ,
            at,
            signal_at,
            result,
        });
        if bytes >= PAGE_FULL_BYTES {
            break;
        }
    }
    Ok(entries)
}

//! The values that a step's expressions read.
//!
//! An `undo` sees inputs and outputs as they were when its side effect was confirmed, not later
//! corrections or reruns.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Value, json};
use standfast_domain::error::DecideError;
use standfast_domain::ids::StepId;
use standfast_domain::state::record::{Key, Payload, Record, UndoOf};
use standfast_domain::state::view::View;
use standfast_expressions::{ArtifactValues, EvaluationContext, References, StepValues};

use super::{failure_value, status_word};

/// Bytes of large outputs that one step's expressions may refer to. All are in memory at once.
const READ_BYTES_MAX: u64 = 256 * 1024 * 1024;

/// Loads the values that expressions refer to. An undo sees them as of its effect's confirmation.
/// The inner error means that they refer to too much data.
pub(super) fn context(
    view: &View,
    references: &References,
    round: u32,
    undo_of: Option<&UndoOf>,
) -> Result<Result<EvaluationContext, String>, DecideError> {
    let confirmation = undo_of.map(|of| of.confirmation);
    let steps: Vec<StepId> =
        references.steps.iter().filter_map(|name| StepId::new(name.as_str()).ok()).collect();
    let files: Vec<(StepId, &str)> = references
        .artifacts
        .iter()
        .filter_map(|name| name.split_once('/'))
        .filter_map(|(step, name)| Some((StepId::new(step).ok()?, name)))
        .collect();
    let first = steps
        .iter()
        .flat_map(|step| [Key::Step(step.clone()), Key::Definition(step.clone())])
        .chain(files.iter().map(|(step, _)| Key::Artifacts(step.clone())))
        .chain((round > 1 && references.failure).then_some(Key::Failure(round)))
        .chain([Key::Meta]);
    view.require(first)?;
    let mut outputs = BTreeMap::new();
    for step in steps.iter().filter(|step| references.outputs.contains(step.as_str())) {
        let key = |round| Key::Output(step.clone(), round);
        let last = view.step(step)?.last_settled().1;
        let known = round_as_of(view, key, last, confirmation)?;
        outputs.insert(step.clone(), key(known.unwrap_or(last)));
    }
    view.require(outputs.values().cloned())?;
    let large_outputs = match large_outputs(view, &outputs)? {
        Ok(outputs) => outputs,
        Err(message) => return Ok(Err(message)),
    };
    let meta = view.meta()?;
    Ok(Ok(EvaluationContext {
        input: task_input(view, confirmation)?,
        large_outputs,
        steps: step_views(view, &steps, &outputs)?,
        artifacts: artifact_views(view, &files)?,
        plan_dir: meta.plan_dir.clone(),
        failure: match view.knows(&Key::Failure(round)) && round > 1 {
            true => failure_value(view, round)?,
            false => None,
        },
        effect: None,
        local: None,
        each: meta.parent.as_ref().and_then(|parent| {
            let value = parent.item.as_ref()?;
            Some(json!({ "value": value, "index": parent.position.index }))
        }),
    }))
}

/// Loads the outputs that are stored in blobs, leaving out those whose blob is lost.
fn large_outputs(
    view: &View,
    outputs: &BTreeMap<StepId, Key>,
) -> Result<Result<BTreeMap<String, Arc<Value>>, String>, DecideError> {
    let (mut blobs, mut total) = (Vec::new(), 0);
    for (step, key) in outputs {
        if let Some(Record::Payload(Payload::Blob { name, bytes, .. })) = view.get(key)? {
            blobs.extend(Key::blob(name).map(|key| (step, key)));
            total += bytes;
        }
    }
    if total > READ_BYTES_MAX {
        return Ok(Err(format!(
            "the referenced outputs have {total} bytes, and the limit is {READ_BYTES_MAX}; read \
             them in separate steps, or pass the data as artifacts"
        )));
    }
    view.require(blobs.iter().map(|(_, key)| key.clone()))?;
    let mut values = BTreeMap::new();
    for (step, key) in blobs {
        if let Some(Record::Blob(value)) = view.get(&key)? {
            values.insert(step.to_string(), value.clone());
        }
    }
    Ok(Ok(values))
}

/// Returns the task's input, including an operator's latest correction.
fn task_input(view: &View, confirmation: Option<u32>) -> Result<Value, DecideError> {
    view.require([Key::Header, Key::Meta])?;
    let last = view.header()?.input_round;
    let round = match last {
        0 => None,
        _ => round_as_of(view, Key::Input, last, confirmation)?,
    };
    view.input_at(round.unwrap_or(0)).cloned()
}

/// Finds the latest round up to `last` that stored a value before an effect was confirmed. Without
/// a confirmation, returns `last`.
fn round_as_of(
    view: &View,
    key: impl Fn(u32) -> Key,
    last: u32,
    confirmation: Option<u32>,
) -> Result<Option<u32>, DecideError> {
    let Some(confirmation) = confirmation else { return Ok(Some(last)) };
    let mut round = last;
    loop {
        view.require((round > 1).then_some(Key::Failure(round)))?;
        let is_later = match view.get(&Key::Failure(round))? {
            Some(Record::Failure(opened)) => opened.confirmations >= confirmation,
            _ => false,
        };
        if !is_later {
            return Ok(Some(round));
        }
        view.require((1..round).map(&key))?;
        let mut earlier = None;
        for candidate in 1..round {
            earlier = view.get(&key(candidate))?.map(|_| candidate).or(earlier);
        }
        let Some(earlier) = earlier else { return Ok(None) };
        round = earlier;
    }
}

/// Returns the values of steps as they last settled. A step that a new round is rerunning keeps its
/// previous result, because that is the one that released the reading step.
fn step_views(
    view: &View,
    steps: &[StepId],
    outputs: &BTreeMap<StepId, Key>,
) -> Result<BTreeMap<String, StepValues>, DecideError> {
    let mut views = BTreeMap::new();
    for step in steps {
        let record = outputs.get(step).map(|key| view.get(key)).transpose()?.flatten();
        let (output, output_is_reference) = match record {
            Some(Record::Payload(Payload::Inline(value))) => (Some(value.clone()), false),
            Some(Record::Payload(Payload::Blob { .. })) => (None, true),
            _ => (None, false),
        };
        let status = status_word(view.step(step)?.last_settled().0).to_owned();
        views.insert(step.to_string(), StepValues { status, output, output_is_reference });
    }
    Ok(views)
}

fn artifact_views(
    view: &View,
    files: &[(StepId, &str)],
) -> Result<BTreeMap<String, ArtifactValues>, DecideError> {
    let mut views = BTreeMap::new();
    for (step, name) in files {
        let found = view.artifacts(step)?.iter().find(|artifact| artifact.name == *name);
        if let Some(artifact) = found {
            let seen = ArtifactValues { bytes: artifact.bytes, sha256: artifact.sha256.clone() };
            views.insert(format!("{step}/{name}"), seen);
        }
    }
    Ok(views)
}

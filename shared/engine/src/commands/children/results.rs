//! Collects the results of a step's child tasks in item order.

use std::sync::Arc;

use async_recursion::async_recursion as boxed;
use serde_json::{Value, json};
use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::json::OUTPUT_INLINE_BYTES_MAX;
use standfast_domain::rules::join_output;
use standfast_domain::state::outcome::Payload;
use standfast_domain::state::record::{
    CHILDREN_CHUNK, ChildNotice, ChildOutcomes, ChildPosition, ChildrenState, Key, Record,
    TaskOutcome,
};
use standfast_domain::state::view::View;
use standfast_expressions::json_bytes;

use crate::ports::StoreError;
use crate::{Engine, EngineError};

/// The maximum number of child results read at a time.
const PAGE: u32 = 100;
/// The target size of a page of results. Pages grow towards [`PAGE`] while they are smaller.
const PAGE_BYTES: usize = 4 * 1024 * 1024;
/// The maximum total size of the results in a step's output, the same as for any other output.
const RESULTS_BYTES_MAX: usize = 64 * 1024 * 1024;

/// A child task as seen by its parent.
#[derive(Clone, Debug, PartialEq)]
pub struct ChildResult {
    /// The child's ID. The task may not exist yet.
    pub task: TaskId,
    pub position: ChildPosition,
    /// The outcome, once the parent has recorded it.
    pub outcome: Option<TaskOutcome>,
    /// The notice that the child wrote when it ended.
    pub notice: Option<ChildNotice>,
    pub output: Option<Payload>,
}

impl Engine {
    /// Returns the positions of up to `limit` open child tasks, in order, starting at index `from`.
    #[boxed]
    pub async fn open_children(
        &self,
        task: &TaskId,
        step: &StepId,
        from: u32,
        limit: usize,
    ) -> Result<Vec<ChildPosition>, EngineError> {
        let keys = [Key::Step(step.clone()), Key::Children(step.clone(), from / CHILDREN_CHUNK)];
        let (mut total, mut outcomes) = (0, ChildOutcomes::default());
        for record in self.read(task, &keys).await?.into_values().flatten() {
            match record {
                Record::Step(state) => total = state.children.map_or(0, |children| children.total),
                Record::Children(first) => outcomes = first,
                _ => {}
            }
        }
        let (mut open, mut index) = (Vec::new(), from);
        while index < total && open.len() < limit {
            if index > from {
                outcomes = self.query(task, |view| view.child_outcomes(step, index)).await?;
            }
            let end = total.min((index / CHILDREN_CHUNK + 1) * CHILDREN_CHUNK);
            let places = (index..end).filter(|at| outcomes.get(at % CHILDREN_CHUNK).is_none());
            open.extend(places.take(limit - open.len()).map(|at| position(step, at, &outcomes)));
            index = end;
        }
        Ok(open)
    }

    /// Returns the position of the latest child task at an index, whether or not it exists.
    pub(super) async fn child_place(
        &self,
        task: &TaskId,
        step: &StepId,
        index: u32,
    ) -> Result<ChildPosition, EngineError> {
        self.query(task, |view| Ok(position(step, index, &view.child_outcomes(step, index)?))).await
    }

    /// Returns the IDs of a step's child tasks in an index range, whether or not they exist.
    #[boxed]
    pub async fn child_tasks(
        &self,
        task: &TaskId,
        step: &StepId,
        places: std::ops::Range<u32>,
    ) -> Result<Vec<TaskId>, EngineError> {
        let named = self.child_places(task, step, places).await?;
        Ok(named.into_iter().map(|child| child.task).collect())
    }

    /// Returns the IDs of all child tasks ever started in an index range. An answer to a hold may
    /// have started a replacement for one that did not complete.
    pub async fn tasks_ever_started(
        &self,
        task: &TaskId,
        step: &StepId,
        places: std::ops::Range<u32>,
    ) -> Result<Vec<TaskId>, EngineError> {
        let positions = self.positions_ever_started(task, step, places).await?;
        Ok(positions.iter().map(|position| position.task(task)).collect())
    }

    pub(crate) async fn positions_ever_started(
        &self,
        task: &TaskId,
        step: &StepId,
        places: std::ops::Range<u32>,
    ) -> Result<Vec<ChildPosition>, EngineError> {
        let named = self.child_places(task, step, places).await?;
        let starts = |child: ChildResult| {
            let last = child.position.start;
            (1..=last).map(move |start| ChildPosition { start, ..child.position.clone() })
        };
        Ok(named.into_iter().flat_map(starts).collect())
    }

    /// Reads a step's child tasks in an index range, in order, including any not yet created.
    pub async fn children_page(
        &self,
        task: &TaskId,
        step: &StepId,
        places: std::ops::Range<u32>,
    ) -> Result<Vec<ChildResult>, EngineError> {
        self.add_results(self.child_places(task, step, places).await?).await
    }

    async fn add_results(
        &self,
        mut results: Vec<ChildResult>,
    ) -> Result<Vec<ChildResult>, EngineError> {
        let wants: Vec<_> = results.iter().map(|it| (it.task.clone(), Key::Notice)).collect();
        let mut outputs = Vec::new();
        for (place, record) in self.read_each(&wants).await?.into_iter().enumerate() {
            let Some(Record::Notice(notice)) = record else { continue };
            if let Some(key) = notice.result_key() {
                outputs.push((place, (results[place].task.clone(), key)));
            }
            results[place].notice = Some(notice);
        }
        let (places, wants): (Vec<usize>, Vec<_>) = outputs.into_iter().unzip();
        for (place, record) in places.into_iter().zip(self.read_each(&wants).await?) {
            if let Some(Record::Payload(output)) = record {
                results[place].output = Some(output);
            }
        }
        Ok(results)
    }

    pub(crate) async fn child_places(
        &self,
        task: &TaskId,
        step: &StepId,
        places: std::ops::Range<u32>,
    ) -> Result<Vec<ChildResult>, EngineError> {
        self.child_places_in(&mut View::new(task.clone()), step, places).await
    }

    /// Like [`Self::child_places`], with the records that a view of the parent has already loaded.
    pub(super) async fn child_places_in(
        &self,
        parent: &mut View,
        step: &StepId,
        places: std::ops::Range<u32>,
    ) -> Result<Vec<ChildResult>, EngineError> {
        let mut results = Vec::with_capacity(places.len());
        let mut index = places.start;
        while index < places.end {
            let outcomes = self.query_view(parent, |view| view.child_outcomes(step, index)).await?;
            let end = places.end.min((index / CHILDREN_CHUNK + 1) * CHILDREN_CHUNK);
            results.extend((index..end).map(|at| {
                let position = position(step, at, &outcomes);
                let outcome = outcomes.get(at % CHILDREN_CHUNK);
                let task = position.task(parent.task());
                ChildResult { task, position, outcome, notice: None, output: None }
            }));
            index = end;
        }
        Ok(results)
    }

    /// Builds the output of a step whose children have joined, and stores it if it is large.
    pub(super) async fn joined_output(
        &self,
        parent: &mut View,
        step: &StepId,
        children: &ChildrenState,
    ) -> Result<Payload, EngineError> {
        let output = match self.collect_results(parent, step, children).await? {
            Ok(results) => join_output(children, Some(results)),
            // The step still succeeds: only an expression that reads the results fails.
            Err(why) => {
                let mut output = join_output(children, None);
                output["results_omitted"] = why.into();
                output
            }
        };
        let json = output.to_string();
        if json.len() <= OUTPUT_INLINE_BYTES_MAX {
            return Ok(Payload::Inline(output));
        }
        let blobs = self.core.blobs()?;
        let blob = blobs.put(parent.task(), json.into()).await.map_err(StoreError::from)?;
        Ok(Payload::Blob { name: blob.name, bytes: blob.bytes, sha256: blob.sha256 })
    }

    /// Returns the results of a step's children. The inner error says why they are unavailable.
    async fn collect_results(
        &self,
        parent: &mut View,
        step: &StepId,
        children: &ChildrenState,
    ) -> Result<Result<Vec<Value>, String>, EngineError> {
        let task = &parent.task().clone();
        let (mut results, mut bytes) = (Vec::new(), 0);
        let (mut from, mut page) = (0, PAGE / 10);
        while from < children.total {
            let (to, bytes_before) = (children.total.min(from + page), bytes);
            let places = self.child_places_in(parent, step, from..to).await?;
            for mut child in self.add_results(places).await? {
                let output = match child.output.take() {
                    Some(Payload::Blob { name, .. }) => match self.blob_value(task, &name).await? {
                        None => return Ok(Err(format!("blob `{name}` is missing or damaged"))),
                        output => output,
                    },
                    Some(Payload::Inline(output)) => Some(output),
                    None => None,
                };
                let value = result(child, output, children.detached > 0);
                bytes += json_bytes(&value);
                results.push(value);
                if bytes > RESULTS_BYTES_MAX {
                    return Ok(Err(format!(
                        "the first {} of {} results have {bytes} bytes, and the limit is \
                         {RESULTS_BYTES_MAX}; return less from each child task, or list them with \
                         `standfast children {task} {step}`",
                        results.len(),
                        children.total
                    )));
                }
            }
            if bytes - bytes_before < PAGE_BYTES {
                page = PAGE.min(2 * page);
            }
            from = to;
        }
        Ok(Ok(results))
    }

    pub(crate) async fn blob_value(
        &self,
        task: &TaskId,
        name: &str,
    ) -> Result<Option<Value>, EngineError> {
        let found = self.read(task, Key::blob(name).as_slice()).await?;
        Ok(match found.into_values().flatten().next() {
            Some(Record::Blob(value)) => Some(Arc::unwrap_or_clone(value)),
            _ => None,
        })
    }
}

fn position(step: &StepId, index: u32, outcomes: &ChildOutcomes) -> ChildPosition {
    ChildPosition { step: step.clone(), index, start: outcomes.start(index % CHILDREN_CHUNK) }
}

/// Renders a child task's result as the parent's templates see it.
fn result(child: ChildResult, output: Option<Value>, is_detached: bool) -> Value {
    let unended = if is_detached { "started" } else { "open" };
    let status = child.outcome.map_or(unended.to_owned(), |outcome| outcome.to_string());
    let mut result = json!({ "task": child.task, "status": status });
    if let Some(output) = output {
        result["output"] = output;
    }
    if let Some(message) = child.notice.and_then(|notice| notice.message) {
        result["error"] = Value::String(message);
    }
    result
}

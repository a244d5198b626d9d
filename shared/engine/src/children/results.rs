//! What the children of a step have given, in the order of their places.

use serde_json::{Value, json};
use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::json::OUTPUT_INLINE_BYTES_MAX;
use standfast_domain::outcome::Payload;
use standfast_domain::record::{
    CHILDREN_CHUNK, ChildNotice, ChildOutcomes, ChildPosition, ChildrenState, Key, Record,
    TaskOutcome,
};

use crate::{Engine, EngineError};

/// Children whose results are read at a time.
const PAGE: u32 = 100;

/// One child as its parent knows it.
#[derive(Clone, Debug, PartialEq)]
pub struct ChildResult {
    /// Its id, whether or not it exists yet.
    pub task: TaskId,
    /// Which it is.
    pub position: ChildPosition,
    /// How it ended, if its parent has noted that.
    pub outcome: Option<TaskOutcome>,
    /// What it told with its end.
    pub notice: Option<ChildNotice>,
    /// Its result.
    pub output: Option<Payload>,
}

impl Engine {
    /// Gives the places from an index on whose children are open, in order, up to `limit`.
    pub async fn open_children(
        &self,
        task: &TaskId,
        step: &StepId,
        from: u32,
        limit: usize,
    ) -> Result<Vec<ChildPosition>, EngineError> {
        let state = self.read(task, &[Key::Step(step.clone())]).await?.into_values().flatten();
        let total = state.last().map_or(0, |record| match record {
            Record::Step(state) => state.children.map_or(0, |children| children.total),
            _ => 0,
        });
        let (mut open, mut index) = (Vec::new(), from);
        while index < total && open.len() < limit {
            let outcomes = self.child_outcomes(task, step, index).await?;
            let end = total.min((index / CHILDREN_CHUNK + 1) * CHILDREN_CHUNK);
            let places = (index..end).filter(|at| outcomes.get(at % CHILDREN_CHUNK).is_none());
            open.extend(places.take(limit - open.len()).map(|at| position(step, at, &outcomes)));
            index = end;
        }
        Ok(open)
    }

    /// Names the last task that was started in a place, whether or not it exists.
    pub(super) async fn child_place(
        &self,
        task: &TaskId,
        step: &StepId,
        index: u32,
    ) -> Result<ChildPosition, EngineError> {
        Ok(position(step, index, &self.child_outcomes(task, step, index).await?))
    }

    async fn child_outcomes(
        &self,
        task: &TaskId,
        step: &StepId,
        index: u32,
    ) -> Result<ChildOutcomes, EngineError> {
        let key = Key::Children(step.clone(), index / CHILDREN_CHUNK);
        Ok(match self.read(task, std::slice::from_ref(&key)).await?.remove(&key).flatten() {
            Some(Record::Children(outcomes)) => outcomes,
            _ => ChildOutcomes::default(),
        })
    }

    /// Names the children of a step in some places, whether or not they exist.
    pub async fn child_tasks(
        &self,
        task: &TaskId,
        step: &StepId,
        places: std::ops::Range<u32>,
    ) -> Result<Vec<TaskId>, EngineError> {
        let named = self.child_places(task, step, places).await?;
        Ok(named.into_iter().map(|child| child.task).collect())
    }

    /// Names all tasks that were ever started in some places: an answer may have started another
    /// one where the first did not complete.
    pub async fn tasks_ever_started(
        &self,
        task: &TaskId,
        step: &StepId,
        places: std::ops::Range<u32>,
    ) -> Result<Vec<TaskId>, EngineError> {
        let named = self.child_places(task, step, places).await?;
        let starts = |child: ChildResult| {
            let last = child.position.start;
            (1..=last).map(move |start| ChildPosition { start, ..child.position.clone() })
        };
        Ok(named.into_iter().flat_map(starts).map(|position| position.task(task)).collect())
    }

    /// Reads children of a step in order, from a place on; those that may not exist yet included.
    pub async fn children_page(
        &self,
        task: &TaskId,
        step: &StepId,
        places: std::ops::Range<u32>,
    ) -> Result<Vec<ChildResult>, EngineError> {
        let mut results = self.child_places(task, step, places).await?;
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

    async fn child_places(
        &self,
        task: &TaskId,
        step: &StepId,
        places: std::ops::Range<u32>,
    ) -> Result<Vec<ChildResult>, EngineError> {
        let mut results = Vec::with_capacity(places.len());
        let mut index = places.start;
        while index < places.end {
            let outcomes = self.child_outcomes(task, step, index).await?;
            let end = places.end.min((index / CHILDREN_CHUNK + 1) * CHILDREN_CHUNK);
            results.extend((index..end).map(|at| {
                let position = position(step, at, &outcomes);
                let outcome = outcomes.get(at % CHILDREN_CHUNK);
                let task = position.task(task);
                ChildResult { task, position, outcome, notice: None, output: None }
            }));
            index = end;
        }
        Ok(results)
    }

    /// Gives what the children of a step have given, for its output; `None` if that is too large.
    pub(super) async fn collect_results(
        &self,
        task: &TaskId,
        step: &StepId,
        children: &ChildrenState,
    ) -> Result<Option<Vec<Value>>, EngineError> {
        let (mut results, mut bytes) = (Vec::new(), 0);
        let mut from = 0;
        while from < children.total {
            let to = children.total.min(from + PAGE);
            for child in self.children_page(task, step, from..to).await? {
                let value = result(child, children.detached > 0);
                bytes += value.to_string().len();
                if bytes > OUTPUT_INLINE_BYTES_MAX / 2 {
                    return Ok(None);
                }
                results.push(value);
            }
            from = to;
        }
        Ok(Some(results))
    }
}

fn position(step: &StepId, index: u32, outcomes: &ChildOutcomes) -> ChildPosition {
    ChildPosition { step: step.clone(), index, start: outcomes.start(index % CHILDREN_CHUNK) }
}

/// Shows a child as templates of its parent read it.
fn result(child: ChildResult, is_detached: bool) -> Value {
    let unended = if is_detached { "started" } else { "open" };
    let status = child.outcome.map_or(unended.to_owned(), |outcome| outcome.to_string());
    let mut result = json!({ "task": child.task, "status": status });
    match child.output {
        Some(Payload::Inline(output)) => result["output"] = output,
        Some(Payload::Blob { bytes, .. }) => result["output_bytes"] = bytes.into(),
        None => {}
    }
    if let Some(message) = child.notice.and_then(|notice| notice.message) {
        result["error"] = Value::String(message);
    }
    result
}

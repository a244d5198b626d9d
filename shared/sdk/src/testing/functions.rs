//! Runs durable functions without a server.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;
use std::time::{Duration, SystemTime};

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::memory_task::{MemoryTask, World};
use crate::functions::runtime::identity::fingerprint;
use crate::functions::{App, Definition, Task, continuation, task_input};
use crate::handler::{HandlerError, erase};
use crate::{Context, lock};

/// Runs a task on the real function runtime, with a journal in memory.
///
/// Time skips ahead whenever the task has nothing else to do, and steps are retried immediately.
/// Child tasks and continuations run too, but detached tasks are only recorded. Budgets, undo and
/// retries of the function itself need a server.
#[derive(Clone, Debug)]
#[must_use]
pub struct TestTask {
    pub(super) app: App,
    pub(super) fakes: BTreeMap<String, Definition>,
    pub(super) decisions: BTreeMap<String, Decision>,
    pub(super) signals: BTreeMap<String, VecDeque<Value>>,
    pub(super) inputs: VecDeque<Value>,
    pub(super) started_at: SystemTime,
}

/// A scripted response to an approval request.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Decision {
    /// Runs the step.
    Approve,
    /// Runs the step with this input.
    Modify(Value),
    /// Rejects the step with this note.
    Reject(String),
    /// Lets the request expire.
    Expire,
}

/// The outcome of a task under test.
#[derive(Debug)]
#[non_exhaustive]
pub struct TaskRun<O> {
    /// The task's result.
    pub result: Result<O, TestError>,
    /// The attempts of steps and the starts of other tasks, in order.
    pub calls: Vec<TestedCall>,
    /// The time that was skipped.
    pub elapsed: Duration,
}

/// An attempt of a step, or the start of another task.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct TestedCall {
    /// The call's step ID.
    pub id: String,
    /// The name of the step or task.
    pub name: String,
    /// Its input.
    pub input: Value,
    /// The requests of the side effects that it recorded with [`Context::effect`], by name.
    pub effects: BTreeMap<String, Value>,
}

/// Why a task under test has no result.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum TestError {
    /// The task's code returned an error or panicked.
    #[error("the task failed: {0}")]
    Failed(HandlerError),
    /// This call exhausted its retries, or its handler is unknown.
    #[error("the task is blocked at {0}: {1}")]
    Blocked(String, String),
    /// These calls wait for something that the test did not script.
    #[error("the task waits for {0:?}; script a decision, signal or input")]
    Waiting(Vec<String>),
    /// On replay, the code omitted this call or changed its arguments.
    #[error("replay did not repeat the call {0}; keep the code deterministic, or use `patched`")]
    Mismatch(String),
    /// The name of a fake or decision matches no step that was defined or called.
    #[error("no step named `{0}` was defined or called; check the name of the fake or decision")]
    UnknownStep(String),
    /// A crash changed the task's result or calls.
    #[error("{0}")]
    Diverged(String),
}

impl TestTask {
    /// Creates a test that uses an app's steps and tasks.
    pub fn new(app: App) -> Self {
        let (fakes, decisions, signals, inputs) = Default::default();
        Self { app, fakes, decisions, signals, inputs, started_at: SystemTime::now() }
    }

    /// Replaces the step, closure or handler with this name.
    pub fn fake<I, O, F, Fut>(mut self, name: &str, body: F) -> Self
    where
        I: DeserializeOwned + Send + 'static,
        O: Serialize + Send + 'static,
        F: Fn(Context, I) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<O, HandlerError>> + Send + 'static,
    {
        self.fakes.insert(name.to_owned(), Definition::new::<I>(name.to_owned(), erase(body)));
        self
    }

    /// Decides the approvals of a step, such as `refund`, or of one call, such as `refund-2`.
    pub fn decide(mut self, step: &str, decision: Decision) -> Self {
        self.decisions.insert(step.to_owned(), decision);
        self
    }

    /// Queues a signal for the next wait with this name, whatever its key.
    pub fn signal(mut self, name: &str, payload: impl Into<Value>) -> Self {
        self.signals.entry(name.to_owned()).or_default().push_back(payload.into());
        self
    }

    /// Queues an answer for the next input request.
    pub fn input(mut self, answer: impl Into<Value>) -> Self {
        self.inputs.push_back(answer.into());
        self
    }

    /// Runs a task until it ends or cannot continue.
    pub async fn run<I: Serialize, O: DeserializeOwned>(
        &self,
        task: &Task<I, O>,
        input: I,
    ) -> TaskRun<O> {
        run_in(&World::new(self), &task.definition, &input).await.decoded()
    }

    /// Like [`TestTask::run`], and then runs the task again for each step boundary, crashing it
    /// there. The result is an error if any crash changes the result, the calls or their side
    /// effects. Fake the steps whose results vary.
    pub async fn run_with_crashes<I: Serialize, O: DeserializeOwned>(
        &self,
        task: &Task<I, O>,
        input: I,
    ) -> TaskRun<O> {
        let baseline = World::new(self);
        let expected = run_in(&baseline, &task.definition, &input).await;
        if matches!(expected.result, Err(TestError::UnknownStep(_))) {
            return expected.decoded();
        }
        let boundaries = lock(&baseline).boundaries;
        for boundary in 1..=boundaries {
            let world = World::new(self);
            lock(&world).crash_at = Some(boundary);
            lock(&world).values = lock(&baseline).values.clone();
            let actual = run_in(&world, &task.definition, &input).await;
            if let Some(error) = actual.difference(&expected, boundary) {
                return TaskRun {
                    result: Err(error),
                    calls: actual.calls,
                    elapsed: actual.elapsed,
                };
            }
        }
        expected.decoded()
    }
}

/// Runs a task and its continuations.
async fn run_in(world: &Mutex<World>, task: &Definition, input: impl Serialize) -> TaskRun<Value> {
    let (mut id, mut elapsed) = ("test".to_owned(), Duration::ZERO);
    let mut input = match task_input(&task.name, input) {
        Ok(input) => input,
        Err(error) => {
            let result = Err(TestError::Failed(error.into()));
            return TaskRun { result, calls: Vec::new(), elapsed };
        }
    };
    loop {
        let result;
        (result, elapsed) = MemoryTask::new(world, id, elapsed, true).run(task, input).await;
        let mut world = lock(world);
        let next = result.as_ref().ok().and_then(continuation);
        match next.and_then(|next| world.detached.remove_entry(next)) {
            Some(next) => (id, input) = next,
            None => {
                let result = world.unknown_name().map(TestError::UnknownStep).map_or(result, Err);
                return TaskRun { result, calls: std::mem::take(&mut world.calls), elapsed };
            }
        }
    }
}

impl TaskRun<Value> {
    fn decoded<O: DeserializeOwned>(self) -> TaskRun<O> {
        TaskRun { result: self.result.and_then(decode), calls: self.calls, elapsed: self.elapsed }
    }

    fn difference(&self, expected: &Self, boundary: usize) -> Option<TestError> {
        let change = match &self.result {
            Err(error @ TestError::Mismatch(_)) => return Some(error.clone()),
            result if *result != expected.result => {
                format!("result from {:?} to {result:?}", expected.result)
            }
            _ if self.digests() != expected.digests() => {
                format!("calls from {:?} to {:?}", expected.calls, self.calls)
            }
            _ => return None,
        };
        Some(TestError::Diverged(format!("a crash at boundary {boundary} changed the {change}")))
    }

    /// Ignores the order and IDs of calls, which may vary between parallel branches.
    fn digests(&self) -> Vec<String> {
        let digest =
            |it: &TestedCall| fingerprint(&it.name, &serde_json::json!([it.input, it.effects]));
        let mut digests: Vec<_> = self.calls.iter().map(digest).collect();
        digests.sort();
        digests
    }
}

pub(super) fn decode<O: DeserializeOwned>(output: Value) -> Result<O, TestError> {
    serde_path_to_error::deserialize(output).map_err(|error| TestError::Failed(error.into()))
}

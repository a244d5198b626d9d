//! The script of a test of a durable function, and its outcome.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::observer::Observations;
use super::run::{Variation, run};
use crate::functions::runtime::identity::fingerprint;
use crate::functions::{App, Definition, Task, task_input};
use crate::handler::{HandlerError, erase};
use crate::{Context, Error};

/// Runs a task on the real engine, in memory, so retries, budgets, limits and side effects behave
/// as in production. It needs the [`standfast` command](TestTask::binary).
///
/// Time skips ahead whenever the task has nothing else to do. Child tasks and continuations run
/// too, but detached tasks are only recorded.
#[derive(Clone, Debug)]
#[must_use]
pub struct TestTask {
    pub(super) app: App,
    pub(super) fakes: BTreeMap<String, Definition>,
    pub(super) decisions: BTreeMap<String, Decision>,
    pub(super) signals: BTreeMap<String, VecDeque<Value>>,
    pub(super) inputs: VecDeque<Value>,
    pub(super) started_at: SystemTime,
    pub(super) binary: PathBuf,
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
    /// Gives no answer, so that the request expires if it has a timeout.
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
    /// This call needs an operator, for example because it has exhausted its retries.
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
    /// The test server is missing, or has refused the task or a scripted answer.
    #[error("{0}")]
    Server(String),
}

impl From<Error> for TestError {
    fn from(error: Error) -> Self {
        Self::Server(format!("failed to {error}"))
    }
}

impl TestTask {
    /// Creates a test that uses an app's steps and tasks.
    pub fn new(app: App) -> Self {
        let (fakes, decisions, signals, inputs) = Default::default();
        let binary = std::env::var_os("STANDFAST_BINARY").filter(|path| !path.is_empty());
        let binary = binary.unwrap_or_else(|| "standfast".into()).into();
        Self { app, fakes, decisions, signals, inputs, started_at: SystemTime::now(), binary }
    }

    /// Sets the path of the `standfast` command. The default is `STANDFAST_BINARY`, or else the one
    /// on the `PATH`.
    pub fn binary(self, path: impl Into<PathBuf>) -> Self {
        Self { binary: path.into(), ..self }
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
        self.run_once(&task.definition, &input, Variation::default()).await.0.decoded()
    }

    /// Like [`TestTask::run`], and then runs the task again for each step boundary, crashing it
    /// there. The result is an error if any crash changes the result, the calls or their side
    /// effects. Fake the steps whose results vary.
    pub async fn run_with_crashes<I: Serialize, O: DeserializeOwned>(
        &self,
        task: &Task<I, O>,
        input: I,
    ) -> TaskRun<O> {
        let task = &task.definition;
        let (expected, baseline) = self.run_once(task, &input, Variation::default()).await;
        if matches!(expected.result, Err(TestError::UnknownStep(_) | TestError::Server(_))) {
            return expected.decoded();
        }
        for boundary in 1..=baseline.boundaries {
            let variation = Variation { crash_at: Some(boundary), values: baseline.values.clone() };
            let (actual, _) = self.run_once(task, &input, variation).await;
            if let Some(error) = actual.difference(&expected, boundary) {
                return TaskRun { result: Err(error), ..actual }.decoded();
            }
        }
        expected.decoded()
    }

    async fn run_once(
        &self,
        task: &Definition,
        input: impl Serialize,
        variation: Variation,
    ) -> (TaskRun<Value>, Observations) {
        let input = match task_input(&task.name, input) {
            Ok(input) => input,
            Err(error) => {
                let result = Err(TestError::Failed(error.into()));
                let run = TaskRun { result, calls: Vec::new(), elapsed: Duration::ZERO };
                return (run, Observations::default());
            }
        };
        let (mut run, seen) = run(self, task, &input, variation).await;
        if !matches!(run.result, Err(TestError::Server(_)))
            && let Some(name) = self.unknown_name(&task.name, &seen.names)
        {
            run.result = Err(TestError::UnknownStep(name.clone()));
        }
        (run, seen)
    }

    pub(super) fn defines(&self, name: &str) -> bool {
        [&self.app.steps, &self.app.tasks, &self.fakes].iter().any(|it| it.contains_key(name))
    }

    /// Returns the name of a fake or decision that matches nothing that was defined or called.
    fn unknown_name(&self, task: &str, called: &BTreeSet<String>) -> Option<&String> {
        let is_step = |name: &str| called.contains(name) || self.app.steps.contains_key(name);
        let is_task = |name: &str| name == task || self.app.tasks.contains_key(name);
        let is_call_id = |id: &str| {
            id.rsplit_once('-').is_some_and(|(name, n)| n.parse::<u32>().is_ok() && is_step(name))
        };
        let decided = self.decisions.keys().filter(|name| !is_call_id(name) && !is_task(name));
        self.fakes.keys().chain(decided).find(|name| !is_step(name))
    }
}

impl TaskRun<Value> {
    fn decoded<O: DeserializeOwned>(self) -> TaskRun<O> {
        TaskRun { result: self.result.and_then(decode), calls: self.calls, elapsed: self.elapsed }
    }

    fn difference(&self, expected: &Self, boundary: usize) -> Option<TestError> {
        let change = match &self.result {
            Err(error @ (TestError::Mismatch(_) | TestError::Server(_))) => {
                return Some(error.clone());
            }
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

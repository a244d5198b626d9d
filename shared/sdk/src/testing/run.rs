//! One run of a task: works while there is work, then gives a scripted answer, then skips time.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Mutex};
use std::time::{Duration, UNIX_EPOCH};

use serde::Deserialize;
use serde_json::{Value, json};
use standfast_protocol::children::ChildPage;
use standfast_protocol::functions::JournalPage;
use standfast_protocol::paths::{self, fill};
use standfast_protocol::results::{ResultStatus, TaskResult};
use standfast_protocol::steps::StepView;
use standfast_protocol::tasks::SubmitResponse;

use super::functions::{Decision, TaskRun, TestError, TestTask};
use super::observer::{CallId, FUNCTION_STEP, Observations, Observer};
use super::server::{Namespace, Request};
use crate::functions::Definition;
use crate::handler::ErasedHandler;
use crate::http::HttpClient;
use crate::worker::{ManualWorker, StepWrapper};
use crate::{Context, Error, lock};

#[derive(Deserialize)]
struct State {
    next_ms: Option<u64>,
    ready: Vec<ReadyStep>,
    holds: Vec<Hold>,
}

#[derive(Deserialize)]
struct ReadyStep {
    task: String,
    step: String,
    queue: String,
}

#[derive(Deserialize)]
struct Hold {
    task: String,
    step: Option<String>,
    reason: String,
    class: String,
    message: String,
    signal: Option<String>,
}

/// How a run differs from the first one.
#[derive(Default)]
pub(super) struct Variation {
    pub crash_at: Option<usize>,
    pub values: HashMap<CallId, Value>,
}

/// Runs a task and its continuations in a new namespace.
pub(super) async fn run(
    test: &TestTask,
    task: &Definition,
    input: &Value,
    variation: Variation,
) -> (TaskRun<Value>, Observations) {
    let start_ms =
        test.started_at.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
    let (result, mut seen) = match Run::start(test, task, start_ms, variation) {
        Ok(mut run) => {
            let result = run.finish(task, input).await;
            (result, std::mem::take(&mut *lock(&run.observer.seen)))
        }
        Err(error) => (Err(error.into()), Observations::default()),
    };
    let elapsed = Duration::from_millis(seen.now_ms.saturating_sub(start_ms));
    (TaskRun { result, calls: std::mem::take(&mut seen.calls), elapsed }, seen)
}

struct Run {
    /// The answers that are left.
    script: TestTask,
    observer: Arc<Observer>,
    worker: ManualWorker,
}

impl Run {
    fn start(
        test: &TestTask,
        task: &Definition,
        now_ms: u64,
        Variation { crash_at, values }: Variation,
    ) -> Result<Self, Error> {
        let namespace = Namespace::open(&test.binary, now_ms)?;
        let seen = Mutex::new(Observations::new(now_ms, values));
        let observer = Arc::new(Observer { namespace, crash_at, seen });
        let forwarding = Arc::clone(&observer);
        let http = HttpClient::with_responder(Arc::new(move |request| {
            forwarding.forward(Request::from_http(&request))?.into_http()
        }))?;
        let mut app = test.app.clone();
        app.tasks.insert(task.name.clone(), task.clone());
        let fakes = test.fakes.iter().filter(|(name, _)| !app.tasks.contains_key(*name));
        let fakes: BTreeMap<_, _> =
            fakes.map(|(name, it)| (name.clone(), it.body.clone())).collect();
        let wrapper = fake_and_record(fakes.clone(), Arc::clone(&observer));
        let worker = ManualWorker::start(http, app, fakes, wrapper)?;
        Ok(Self { script: test.clone(), observer, worker })
    }

    fn server(&self) -> &Namespace {
        &self.observer.namespace
    }

    async fn finish(&mut self, task: &Definition, input: &Value) -> Result<Value, TestError> {
        self.worker.announce().await?;
        let mut plan = Value::Object(task.fields.clone());
        (plan["function"], plan["input"]) = (task.name.as_str().into(), input.clone());
        let SubmitResponse { id, .. } = self.server().post(paths::TASKS, plan)?;
        let result_path = format!("{}?follow=true", fill(paths::RESULT, &[&id]));
        loop {
            let state = self.work().await?;
            let result: TaskResult = self.server().get(&result_path)?;
            if result.status != ResultStatus::Pending {
                return self.outcome(result);
            }
            if self.answer_oldest(&state.holds)? {
                continue;
            }
            let Some(now_ms) = state.next_ms else { return Err(self.stall(&result.task, state)?) };
            self.server().post::<State>("/test/clock", json!({ "now_ms": now_ms }))?;
            lock(&self.observer.seen).now_ms = now_ms;
            self.worker.announce().await?;
        }
    }

    /// Runs attempts, one at a time, until none can be claimed.
    async fn work(&self) -> Result<State, Error> {
        let mut is_idle = false;
        loop {
            // A claim that starts nothing may still hold a step, so the state is read after it.
            let state: State = self.server().get("/test/state")?;
            let queues: BTreeSet<_> = state.ready.iter().map(|it| it.queue.clone()).collect();
            if is_idle || queues.is_empty() {
                return Ok(state);
            }
            let queues = Vec::from_iter(queues);
            is_idle = true;
            while self.worker.run_next(&queues).await? {
                self.cancel_detached()?;
                is_idle = false;
            }
        }
    }

    /// Keeps detached tasks from running. Their starter cannot observe that.
    fn cancel_detached(&self) -> Result<(), Error> {
        let calls = std::mem::take(&mut lock(&self.observer.seen).detached);
        for (task, call) in calls {
            let page: ChildPage = self.server().get(&fill(paths::CHILDREN, &[&task, &call]))?;
            for child in page.children {
                self.server().post::<Value>(&fill(paths::STOP, &[&child.id]), json!({}))?;
            }
        }
        Ok(())
    }

    /// Answers the first call that the script has an answer for, and returns whether there was one.
    fn answer_oldest(&mut self, holds: &[Hold]) -> Result<bool, Error> {
        let waits = holds.iter().filter_map(|it| Some(((it.task.clone(), it.step.clone()?), it)));
        let mut waits: Vec<(CallId, &Hold)> = waits.collect();
        waits.sort_by_cached_key(|(call, _)| lock(&self.observer.seen).order.get(call).copied());
        for (call, hold) in waits {
            if let Some(mut answer) = self.take_answer(&call, hold)? {
                (answer["task"], answer["step"]) = (call.0.into(), call.1.into());
                return self.server().post("/test/answers", answer).map(|()| true);
            }
        }
        Ok(false)
    }

    fn take_answer(&mut self, (task, step): &CallId, hold: &Hold) -> Result<Option<Value>, Error> {
        let answer = |kind: &str, input: Value| json!({ "answer": kind, "input": input });
        Ok(match (hold.reason.as_str(), &hold.signal) {
            ("signal", Some(name)) => {
                let payload = self.script.signals.get_mut(name).and_then(|it| it.pop_front());
                payload.map(|payload| answer("signal", payload))
            }
            ("input", _) => self.script.inputs.pop_front().map(|input| answer("respond", input)),
            ("approval", _) => {
                let (name, decisions) = (self.handler(task, step)?, &self.script.decisions);
                match decisions.get(step).or(decisions.get(&name)) {
                    Some(Decision::Approve) => Some(json!({ "answer": "approve" })),
                    Some(Decision::Modify(input)) => Some(answer("modify", input.clone())),
                    Some(Decision::Reject(note)) => {
                        Some(json!({ "answer": "reject", "note": note }))
                    }
                    Some(Decision::Expire) | None => None,
                }
            }
            _ => None,
        })
    }

    fn handler(&self, task: &str, step: &str) -> Result<String, Error> {
        self.server().get(&fill(paths::STEP, &[task, step])).map(|step: StepView| step.uses)
    }

    fn outcome(&self, result: TaskResult) -> Result<Value, TestError> {
        let Some(error) = result.error else { return Ok(result.output) };
        let mut seen = lock(&self.observer.seen);
        let step = error.step.unwrap_or_else(|| FUNCTION_STEP.to_owned());
        if error.reason.as_deref() == Some("replay_mismatch") {
            return Err(TestError::Mismatch(seen.mismatch.take().unwrap_or(step)));
        }
        let is_own = step == FUNCTION_STEP && error.task.is_none_or(|task| task == result.task);
        Err(match seen.errors.remove(&result.task).filter(|_| is_own) {
            Some(error) => TestError::Failed(error),
            None => TestError::Blocked(step, error.message),
        })
    }

    /// Explains why a pending task cannot continue.
    fn stall(&self, task: &str, state: State) -> Result<TestError, Error> {
        if let Some(hold) = state.holds.into_iter().find(|it| it.class == "blocked") {
            let step = hold.step.unwrap_or_else(|| FUNCTION_STEP.to_owned());
            return Ok(TestError::Blocked(step, hold.message));
        }
        for ReadyStep { task, step, .. } in state.ready {
            let name = self.handler(&task, &step)?;
            if !self.script.defines(&name) {
                return Ok(TestError::Blocked(
                    step,
                    format!("add `{name}` to the app, or fake it"),
                ));
            }
        }
        let journal: JournalPage =
            self.server().get(&fill(paths::JOURNAL, &[task, FUNCTION_STEP]))?;
        Ok(TestError::Waiting(journal.open))
    }
}

fn fake_and_record(fakes: BTreeMap<String, ErasedHandler>, observer: Arc<Observer>) -> StepWrapper {
    let fakes = Arc::new(fakes);
    Arc::new(move |real| {
        let (fakes, observer) = (Arc::clone(&fakes), Arc::clone(&observer));
        Arc::new(move |context: Context, input| {
            let body = Arc::clone(fakes.get(&context.claim().handler).unwrap_or(&real));
            let observer = Arc::clone(&observer);
            // The worker polls this only if the handler is to run.
            Box::pin(async move {
                observer.record_attempt(&context, &input);
                body(context, input).await
            })
        })
    })
}

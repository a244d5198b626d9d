//! Sits between the worker and the test server. It records calls, supplies values and crashes.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Mutex;
use std::time::{Duration, UNIX_EPOCH};

use serde_json::{Value, json};
use standfast_protocol::claims::Outcome;
use standfast_protocol::completions::Completion;
use standfast_protocol::effects::{IntentRequest, IntentResponse};
use standfast_protocol::functions::{
    CallKind, FunctionCall, FunctionStatus, SyncRequest, SyncResponse,
};
use standfast_protocol::paths::{self, fill};

use super::functions::TestedCall;
use super::server::{Namespace, Request, Response};
use crate::functions::format_time;
use crate::functions::runtime::ended;
use crate::functions::runtime::identity::fingerprint;
use crate::{Context, Error, HandlerError, lock};

/// The step of a function that is started by name.
pub(super) const FUNCTION_STEP: &str = "main";

/// A task's ID and the ID of one of its calls.
pub(super) type CallId = (String, String);

/// What has happened in one run.
#[derive(Default)]
pub(super) struct Observations {
    /// The namespace's time.
    pub now_ms: u64,
    pub calls: Vec<TestedCall>,
    /// The position of each attempt in `calls`, by its call and number.
    attempts: HashMap<(CallId, u32), usize>,
    /// The order in which the code made its calls.
    pub order: HashMap<CallId, usize>,
    /// The IDs and handlers of all calls, including those that never ran.
    pub names: BTreeSet<String>,
    /// The recorded values, so that another run can repeat the random ones.
    pub values: HashMap<CallId, Value>,
    /// The calls of detached tasks that have not been cancelled yet.
    pub detached: Vec<CallId>,
    /// The last error of each task's own code.
    pub errors: HashMap<String, HandlerError>,
    /// The call that the last failed replay reported.
    pub mismatch: Option<String>,
    /// The number of syncs so far. There is one before and one after every call.
    pub boundaries: usize,
}

pub(super) struct Observer {
    pub namespace: Namespace,
    pub crash_at: Option<usize>,
    pub seen: Mutex<Observations>,
}

impl Observer {
    pub fn record_attempt(&self, context: &Context, input: &Value) {
        let mut seen = lock(&self.seen);
        let call = (context.task().to_owned(), context.step().to_owned());
        let position = seen.calls.len();
        seen.attempts.insert((call, context.attempt()), position);
        seen.record(context.step(), &context.claim().handler, input);
    }

    /// Passes on a request of the worker.
    pub fn forward(&self, request: Request) -> Result<Response, Error> {
        let path = request.path.clone();
        match path.split('/').collect::<Vec<_>>()[..] {
            [_, _, "claims", task, step, "sync"] => self.sync(task, step, request),
            [_, _, "claims", task, step, "effects", name] => {
                self.intend((task.to_owned(), step.to_owned()), name, &request)
            }
            [_, _, "claims", task, FUNCTION_STEP, "complete"] => self.complete(task, &request),
            _ => self.namespace.send(&request),
        }
    }

    fn sync(&self, task: &str, step: &str, mut request: Request) -> Result<Response, Error> {
        let mut sync: SyncRequest = serde_json::from_slice(&request.body)?;
        let mut seen = lock(&self.seen);
        seen.boundaries += 1;
        if self.crash_at == Some(seen.boundaries) {
            return self.crash(task, step, &sync);
        }
        for call in sync.calls.iter_mut().filter(|call| call.kind == CallKind::Value) {
            call.step["args"] = seen.value(task, call);
        }
        request.body = serde_json::to_vec(&sync)?;
        let response = self.namespace.send(&request)?;
        if response.status == 200 {
            sync.calls.iter().for_each(|call| seen.add(task, call));
            let SyncResponse { status, .. } = serde_json::from_slice(&response.body)?;
            if status == FunctionStatus::Ended {
                let sent = sync.calls.first().map(|call| text(&call.step["id"]).to_owned());
                seen.mismatch = sync.missing.or(sent);
            }
        }
        Ok(response)
    }

    /// Loses a function's memory. Its attempt is handed back, because a retry delay would change
    /// the times that the runs of a crash test compare.
    fn crash(&self, task: &str, step: &str, sync: &SyncRequest) -> Result<Response, Error> {
        let holder = json!({ "worker": sync.worker, "attempt": sync.attempt, "epoch": sync.epoch });
        self.namespace.post::<Value>(&fill(paths::HAND_BACK, &[task, step]), holder)?;
        Response::ok(&ended())
    }

    fn intend(&self, call: CallId, name: &str, request: &Request) -> Result<Response, Error> {
        let intent: IntentRequest = serde_json::from_slice(&request.body)?;
        let response = self.namespace.send(request)?;
        let mut seen = lock(&self.seen);
        // A declared effect precedes its handler, so it finds no attempt.
        if let Ok(IntentResponse::Send { .. }) = serde_json::from_slice(&response.body)
            && let Some(&position) = seen.attempts.get(&(call, intent.attempt))
        {
            let effects = &mut seen.calls[position].effects;
            effects.insert(name.to_owned(), intent.request.unwrap_or_default());
        }
        Ok(response)
    }

    fn complete(&self, task: &str, request: &Request) -> Result<Response, Error> {
        let Completion { outcome, .. } = serde_json::from_slice(&request.body)?;
        if let Outcome::Failed { class, message, output, .. } = outcome {
            let error = HandlerError::new(class, message).with_output(output);
            lock(&self.seen).errors.insert(task.to_owned(), error);
        }
        self.namespace.send(request)
    }
}

impl Observations {
    pub fn new(now_ms: u64, values: HashMap<CallId, Value>) -> Self {
        Self { now_ms, values, ..Self::default() }
    }

    /// Returns the namespace's time for `now`, and otherwise the call's first value in any run.
    fn value(&mut self, task: &str, call: &FunctionCall) -> Value {
        if call.fingerprint == fingerprint("value:now", &Value::Null) {
            return format_time(UNIX_EPOCH + Duration::from_millis(self.now_ms)).ok().into();
        }
        let id = (task.to_owned(), text(&call.step["id"]).to_owned());
        self.values.entry(id).or_insert_with(|| call.step["args"].clone()).clone()
    }

    fn add(&mut self, task: &str, call: &FunctionCall) {
        let (step, position) = (&call.step, self.order.len());
        let id = (task.to_owned(), text(&step["id"]).to_owned());
        if *self.order.entry(id.clone()).or_insert(position) != position {
            return;
        }
        self.names.extend([id.1.clone(), text(&step["uses"]).to_owned()]);
        if step["uses"] == "task" {
            self.record(&id.1, text(&step["with"]["plan"]["function"]), &step["args"]["input"]);
            if step["join"] == "none" && call.kind != CallKind::Continue {
                self.detached.push(id);
            }
        }
    }

    fn record(&mut self, id: &str, name: &str, input: &Value) {
        let (id, name, input) = (id.to_owned(), name.to_owned(), input.clone());
        self.calls.push(TestedCall { id, name, input, effects: BTreeMap::new() });
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

//! Acts as the server and the workers for a function under test.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Mutex;
use std::time::Duration;

use futures::future::BoxFuture;
use serde_json::{Value, json};
use standfast_protocol::claims::{Claim, FailureClass};
use standfast_protocol::functions::{CallStatus, FunctionStatus, SyncRequest, SyncResponse};

use super::TestAttempt;
use super::functions::{TestError, TestTask, TestedCall};
use super::memory_journal::{CallState, MemoryJournal, entry, text};
use crate::functions::Definition;
use crate::functions::runtime::identity::fingerprint;
use crate::functions::runtime::{Exit, Host, StoredOutput, drive, ended};
use crate::handler::{ErasedHandler, HandlerError};
use crate::lock;

/// The server's default for `retry.max_attempts`.
const ATTEMPTS_DEFAULT: u64 = 3;

/// The state that all tasks of one test run share.
pub(super) struct World {
    pub script: TestTask,
    pub calls: Vec<TestedCall>,
    /// The IDs and handlers of all calls, including those that never ran.
    pub called: BTreeSet<String>,
    /// Random values by task and call, so that another run can repeat them.
    pub values: HashMap<String, Value>,
    /// The inputs of detached tasks by ID.
    pub detached: HashMap<String, Value>,
    /// The number of syncs so far. There is one before and one after every call.
    pub boundaries: usize,
    pub crash_at: Option<usize>,
}

impl World {
    pub fn new(script: &TestTask) -> Mutex<Self> {
        let (script, (calls, called, values, detached)) = (script.clone(), Default::default());
        Mutex::new(Self { script, calls, called, values, detached, boundaries: 0, crash_at: None })
    }

    /// Returns the name of a fake or decision that matches no step that was defined or called.
    pub fn unknown_name(&self) -> Option<String> {
        let is_known =
            |name: &str| self.called.contains(name) || self.script.app.steps.contains_key(name);
        let is_call_id = |id: &str| {
            id.rsplit_once('-').is_some_and(|(name, n)| n.parse::<u32>().is_ok() && is_known(name))
        };
        let decided = self.script.decisions.keys().filter(|name| !is_call_id(name.as_str()));
        self.script.fakes.keys().chain(decided).find(|name| !is_known(name.as_str())).cloned()
    }
}

pub(super) struct MemoryTask<'a> {
    world: &'a Mutex<World>,
    id: String,
    is_root: bool,
    journal: Mutex<MemoryJournal>,
}

impl<'a> MemoryTask<'a> {
    pub fn new(world: &'a Mutex<World>, id: String, clock: Duration, is_root: bool) -> Self {
        let journal = Mutex::new(MemoryJournal { clock, ..MemoryJournal::default() });
        Self { world, id, is_root, journal }
    }

    /// Returns the task's result and the time at which it ended.
    pub fn run(
        self,
        definition: &'a Definition,
        input: Value,
    ) -> BoxFuture<'a, (Result<Value, TestError>, Duration)> {
        Box::pin(async move {
            let (mut cached, mut attempt) = (None, 0);
            let result = loop {
                attempt += 1;
                let context = TestAttempt::of(&self.id, "main", attempt, input.clone()).context();
                match drive(&self, definition, &context, cached.take()).await {
                    (Exit::Returned(result), _) => break result.map_err(TestError::Failed),
                    (Exit::Suspended, execution) => {
                        cached = Some(execution);
                        self.run_queued().await;
                    }
                    (Exit::Ended | Exit::HandedOver, _) => {}
                }
                if let Some(error) = lock(&self.journal).error.take() {
                    break Err(error);
                }
            };
            (result, lock(&self.journal).clock)
        })
    }

    /// Runs the calls that other workers would run. If none of them settles, time passes.
    async fn run_queued(&self) {
        let open = lock(&self.journal).open.clone();
        for id in &open {
            let Some(mut input) = lock(&self.journal).claim(id) else { continue };
            let step = self.step(id);
            match (text(&step["uses"]), self.handler(text(&step["uses"]))) {
                ("task", _) => self.run_child(id, &step, input["input"].take()).await,
                (_, Some(body)) => self.run_step(id, input, body).await,
                (name, None) => self.block(id, format!("add or fake the step `{name}`")),
            }
        }
        let mut journal = lock(&self.journal);
        if journal.open.len() == open.len() {
            journal.skip_time();
        }
    }

    async fn run_child(&self, id: &str, step: &Value, input: Value) {
        let name = text(&step["with"]["plan"]["function"]);
        let task = format!("test-{}", fingerprint(&self.id, &id.into()));
        let (mut child, mut clock) = (json!({ "task": task }), lock(&self.journal).clock);
        self.record(id, name, &input, BTreeMap::new());
        if step["join"] == "none" {
            lock(self.world).detached.insert(task, input);
        } else {
            let Some(definition) = lock(self.world).script.app.tasks.get(name).cloned() else {
                return self.block(id, format!("add the task `{name}` to the app"));
            };
            let result;
            (result, clock) = MemoryTask::new(self.world, task.clone(), clock, false)
                .run(&definition, input)
                .await;
            match result {
                Ok(output) => child["output"] = output,
                Err(TestError::Failed(error)) => {
                    let mut failed = entry(CallStatus::Failed, Value::Null);
                    failed.class = Some("permanent".to_owned());
                    failed.message = Some(format!("task {task}, 1 of 1, failed: {error}"));
                    return lock(&self.journal).set_state(id, CallState::Due(clock, failed));
                }
                Err(TestError::Waiting(_)) => {
                    return lock(&self.journal).set_state(id, CallState::Idle);
                }
                Err(error) => lock(&self.journal).error = Some(error),
            }
        }
        let entry = entry(CallStatus::Succeeded, json!({ "results": [child] }));
        lock(&self.journal).set_state(id, CallState::Due(clock, entry));
    }

    async fn run_step(&self, id: &str, input: Value, body: ErasedHandler) {
        let step = self.step(id);
        let name = text(&step["uses"]);
        let body = lock(self.world).script.fakes.get(name).map_or(body, |fake| fake.body.clone());
        let attempts = step["retry"]["max_attempts"].as_u64().unwrap_or(ATTEMPTS_DEFAULT);
        let is_repeatable = match text(&step["effect"]["class"]) {
            "" => step["approval"].is_null(),
            class => ["none", "idempotent"].contains(&class),
        };
        let mut attempt = TestAttempt::of(&self.id, id, 1, Value::Null);
        let error = loop {
            let result = body(attempt.context(), input.clone()).await;
            self.record(id, name, &input, attempt.api.take_sent_effects());
            let error = match result {
                Ok(output) => {
                    return lock(&self.journal).settle(id, *entry(CallStatus::Succeeded, output));
                }
                Err(error) => error,
            };
            let is_last = u64::from(attempt.claim.attempt) >= attempts;
            if !is_repeatable && error.effect_result().is_none() {
                return self.block(id, format!("its side effect is uncertain: {error}"));
            } else if error.class() == FailureClass::Permanent
                || (is_last && step["on_failure"] == "continue")
            {
                break error;
            } else if is_last {
                return self.block(id, error.to_string());
            }
            attempt.claim.attempt += 1;
        };
        let mut entry = entry(CallStatus::Failed, Value::Null);
        entry.class = json!(error.class()).as_str().map(str::to_owned);
        (entry.message, entry.error) = (Some(error.to_string()), Some(error.details()));
        lock(&self.journal).settle(id, *entry);
    }

    fn step(&self, id: &str) -> Value {
        lock(&self.journal).calls[id].sent.step.clone()
    }

    fn record(&self, id: &str, name: &str, input: &Value, effects: BTreeMap<String, Value>) {
        let (id, name, input) = (id.to_owned(), name.to_owned(), input.clone());
        lock(self.world).calls.push(TestedCall { id, name, input, effects });
    }

    fn block(&self, id: &str, message: String) {
        lock(&self.journal).error = Some(TestError::Blocked(id.to_owned(), message));
    }

    fn respond(&self, request: SyncRequest) -> SyncResponse {
        let (mut world, mut journal) = (lock(self.world), lock(&self.journal));
        world.boundaries += 1;
        if world.crash_at == Some(world.boundaries) {
            return ended();
        }
        request.calls.into_iter().for_each(|call| journal.add(&self.id, call, &mut world));
        let cancel = if request.close { journal.open.clone() } else { request.cancel };
        cancel.iter().for_each(|id| journal.cancel(id));
        if let Some(id) = request.missing {
            journal.error = Some(TestError::Mismatch(id));
        }
        if journal.error.is_some() {
            return ended();
        }
        let mut response = SyncResponse::default();
        for id in request.start {
            let attempt = journal.claim(&id).map(|input| TestAttempt::of(&self.id, &id, 1, input));
            response.claims.extend(attempt.map(|attempt| attempt.claim));
        }
        response.entries = journal.entries[request.from as usize..].to_vec();
        (response.open, response.is_root) = (journal.open.clone(), self.is_root);
        if request.suspend && response.entries.is_empty() && !journal.has_ready_closure() {
            response.status = FunctionStatus::Suspended;
        }
        response
    }
}

impl Host for MemoryTask<'_> {
    fn handler(&self, name: &str) -> Option<ErasedHandler> {
        let script = &lock(self.world).script;
        script.fakes.get(name).or(script.app.steps.get(name)).map(|step| step.body.clone())
    }

    fn sync(&self, request: SyncRequest) -> BoxFuture<'_, Result<SyncResponse, HandlerError>> {
        Box::pin(std::future::ready(Ok(self.respond(request))))
    }

    fn run_call(&self, claim: Claim, body: ErasedHandler) -> BoxFuture<'_, Option<StoredOutput>> {
        Box::pin(async move {
            self.run_step(&claim.step, claim.input, body).await;
            None
        })
    }
}

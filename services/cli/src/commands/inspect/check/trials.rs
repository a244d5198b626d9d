//! Dispatches the open functions to the worker, and collects the results of their replays.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use standfast_api::stand_in::{FunctionId, Replays};
use standfast_domain::commit::batch::trial::TIME_MAX;
use standfast_protocol::builds::{OpenFunction, ReplayRequest, ReplayResponse};
use standfast_protocol::claims::Claim;
use standfast_protocol::functions::{FunctionStatus, SyncRequest, SyncResponse};
use standfast_protocol::workers::{Announcement, WorkerView};
use standfast_sdk::{Client, Error};
use tokio::time::{Instant, sleep};

use super::report::Report;
use crate::failure::CliError;

/// How long the worker may take to connect, which may include a compilation.
const START_MAX: Duration = Duration::from_secs(120);
/// How long a command that starts several workers has for the next one, if functions are left over.
const NEXT_WORKER_WAIT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How often a function is replayed if its task changes in the meantime.
const TRIES_MAX: u32 = 3;
/// SDKs assume that attempt 1 has no journal.
const FIRST_ATTEMPT: u32 = 2;

/// The replays of one check.
pub struct Trials {
    client: Client,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// By queue and name, the functions that wait for the worker, each with its attempt number.
    pending: BTreeMap<(String, String), Vec<(OpenFunction, u32)>>,
    running: BTreeMap<FunctionId, Trial>,
    workers: BTreeMap<String, Announcement>,
    last_connected: Option<Instant>,
    report: Report,
    failure: Option<CliError>,
}

struct Trial {
    function: OpenFunction,
    attempt: u32,
    request: ReplayRequest,
    /// The task's version at the first response.
    version: Option<u64>,
    started: Instant,
}

fn defines(worker: &Announcement, (queue, name): &(String, String)) -> bool {
    worker.queues.contains(queue) && worker.handlers.iter().any(|it| it.name == *name)
}

/// Returns true for a request that later ones do not depend on.
fn only_reads(request: &SyncRequest) -> bool {
    request.calls.is_empty() && request.cancel.is_empty() && request.changed.is_empty()
}

impl Trials {
    pub fn new(client: Client, functions: Vec<OpenFunction>) -> Self {
        let mut state = State::default();
        for function in functions {
            match function.pinned {
                true => state.report.add_pinned(&function),
                false => state.enqueue(function, FIRST_ATTEMPT),
            }
        }
        Self { client, state: Mutex::new(state) }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends a trial to the server after `update`. Returns the response while it is undecided.
    async fn advance(
        &self,
        id: &FunctionId,
        attempt: u32,
        update: impl FnOnce(&mut ReplayRequest),
    ) -> Option<ReplayResponse> {
        let request = {
            let mut state = self.state();
            let trial = state.running.get_mut(id).filter(|it| it.attempt == attempt)?;
            update(&mut trial.request);
            trial.request.clone()
        };
        let response = self.client.try_replay(&id.0, &id.1, &request).await;
        self.state().record(id, response)
    }

    /// Returns once the workers have replayed all the functions that they define.
    pub async fn finished(&self) -> Result<(), CliError> {
        let started = Instant::now();
        loop {
            sleep(POLL_INTERVAL).await;
            let mut state = self.state();
            if let Some(failure) = state.failure.take() {
                return Err(failure);
            }
            if let Some(trial) =
                state.running.values().find(|it| it.started.elapsed() > TIME_MAX.to_std())
            {
                let task = &trial.function.task;
                return Err(CliError::new(format!(
                    "the replay of task {task} has not ended within {TIME_MAX}"
                )));
            }
            match state.last_connected {
                None if started.elapsed() > START_MAX => {
                    return Err(CliError::new("the command has started no worker")
                        .and("it must run your app's worker, as with `app.run()`"));
                }
                Some(at)
                    if state.is_idle()
                        && (state.pending.is_empty() || at.elapsed() > NEXT_WORKER_WAIT) =>
                {
                    return Ok(());
                }
                _ => {}
            }
        }
    }

    /// Completes the report with the functions that the code does not define.
    pub fn report(&self, online: &[WorkerView]) -> Report {
        let State { pending, workers, mut report, .. } = std::mem::take(&mut *self.state());
        let own = workers.values().flat_map(|it| &it.handlers).map(|it| &it.name);
        // A release may rename all functions, so a shared step also identifies the application.
        let own = BTreeSet::from_iter(own);
        for ((queue, name), functions) in pending {
            let is_served = workers.values().any(|it| it.queues.contains(&queue));
            let is_other_app = online.iter().any(|it| {
                it.queues.contains(&queue)
                    && it.handlers.contains(&name)
                    && !it.handlers.iter().any(|name| own.contains(name))
            });
            for (function, _) in functions {
                match is_served && !is_other_app {
                    true => report.add_undefined(function),
                    false => report.add_skipped(&function),
                }
            }
        }
        report.complete()
    }
}

#[async_trait]
impl Replays for Trials {
    fn add_worker(&self, worker: Announcement) {
        let mut state = self.state();
        if state.workers.insert(worker.worker.clone(), worker).is_none() {
            state.last_connected = Some(Instant::now());
        }
    }

    async fn start_next(&self, worker: &str) -> Option<Claim> {
        loop {
            let (id, attempt) = self.state().take_next(worker)?;
            if let Some(claim) = self.advance(&id, attempt, |_| {}).await.and_then(|it| it.claim) {
                return Some(Claim {
                    attempt,
                    workspace: None,
                    heartbeat_timeout_ms: None,
                    ..claim
                });
            }
        }
    }

    async fn sync(&self, id: &FunctionId, sent: SyncRequest) -> SyncResponse {
        let attempt = sent.attempt;
        let add = |all: &mut ReplayRequest| {
            all.requests.retain(|earlier| !only_reads(earlier));
            all.requests.push(sent);
        };
        self.advance(id, attempt, add).await.and_then(|it| it.response).unwrap_or_else(|| {
            let mut ended = SyncResponse::default();
            ended.status = FunctionStatus::Ended;
            ended
        })
    }

    async fn complete(&self, id: &FunctionId, attempt: u32, error: Option<String>) {
        self.advance(id, attempt, |all| (all.returned, all.error) = (error.is_none(), error)).await;
    }
}

impl State {
    fn enqueue(&mut self, function: OpenFunction, attempt: u32) {
        let key = (function.queue.clone(), function.function.clone());
        self.pending.entry(key).or_default().push((function, attempt));
    }

    fn is_idle(&self) -> bool {
        let is_defined = |key| self.workers.values().any(|worker| defines(worker, key));
        self.running.is_empty() && !self.pending.keys().any(is_defined)
    }

    fn take_next(&mut self, worker: &str) -> Option<(FunctionId, u32)> {
        let worker = self.workers.get(worker).filter(|it| !it.leaving)?;
        let (_, functions) = self.pending.iter_mut().find(|(key, _)| defines(worker, key))?;
        let (function, attempt) = functions.pop()?;
        self.pending.retain(|_, functions| !functions.is_empty());
        let mut request = ReplayRequest::default();
        request.build.clone_from(&worker.build);
        let id = (function.task.clone(), function.step.clone());
        let trial = Trial { function, attempt, request, version: None, started: Instant::now() };
        self.running.insert(id.clone(), trial);
        Some((id, attempt))
    }

    fn record(
        &mut self,
        id: &FunctionId,
        response: Result<ReplayResponse, Error>,
    ) -> Option<ReplayResponse> {
        let mut trial = self.running.remove(id)?;
        let response = match response {
            Ok(response) => response,
            Err(Error::Problem(problem)) if problem.status == 404 => return None,
            // A real attempt would fail in the same way.
            Err(Error::Problem(problem)) if problem.status == 422 => {
                self.report.add(
                    trial.function,
                    None,
                    format!("makes an invalid call: {}", problem.detail),
                );
                return None;
            }
            Err(error) => {
                self.failure = Some(CliError::from(error).about(&id.0));
                return None;
            }
        };
        let has_changed = *trial.version.get_or_insert(response.version) != response.version;
        match (response.verdict.as_str(), &response.mismatch) {
            ("undecided", _) => {
                self.running.insert(id.clone(), trial);
                return Some(response);
            }
            (_, Some(_)) if has_changed && trial.attempt + 1 < FIRST_ATTEMPT + TRIES_MAX => {
                self.enqueue(trial.function, trial.attempt + 1)
            }
            (_, Some(found)) => {
                self.report.add(trial.function, Some(found.call.clone()), found.problem.clone())
            }
            ("compatible", None) => {
                let changed = trial.request.requests.iter().flat_map(|it| &it.changed);
                self.report.add_compatible(&trial.function, changed.map(|it| &it.step));
            }
            (_, None) => {}
        }
        None
    }
}

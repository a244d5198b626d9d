//! Scripted handlers, and the independent log of their starts that the oracle checks.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use standfast_domain::amounts::{Amounts, USD};
use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::state::outcome::Artifact;
use standfast_domain::state::record::EffectClass;
use standfast_engine::blobs::BlobStore;
use standfast_engine::dispatch::claims::ClaimService;
use standfast_worker::handlers::{
    Handler, HandlerFailure, HandlerFailureClass, HandlerJob, HandlerReport, HandlerSuccess,
    InputFault, LogSource, SendOutcome,
};
use standfast_worker::{AttemptDirectories, FilesError};

use crate::effects::{self, ConfirmedSend, NamedEffect};
use crate::process::SimulatedProcess;
use crate::trace::pause;

/// The name by which plans use the simulated handler.
pub const SCRIPTED_HANDLER: &str = "play";

/// Every start whose number is a multiple of this sets the task's result to that number.
pub const RESULT_EVERY: usize = 3;

/// What a handler does in one start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScriptedAction {
    pub kind: ScriptedOutcome,
    /// How long it takes.
    pub ms: u64,
}

/// The ways in which a start goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ScriptedOutcome {
    Succeeds,
    /// Succeeds and adds a step.
    Adds,
    FailsRetryable,
    FailsPermanent,
    FailsRateLimited,
    /// Goes on until it is told to end or its time is over.
    Hangs,
    /// Does not hear that it is to end.
    Deaf,
    Panics,
}

impl ScriptedOutcome {
    /// True if a start that goes so comes to the point of sending something.
    fn sends(self, number: usize) -> bool {
        match self {
            Self::Succeeds | Self::Adds | Self::Deaf => true,
            Self::Hangs => false,
            Self::FailsRetryable | Self::FailsPermanent | Self::FailsRateLimited | Self::Panics => {
                number.is_multiple_of(2)
            }
        }
    }
}

/// One start of a handler.
#[derive(Clone, Debug)]
pub struct HandlerStart {
    /// When, as a line of the trace.
    pub moment: u64,
    /// Since the world began.
    pub at: Duration,
    pub task: String,
    pub step: String,
    pub attempt: u32,
    pub round: u32,
    pub process: String,
    /// True if its process stood still between the product's last look and this start, or its
    /// clock had stood still before: nothing could have told it that its claim was gone.
    pub unaware: bool,
    /// What it saw of the steps it needs.
    pub seen: Value,
    /// What it gave, if it came to its end and succeeded.
    pub output: Option<Value>,
}

/// What handlers have done.
#[derive(Default)]
pub struct HandlerStartLog {
    starts: Mutex<Vec<HandlerStart>>,
}

impl HandlerStartLog {
    /// Registers a start; gives its number and what it is to do.
    fn record_start(
        &self,
        process: &SimulatedProcess,
        job: &HandlerJob,
        unaware: bool,
    ) -> (usize, ScriptedAction) {
        let mut starts = self.starts.lock().unwrap();
        let same = |start: &&HandlerStart| start.task == job.task && start.step == job.step;
        let nth = starts.iter().filter(same).count();
        let script: Vec<ScriptedAction> =
            serde_json::from_value(job.input["acts"].clone()).unwrap();
        let act = script[nth.min(script.len() - 1)].clone();
        let (step, attempt, round) = (&job.step, job.attempt, job.round);
        let moment = process.world.trace.record(
            &process.name,
            format_args!("start {}/{step} attempt {attempt} round {round}: {act:?}", job.task),
        );
        starts.push(HandlerStart {
            moment,
            at: process.world.trace.elapsed(),
            task: job.task.clone(),
            step: job.step.clone(),
            attempt: job.attempt,
            round: job.round,
            process: process.name.clone(),
            unaware,
            seen: job.input["seen"].clone(),
            output: None,
        });
        (starts.len() - 1, act)
    }

    fn record_output(&self, number: usize, output: Value) {
        self.starts.lock().unwrap()[number].output = Some(output);
    }

    pub fn starts(&self) -> Vec<HandlerStart> {
        self.starts.lock().unwrap().clone()
    }
}

/// The handler of all steps: does what the step's `acts` say, one a start.
pub struct ScriptedHandler {
    process: Arc<SimulatedProcess>,
    claims: OnceLock<Arc<ClaimService>>,
}

impl ScriptedHandler {
    pub fn new(process: &Arc<SimulatedProcess>) -> Self {
        Self { process: process.clone(), claims: OnceLock::new() }
    }

    /// Lets it record effects under names of its own, as a worker outside does.
    pub fn connect_claims(&self, claims: &Arc<ClaimService>) {
        let _ = self.claims.set(claims.clone()); // once for each
    }
}

#[async_trait]
impl Handler for ScriptedHandler {
    fn name(&self) -> &str {
        SCRIPTED_HANDLER
    }

    fn check(&self, _: &Value) -> Vec<InputFault> {
        Vec::new()
    }

    fn effect(&self, _: &Value) -> Result<EffectClass, String> {
        Ok(EffectClass::None)
    }

    fn means_not_happened(&self, failure: &HandlerFailure) -> bool {
        effects::says_no(failure)
    }

    async fn run(&self, job: HandlerJob) -> HandlerReport {
        if job.input["checks"] == true {
            return effects::answer_check(&self.process, &job).await;
        }
        let (process, world) = (&self.process, &self.process.world);
        let before = world.trace.elapsed();
        process.checkpoint_at("before the start").await;
        let unaware = world.trace.elapsed() > before || process.is_clock_behind();
        let (number, act) = world.handler_log.record_start(process, &job, unaware);
        if number.is_multiple_of(3) {
            job.log.write(LogSource::Stdout, format!("start {number}\n").as_bytes());
        }
        let mut landed = Vec::new();
        let report = match self.begin(&job, &act).await {
            Some(ended) => ended,
            None if act.kind.sends(number) => match self.send(&job).await {
                Ok(all) => {
                    process.checkpoint_at("after receipt").await;
                    landed = all;
                    self.end(&job, number, &act, &landed)
                }
                Err(report) => report,
            },
            None => self.end(&job, number, &act, &[]),
        };
        process.checkpoint_at("after the end").await;
        if let HandlerReport::Succeeded(success) = &report {
            world.handler_log.record_output(number, success.output.clone());
        }
        landed
            .iter()
            .filter_map(|landed| landed.number)
            .for_each(|one| world.external.mark_reported(one));
        report
    }
}

impl ScriptedHandler {
    /// Works for as long as its act takes; gives a report if that ends the attempt.
    async fn begin(&self, job: &HandlerJob, act: &ScriptedAction) -> Option<HandlerReport> {
        let span = Duration::from_millis(act.ms);
        if act.kind == ScriptedOutcome::Deaf {
            pause(span).await;
            return None;
        }
        let span = if act.kind == ScriptedOutcome::Hangs { job.deadline } else { span };
        tokio::select! {
            biased;
            () = job.cancel.cancelled() => {
                return Some(HandlerFailure::new(HandlerFailureClass::Cancelled, "told to end").into());
            }
            () = pause(span.min(job.deadline)) => {}
        }
        let over = span >= job.deadline;
        over.then(|| HandlerFailure::new(HandlerFailureClass::Timeout, "its time is over").into())
    }

    /// Sends what the step declares, or what its input names.
    async fn send(&self, job: &HandlerJob) -> Result<Vec<ConfirmedSend>, HandlerReport> {
        if let Some(effect) = &job.effect {
            return Ok(vec![effects::send_declared(&self.process, job, effect).await?]);
        }
        let claims = self.claims.get().expect("the handlers of workers have claims");
        let mut landed = Vec::new();
        for effect in job.input["named"].as_array().into_iter().flatten() {
            let class = EffectClass::parse(effect["class"].as_str().unwrap()).unwrap();
            let name = effect["name"].as_str().unwrap().to_owned();
            let named = NamedEffect { process: &self.process, claims, job, name, class };
            landed.push(named.run().await.map_err(HandlerReport::from)?);
        }
        Ok(landed)
    }

    /// Ends as its act says, whatever has landed.
    fn end(
        &self,
        job: &HandlerJob,
        number: usize,
        act: &ScriptedAction,
        landed: &[ConfirmedSend],
    ) -> HandlerReport {
        let receipt = job.effect.is_some().then(|| landed.first()).flatten();
        let receipt = receipt.map(|landed| landed.receipt.clone());
        let failed = |class| {
            let failure = HandlerFailure::new(class, format!("start {number} failed as scripted"));
            let sent = receipt.clone().map_or(failure.send_outcome, SendOutcome::Confirmed);
            HandlerFailure { send_outcome: sent, ..failure }
        };
        match act.kind {
            ScriptedOutcome::Succeeds
            | ScriptedOutcome::Deaf
            | ScriptedOutcome::Hangs
            | ScriptedOutcome::Adds => {
                let mut output = json!({
                    "step": job.step, "attempt": job.attempt, "round": job.round, "start": number,
                });
                if let Some(receipt) = &receipt {
                    output["receipt"] = receipt["receipt"].clone();
                }
                let cost = Amounts::of(USD, number as u64);
                let then = match act.kind {
                    ScriptedOutcome::Adds => vec![added_step(job, number)],
                    _ => Vec::new(),
                };
                let result = number.is_multiple_of(RESULT_EVERY).then(|| json!(number));
                HandlerSuccess {
                    output,
                    cost,
                    result,
                    added_steps: then,
                    ..HandlerSuccess::default()
                }
                .into_report()
            }
            ScriptedOutcome::FailsRetryable => failed(HandlerFailureClass::Retryable).into(),
            ScriptedOutcome::FailsPermanent => failed(HandlerFailureClass::Permanent).into(),
            ScriptedOutcome::FailsRateLimited => {
                let retry_after = Some(Duration::from_millis(1_500));
                HandlerFailure { retry_after, ..failed(HandlerFailureClass::RateLimited) }.into()
            }
            // Without the hook that would print it.
            ScriptedOutcome::Panics => {
                std::panic::resume_unwind(Box::new("a scripted panic".to_owned()))
            }
        }
    }
}

/// A step that a success adds; its name is new with every start.
fn added_step(job: &HandlerJob, number: usize) -> Value {
    let mut step = json!({
        "id": format!("{}.{number}", job.step),
        "uses": SCRIPTED_HANDLER,
        "args": { "acts": [{ "kind": "succeeds", "ms": 100 }], "data": "${{ not a template" },
        "on_failure": "continue",
    });
    if number.is_multiple_of(2) {
        step["effect"] = json!({ "class": "irreversible" });
    }
    step
}

trait IntoReport {
    fn into_report(self) -> HandlerReport;
}

impl IntoReport for HandlerSuccess {
    fn into_report(self) -> HandlerReport {
        HandlerReport::Succeeded(self)
    }
}

/// Directories of attempts that are nowhere: each artifact holds its attempt's name.
pub struct VirtualAttemptFiles {
    pub process: Arc<SimulatedProcess>,
    pub blobs: BlobStore,
}

#[async_trait]
impl AttemptDirectories for VirtualAttemptFiles {
    fn path_of(&self, name: &str) -> PathBuf {
        PathBuf::from(name)
    }

    async fn make(&self, name: &str, inputs: &[(StepId, Artifact)]) -> Result<PathBuf, FilesError> {
        self.process.checkpoint().await;
        for (_, artifact) in inputs {
            self.blobs.get(&artifact.blob).await?;
        }
        Ok(Path::new("/standfast-simulates-and-has-no-folder").join(name))
    }

    async fn make_within(&self, directory: &Path, name: &str) -> Result<PathBuf, FilesError> {
        self.process.checkpoint().await;
        Ok(directory.join(name))
    }

    async fn save_artifacts(
        &self,
        task: &TaskId,
        directory: &Path,
        names: &[String],
    ) -> Result<Vec<Artifact>, FilesError> {
        let mut kept = Vec::new();
        for name in names {
            self.process.checkpoint().await;
            let content = directory.file_name().unwrap_or_default().to_string_lossy().into_owned();
            let blob = self.blobs.put(task, Bytes::from(content)).await?;
            kept.push(Artifact {
                name: name.clone(),
                blob: blob.name,
                bytes: blob.bytes,
                sha256: blob.sha256,
                directory: false,
            });
        }
        Ok(kept)
    }

    async fn remove(&self, _: &Path) {
        self.process.checkpoint().await;
    }
}

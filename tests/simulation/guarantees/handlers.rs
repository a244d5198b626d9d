//! The handlers of the generated plans. Each records its input in the journal.

use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use serde_json::{Value, json};
use standfast_domain::amounts::{Amounts, USD};
use standfast_domain::state::record::EffectClass;
use standfast_worker::BuiltinHandlers;
use standfast_worker::handlers::{
    Handler, HandlerFailure, HandlerFailureClass, HandlerJob, HandlerReport, HandlerSuccess,
    InputFault, SendOutcome,
};

use super::agents;
use super::function::Function;
use super::journal::{Event, Journal, Run, items};
use super::plans::{ATTEMPT_COST, LARGE_BYTES, ROUND, role, stem};
use crate::effects::{self, NamedEffect};
use crate::process::SimulatedProcess;
use crate::trace::pause;
use crate::workload::ClaimsSlot;

/// Links of a chain above this number neither wait nor fail, which keeps long chains cheap.
const SLOW_LINKS_MAX: u64 = 3;

pub fn all(
    process: &Arc<SimulatedProcess>,
    claims: &ClaimsSlot,
    journal: &Arc<Mutex<Journal>>,
) -> BuiltinHandlers {
    BuiltinHandlers::new(["work", "pay", "check", "refund", "flow", "tidy"].map(|name| {
        let (process, claims, journal) = (process.clone(), claims.clone(), journal.clone());
        Arc::new(RecordingHandler { name, process, claims, journal }) as Arc<dyn Handler>
    }))
}

struct RecordingHandler {
    name: &'static str,
    process: Arc<SimulatedProcess>,
    claims: ClaimsSlot,
    journal: Arc<Mutex<Journal>>,
}

#[async_trait]
impl Handler for RecordingHandler {
    fn name(&self) -> &str {
        self.name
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

    async fn run(&self, mut job: HandlerJob) -> HandlerReport {
        self.process.checkpoint().await;
        if self.name == "flow" {
            return self.run_function(&job).await;
        }
        let task = self.record(&job);
        if self.name == "check" {
            return self.find_payment(task, &job);
        }
        if self.use_agent_features(task, &job).await.is_none() {
            return failure(HandlerFailureClass::Retryable);
        }
        // The external system identifies a request by this field.
        job.input["seen"] = job.input["cents"].clone();
        if job.input["links"].as_u64().unwrap_or(0) <= SLOW_LINKS_MAX
            && let Err(report) = self.work(&job).await
        {
            return report;
        }
        let mut output = json!({ "cents": job.input["cents"], "data": job.input["data"] });
        if role(&job.step) == "large" {
            output["large"] = json!("x".repeat(LARGE_BYTES));
        }
        let (cost, added_steps) = (Amounts::of(USD, ATTEMPT_COST), added_steps(&job));
        HandlerReport::Succeeded(HandlerSuccess { output, cost, added_steps, ..<_>::default() })
    }
}

impl RecordingHandler {
    async fn run_function(&self, job: &HandlerJob) -> HandlerReport {
        let (process, claims) = (&self.process, &self.claims.get().unwrap().upgrade().unwrap());
        let attempt =
            NamedEffect { process, claims, job, name: String::new(), class: EffectClass::None };
        let Ok(at) = attempt.attempt().await else {
            return failure(HandlerFailureClass::Cancelled);
        };
        match job.cancel.run_until_cancelled(Function::new(&attempt, at).run()).await {
            Some(Ok(output)) => {
                HandlerReport::Succeeded(HandlerSuccess { output, ..<_>::default() })
            }
            Some(Err(Some(error))) => {
                HandlerFailure::new(HandlerFailureClass::Retryable, error.to_string()).into()
            }
            Some(Err(None)) | None => failure(HandlerFailureClass::Cancelled),
        }
    }

    /// Writes to the step's workspace, and sometimes reads the data source.
    async fn use_agent_features(&self, task: usize, job: &HandlerJob) -> Option<()> {
        let (has_workspace, version) = {
            let journal = self.journal.lock().unwrap();
            let step = journal.jobs[journal.tasks[task].job].steps.get(stem(&job.step));
            let is_own = !job.step.contains("_link") && !role(&job.step).is_empty();
            (is_own && step.is_some_and(|step| step["workspace"] == true), journal.announced.len())
        };
        let (process, claims) = (&self.process, &self.claims.get().unwrap().upgrade().unwrap());
        let attempt =
            NamedEffect { process, claims, job, name: String::new(), class: EffectClass::None };
        if has_workspace {
            agents::write_workspace(&attempt).await?;
        }
        if version > 0 && self.name == "work" && process.world.chance(600) {
            agents::read_source(&attempt, version).await?;
        }
        Some(())
    }

    /// Records the run and returns its task.
    fn record(&self, job: &HandlerJob) -> usize {
        let (process, handler) = (self.process.name.clone(), self.name);
        let line = format_args!("{}/{} runs {handler}: {}", job.task, job.step, job.input["cents"]);
        let moment = self.process.world.trace.record(&process, line);
        let mut journal = self.journal.lock().unwrap();
        let is_own = |claim: &&Event| {
            claim.step == job.step
                && claim.data["attempt"] == job.attempt
                && claim.data["worker"] == process
        };
        let mut tasks = journal.tasks.iter().rev().filter(|task| task.id == job.task);
        let (task, claimed) = tasks
            .find_map(|task| Some((task.index, task.all("claimed").rfind(is_own)?.moment)))
            .expect("a handler runs only with a claim");
        let (step, attempt, input) = (job.step.clone(), job.attempt, job.input.clone());
        journal.runs.push(Run { moment, claimed, task, step, attempt, process, handler, input });
        task
    }

    async fn work(&self, job: &HandlerJob) -> Result<(), HandlerReport> {
        let (process, world) = (&self.process, &self.process.world);
        let claims = &self.claims.get().unwrap().upgrade().unwrap();
        let (name, class) = ("charge".to_owned(), EffectClass::Irreversible);
        let effect = NamedEffect { process, claims, job, name, class };
        let duration = world.random_duration(0, if world.chance(100) { 3_000 } else { 600 });
        tokio::select! {
            biased;
            () = job.cancel.cancelled() => return Err(failure(HandlerFailureClass::Cancelled)),
            () = pause(duration) => process.checkpoint().await,
        }
        let (task, actor) = (effect.task(), effect.actor());
        match world.random_between(0, 29) {
            0 => return Err(failure(HandlerFailureClass::Retryable)),
            1 => return Err(failure(HandlerFailureClass::Permanent)),
            2 => {
                let at = effect.attempt().await?;
                if claims.hand_back(&task, at, "busy".into(), actor).await.is_ok() {
                    world.trace.count("handed back");
                }
                return Err(failure(HandlerFailureClass::Cancelled));
            }
            3 => {
                let (at, most) = (effect.attempt().await?, Amounts::of(USD, 5 * ATTEMPT_COST));
                if claims.reserve_headroom(&task, at, most, actor).await.is_ok() {
                    world.trace.count("headroom reserved");
                }
            }
            4 | 5 => {
                let (at, cost) = (effect.attempt().await?, Amounts::of(USD, ATTEMPT_COST));
                if let Ok(Ok(_)) = claims.reserve(&task, at, cost, actor).await {
                    world.trace.count("cost reserved");
                }
            }
            15.. if role(&job.step) == "review" => {
                return Err(failure(HandlerFailureClass::Permanent));
            }
            _ => {}
        }
        match &job.effect {
            Some(declared) => drop(effects::send_declared(process, job, declared).await?),
            None if self.name == "pay" => drop(effect.run().await?),
            None => {}
        }
        Ok(())
    }

    /// Reports whether the external system has executed a payment for this order.
    fn find_payment(&self, task: usize, job: &HandlerJob) -> HandlerReport {
        let (journal, sent) = (self.journal.lock().unwrap(), self.process.world.external.sent());
        if journal.payments_for(task, &job.step, &sent).any(|payment| payment.acted.is_some()) {
            return HandlerReport::Succeeded(HandlerSuccess::default());
        }
        let failure = HandlerFailure::new(HandlerFailureClass::Permanent, "no such payment");
        failure.with_output(json!({ "happened": false })).into()
    }
}

fn failure(class: HandlerFailureClass) -> HandlerReport {
    let failure = HandlerFailure::new(class, "simulated failure");
    HandlerFailure { send_outcome: SendOutcome::NotSent, ..failure }.into()
}

/// Returns the next link of a chain, or at its end the steps in the input's `then`.
fn added_steps(job: &HandlerJob) -> Vec<Value> {
    match job.input["links"].as_u64() {
        None => Vec::new(),
        Some(0) => {
            let placeholder = format!("{ROUND}{}", job.input["depth"]);
            let then = job.input["then"].to_string();
            let then = then.replace(&placeholder, &format!("r{}", job.round));
            items(&serde_json::from_str(&then).unwrap()).cloned().collect()
        }
        Some(links) => {
            let mut args = job.input.clone();
            args["links"] = json!(links - 1);
            let suffix = job.step[stem(&job.step).len()..].split("_link").next().unwrap();
            let id = format!("{}{suffix}_link{links}", stem(&job.step));
            let cost = json!({ "estimate": { "usd": 1 } });
            vec![json!({ "id": id, "uses": "work", "args": args, "cost": cost })]
        }
    }
}

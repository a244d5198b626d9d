//! Side effects of simulated handlers, both declared in the plan and started from code.

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use standfast_domain::ids::{Principal, StepId, TaskId, WorkerId};
use standfast_domain::rules::EffectReporter;
use standfast_domain::state::record::{EffectClass, Key, MAIN_EFFECT, NotAppliedReason, Record};
use standfast_domain::state::view::Attempt;
use standfast_domain::time::Span;
use standfast_engine::EngineError;
use standfast_engine::dispatch::claims::{ClaimRenewal, ClaimService, ProgressUpdate};
use standfast_engine::effects::{EffectInstruction, EffectIntentRequest, SEND_WINDOW};
use standfast_worker::handlers::{
    HandlerEffect, HandlerFailure, HandlerFailureClass, HandlerJob, HandlerReport, HandlerSuccess,
    SendOutcome, SendPermission,
};

use crate::external_system::{self, ExternalReply, ExternalRequest};
use crate::process::{ProcessDisruption, SimulatedProcess};
use crate::trace::pause;

/// The wait between two tries while the store does not answer.
const AGAIN: Duration = Duration::from_millis(500);

/// How an effect ended well.
pub struct ConfirmedSend {
    /// The request's number, if this attempt has sent it.
    pub number: Option<usize>,
    pub receipt: Value,
}

/// Sends the one effect that a step declares, if the gate lets it.
pub async fn send_declared(
    process: &Arc<SimulatedProcess>,
    job: &HandlerJob,
    effect: &HandlerEffect,
) -> Result<ConfirmedSend, HandlerReport> {
    let drawn = process.world.random_duration(2_000, 20_000);
    let timeout = drawn.min(job.deadline).max(Duration::from_millis(10));
    let stood = process.clock_lag();
    process.checkpoint_at("before intent").await;
    match effect.may_send(timeout).await {
        SendPermission::Before(until) => {
            if !effect.can_still_send(until) {
                process.world.trace.count("window missed");
                let failure = HandlerFailure::new(
                    HandlerFailureClass::Retryable,
                    "it may not be sent any more",
                );
                return Err(HandlerFailure { send_outcome: SendOutcome::NotSent, ..failure }.into());
            }
        }
        SendPermission::AlreadyConfirmed(receipt) => {
            process.world.trace.count("receipt kept");
            let success = HandlerSuccess {
                output: receipt,
                is_already_confirmed: true,
                ..HandlerSuccess::default()
            };
            return Err(HandlerReport::Succeeded(success));
        }
        SendPermission::Ended(failure) => return Err(failure.into()),
    }
    let looked = process.world.trace.elapsed();
    process.checkpoint_at("after intent").await;
    if unreachable(process, &effect.key) {
        let failure =
            HandlerFailure::new(HandlerFailureClass::Retryable, "the outside was not reached");
        return Err(HandlerFailure { send_outcome: SendOutcome::NotSent, ..failure }.into());
    }
    let late = process.clock_lag() > stood || process.world.trace.elapsed() > looked;
    let behind = is_behind(process);
    let request = ExternalRequest {
        task: job.task.clone(),
        step: job.step.clone(),
        name: MAIN_EFFECT.to_owned(),
        key: effect.key.clone(),
        class: effect.class,
        body: job.input.clone(),
        subject: job.input["seen"].clone(),
        attempt: job.attempt,
        timeout,
        // The claim is the intent of an idempotent one, and only a clock says that it is over.
        unaware: late || (behind && effect.class == EffectClass::Idempotent),
        clock_behind: behind,
    };
    let (number, reply) = external_system::send(process, request).await;
    match reply {
        ExternalReply::Receipt(receipt) => {
            Ok(ConfirmedSend { number: Some(number), receipt: external_system::receipt(receipt) })
        }
        ExternalReply::Refused => {
            let failure =
                HandlerFailure::new(HandlerFailureClass::Retryable, "the outside refused");
            Err(HandlerFailure { send_outcome: SendOutcome::Refused, ..failure }.into())
        }
        ExternalReply::Silence => {
            Err(HandlerFailure::new(HandlerFailureClass::Retryable, "no answer came").into())
        }
    }
}

/// The connection could not be made: nothing was sent, for sure.
fn unreachable(process: &SimulatedProcess, key: &str) -> bool {
    let world = &process.world;
    let away = world.chance(200) && world.external.fails(world, key);
    if away {
        world.trace.count("outside not reached");
        world.trace.record(&process.name, format_args!("does not reach the outside"));
    }
    away
}

/// True if the process stood still within the time for which a claim may seem to hold.
fn is_behind(process: &SimulatedProcess) -> bool {
    let now = process.world.trace.elapsed();
    let claim = Duration::from_millis(process.world.claim_length.0);
    process.disruption_between(now.saturating_sub(claim), now) == Some(ProcessDisruption::Frozen)
}

/// Answers the question of a step's check.
pub async fn answer_check(process: &Arc<SimulatedProcess>, job: &HandlerJob) -> HandlerReport {
    let (task, step) = (job.task.as_str(), job.step.as_str());
    match external_system::check(process, task, step, MAIN_EFFECT, &job.input["seen"]).await {
        Some(Some(receipt)) => HandlerReport::Succeeded(HandlerSuccess {
            output: receipt,
            ..HandlerSuccess::default()
        }),
        Some(None) => {
            let failure =
                HandlerFailure::new(HandlerFailureClass::Permanent, "it has not happened");
            failure.with_output(json!({ "happened": false })).into()
        }
        None => HandlerFailure::new(HandlerFailureClass::Retryable, "no answer").into(),
    }
}

/// True if a failed check says that the effect has not happened.
pub fn says_no(failure: &HandlerFailure) -> bool {
    failure.output.as_ref().is_some_and(|output| output["happened"] == false)
}

/// An effect under a name of its own, as a worker outside has it.
pub struct NamedEffect<'a> {
    pub process: &'a Arc<SimulatedProcess>,
    pub claims: &'a Arc<ClaimService>,
    pub job: &'a HandlerJob,
    pub name: String,
    pub class: EffectClass,
}

impl NamedEffect<'_> {
    /// Sends it, unless it has happened; a failure if it does not land.
    pub async fn run(&self) -> Result<ConfirmedSend, HandlerFailure> {
        let at = self.attempt().await?;
        let timeout = self.process.world.random_duration(2_000, 15_000);
        let mut first = None; // an intent whose answer was lost may be as old as its first call
        loop {
            let stood = self.process.clock_lag();
            let held = self.renew_claim(&at).await?;
            let clock = self.claims.engine().clock();
            let (monotonic, stood) = *first.get_or_insert((clock.monotonic(), stood));
            self.process.checkpoint_at("before intent").await;
            let asked = self
                .claims
                .record_intent(&self.task(), at.clone(), self.intent_request(timeout), self.actor())
                .await;
            match asked {
                Ok(EffectInstruction::Send { key }) => {
                    let until = held.min(monotonic + SEND_WINDOW.to_std());
                    if clock.monotonic() < until {
                        return self.send(&at, key, timeout, stood).await;
                    }
                    self.process.world.trace.count("window missed");
                    self.report_effect(&at, Err(NotAppliedReason::NotSent)).await;
                    first = None;
                }
                Ok(EffectInstruction::AlreadyConfirmed { receipt }) => {
                    self.process.world.trace.count("receipt kept");
                    return Ok(ConfirmedSend { number: None, receipt });
                }
                Ok(EffectInstruction::Check { .. }) => {
                    if let Some(receipt) = self.check_earlier(&at).await? {
                        return Ok(ConfirmedSend { number: None, receipt });
                    }
                    first = None;
                }
                Ok(EffectInstruction::AttemptEnded) => {
                    return Err(failed(HandlerFailureClass::Cancelled, "it is over"));
                }
                Err(EngineError::Refused(refusal)) => {
                    return Err(failed(HandlerFailureClass::Permanent, &refusal.to_string()));
                }
                Err(EngineError::Store(_)) => self.pause_before_retry().await?,
            }
        }
    }

    /// Renews the claim; gives until when it holds by this process's clock.
    async fn renew_claim(&self, at: &Attempt) -> Result<Duration, HandlerFailure> {
        let engine = self.claims.engine();
        loop {
            let asked = engine.clock().monotonic();
            let news = ProgressUpdate::default();
            match self.claims.renew(&self.task(), at.clone(), news, self.actor()).await {
                Ok(ClaimRenewal { should_stop: true, .. }) => {
                    return Err(failed(HandlerFailureClass::Cancelled, "told to end"));
                }
                Ok(ClaimRenewal { expires_at, should_stop: false }) => {
                    let now = engine.now().await.expect("the store has just told its time");
                    let left = expires_at.since(now).to_std();
                    let length = Duration::from_millis(self.process.world.claim_length.0);
                    return Ok((asked + length).min(engine.clock().monotonic() + left));
                }
                Err(EngineError::Refused(_)) => {
                    return Err(failed(HandlerFailureClass::Cancelled, "its claim is another's"));
                }
                Err(EngineError::Store(_)) => self.pause_before_retry().await?,
            }
        }
    }

    /// Names the attempt, whose epoch only its claim knows.
    pub async fn attempt(&self) -> Result<Attempt, HandlerFailure> {
        let step = StepId::new(self.job.step.clone()).unwrap();
        let key = Key::Claim(step.clone());
        loop {
            let read = self.claims.engine().read(&self.task(), std::slice::from_ref(&key)).await;
            let found = match read {
                Ok(mut records) => records.remove(&key).flatten(),
                Err(_) => {
                    self.pause_before_retry().await?;
                    continue;
                }
            };
            let worker = WorkerId::new(self.process.name.clone()).unwrap();
            return match found {
                Some(Record::Claim(claim)) if claim.attempt == self.job.attempt => {
                    Ok(Attempt { step, attempt: claim.attempt, epoch: claim.epoch, worker })
                }
                _ => Err(failed(HandlerFailureClass::Cancelled, "its claim is gone")),
            };
        }
    }

    async fn send(
        &self,
        at: &Attempt,
        key: String,
        timeout: Duration,
        stood: Duration,
    ) -> Result<ConfirmedSend, HandlerFailure> {
        let looked = self.process.world.trace.elapsed();
        self.process.checkpoint_at("after intent").await;
        if unreachable(self.process, &key) {
            self.report_effect(at, Err(NotAppliedReason::NotSent)).await;
            return Err(failed(HandlerFailureClass::Retryable, "the outside was not reached"));
        }
        let late = self.process.clock_lag() > stood || self.process.world.trace.elapsed() > looked;
        let request = ExternalRequest {
            task: self.job.task.clone(),
            step: self.job.step.clone(),
            name: self.name.clone(),
            key,
            class: self.class,
            body: self.body(),
            subject: self.job.input["seen"].clone(),
            attempt: self.job.attempt,
            timeout,
            unaware: late,
            clock_behind: is_behind(self.process),
        };
        let (number, reply) = external_system::send(self.process, request).await;
        self.process.checkpoint_at("after receipt").await;
        match reply {
            ExternalReply::Receipt(receipt) => {
                let receipt = external_system::receipt(receipt);
                self.process.world.external.mark_reported(number);
                if !self.report_effect(at, Ok(receipt.clone())).await {
                    self.process.world.external.mark_receipt_rejected(number);
                }
                Ok(ConfirmedSend { number: Some(number), receipt })
            }
            ExternalReply::Refused => {
                self.report_effect(at, Err(NotAppliedReason::Refused)).await;
                Err(failed(HandlerFailureClass::Retryable, "the outside refused"))
            }
            ExternalReply::Silence => Err(failed(HandlerFailureClass::Retryable, "no answer came")),
        }
    }

    /// Asks the outside what an earlier attempt has left; `None`: it may be recorded anew.
    async fn check_earlier(&self, at: &Attempt) -> Result<Option<Value>, HandlerFailure> {
        let (task, step) = (self.job.task.as_str(), self.job.step.as_str());
        match external_system::check(self.process, task, step, &self.name, &self.job.input["seen"])
            .await
        {
            Some(Some(receipt)) => {
                self.report_effect(at, Ok(receipt.clone())).await;
                Ok(Some(receipt))
            }
            Some(None) => {
                self.report_effect(at, Err(NotAppliedReason::Checked)).await;
                Ok(None)
            }
            None => Err(failed(HandlerFailureClass::Retryable, "its check gave no answer")),
        }
    }

    /// Tells what became of it until that is stored or refused, also when nobody waits for this
    /// handler any more; false: it was refused.
    async fn report_effect(&self, at: &Attempt, what: Result<Value, NotAppliedReason>) -> bool {
        let Attempt { step, attempt, epoch, worker } = at.clone();
        let by = EffectReporter { step, name: self.name.clone(), attempt, epoch, worker };
        let (claims, task, actor) = (self.claims.clone(), self.task(), self.actor());
        let telling = tokio::spawn(async move {
            loop {
                let (by, actor) = (by.clone(), actor.clone());
                let told = match what.clone() {
                    Ok(receipt) => claims.confirm_effect(&task, by, receipt, actor).await,
                    Err(how) => claims.retract_effect(&task, by, how, actor).await,
                };
                match told {
                    Err(EngineError::Store(_)) => pause(AGAIN).await,
                    Ok(()) => return true,
                    Err(EngineError::Refused(_)) => return false,
                }
            }
        });
        telling.await.expect("telling does not panic")
    }

    async fn pause_before_retry(&self) -> Result<(), HandlerFailure> {
        tokio::select! {
            biased;
            () = self.job.cancel.cancelled() => Err(failed(HandlerFailureClass::Cancelled, "told to end")),
            () = pause(AGAIN) => Ok(()),
        }
    }

    fn intent_request(&self, timeout: Duration) -> EffectIntentRequest {
        EffectIntentRequest {
            name: self.name.clone(),
            class: self.class,
            request: Some(self.body()),
            window: SEND_WINDOW,
            request_timeout: Span(u64::try_from(timeout.as_millis()).unwrap()),
            target: None,
            says: None,
        }
    }

    fn body(&self) -> Value {
        json!({ "to": self.name, "seen": self.job.input["seen"] })
    }

    pub fn task(&self) -> TaskId {
        TaskId::parse(&self.job.task).unwrap()
    }

    pub fn actor(&self) -> Principal {
        Principal::new(format!("worker:{}", self.process.name)).unwrap()
    }
}

fn failed(class: HandlerFailureClass, why: &str) -> HandlerFailure {
    HandlerFailure { send_outcome: SendOutcome::NotSent, ..HandlerFailure::new(class, why) }
}

//! Records side effect intents and outcomes, and returns those of earlier attempts.

use std::sync::Arc;

use serde_json::Value;
use standfast_domain::canonical::digest_hex;
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::{HandlerName, Principal, StepId, TaskId};
use standfast_domain::json::{DEPTH_MAX, check_value};
use standfast_domain::plan::{Fault, StepPlan, nested_steps};
use standfast_domain::rules::{Command, EffectReporter, Intent, Submission};
use standfast_domain::state::outcome::EffectResult;
use standfast_domain::state::record::{
    Definition, Effect, EffectClass, EffectStatus, Effects, Key, MAIN_EFFECT, NotAppliedReason,
    Payload, Record, effect_key,
};
use standfast_domain::state::view::Attempt;
use standfast_domain::time::Span;

use super::{ClaimService, view_error};
use crate::ports::StoreError;
use crate::{Engine, EngineError};

/// How long after its intent an effect may be sent, unless its worker says otherwise: enough
/// for the intent's answer on a slow day, short enough that a repeat need not wait long.
pub const SEND_WINDOW: Span = Span::from_secs(10);
/// Bytes of an effect's request or receipt: what does not fit inline is kept as a blob.
pub const EFFECT_PAYLOAD_BYTES_MAX: usize = 16 * 1024 * 1024;

/// What an attempt is about to do.
#[derive(Clone, Debug, PartialEq)]
pub struct EffectIntentRequest {
    /// The effect's name within its step.
    pub name: String,
    /// Its class.
    pub class: EffectClass,
    /// The exact request; `None`: the step's resolved input.
    pub request: Option<Value>,
    /// How long after now it may be sent.
    pub window: Span,
    /// How long the request may take once it is sent.
    pub request_timeout: Span,
    /// Whom or what it touches.
    pub target: Option<String>,
    /// What it does.
    pub says: Option<String>,
}

/// What is to be done about an effect.
#[derive(Clone, Debug, PartialEq)]
pub enum EffectInstruction {
    /// Send it, under this key, before the window that was asked for is over by the sender's
    /// own monotonic clock, counted from before it asked.
    Send {
        /// The key under which the outside world may know it.
        key: String,
    },
    /// It has happened: this is its receipt.
    AlreadyConfirmed {
        /// What the outside world answered.
        receipt: Value,
    },
    /// An earlier attempt may have sent it: find out whether it has happened, tell, and ask
    /// again if it has not.
    Check {
        /// The key under which the outside world may know it.
        key: String,
    },
    /// The attempt is over, there and then: its task is ending, or a person is needed.
    AttemptEnded,
}

/// What a failed attempt tells of the effect that its step declares.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum ReportedEffect {
    /// Nothing.
    #[default]
    Unknown,
    /// It has not happened.
    NotApplied(NotAppliedReason),
    /// It has happened all the same; this is the receipt.
    Confirmed(Value),
}

/// The one effect that a step declares, as a claim hands it over.
#[derive(Clone, Debug, PartialEq)]
pub struct ClaimedEffect {
    /// Its class; never `none`.
    pub class: EffectClass,
    /// The key under which the outside world may know it.
    pub key: String,
    /// Whom or what it touches.
    pub target: Option<String>,
    /// What it does.
    pub says: Option<String>,
    /// Its receipt, if it has happened: it is not sent again.
    pub receipt: Option<Value>,
    /// What finds out whether it has happened.
    pub check: Option<ClaimedEffectCheck>,
    /// True if an earlier attempt may have sent it under the same key.
    pub is_repeated: bool,
}

/// What finds out whether an effect has happened.
#[derive(Clone, Debug, PartialEq)]
pub struct ClaimedEffectCheck {
    /// The handler that asks.
    pub uses: HandlerName,
    /// Its input, templates resolved.
    pub with: Value,
    /// Its input as the plan defines it, before any template.
    pub defined_with: Value,
}

impl ClaimService {
    /// Records that an attempt is about to change something outside. An `Unavailable` store
    /// leaves it unknown whether that was recorded: nothing may be sent, asking again is right.
    pub async fn record_intent(
        &self,
        task: &TaskId,
        at: Attempt,
        ask: EffectIntentRequest,
        actor: Principal,
    ) -> Result<EffectInstruction, EngineError> {
        if ask.class.needs_durable_store()
            && let Some(why) = self.engine().intent_refusal_reason().await?
        {
            let (step, name) = (at.step.clone(), ask.name.clone());
            return Err(CommandRejection::EffectRejected { step, name, why }.into());
        }
        let (name, step) = (ask.name.clone(), at.step.clone());
        let request_sha256 = ask.request.as_ref().map(digest_hex);
        let request = match ask.request {
            Some(request) => Some(store_effect_payload(self, task, &step, &name, request).await?),
            None => None,
        };
        let intent = Intent {
            name: ask.name,
            class: ask.class,
            request,
            request_sha256: request_sha256.unwrap_or_default(),
            window: ask.window,
            request_timeout: ask.request_timeout,
            target: ask.target,
            says: ask.says,
        };
        let attempt = at.attempt;
        let command = Command::RecordIntent { at, intent: Box::new(intent) };
        let wants = vec![Key::Effects(step.clone()), Key::Claim(step.clone())];
        let done = self.engine().execute(task, command, actor, wants).await?;
        let claim = done.records.claim(&step).map_err(view_error)?;
        if claim.is_none_or(|claim| claim.attempt != attempt) {
            return Ok(EffectInstruction::AttemptEnded);
        }
        let effect = done.records.effects(&step).map_err(view_error)?.remove(&name);
        let Some(effect) = effect else { return Ok(EffectInstruction::AttemptEnded) };
        self.effect_instruction(task, &step, &name, &effect, attempt).await
    }

    async fn effect_instruction(
        &self,
        task: &TaskId,
        step: &StepId,
        name: &str,
        effect: &Effect,
        attempt: u32,
    ) -> Result<EffectInstruction, EngineError> {
        let key = effect.key(task, step, name);
        Ok(match &effect.status {
            EffectStatus::Confirmed { .. } => {
                let receipt = self.receipt(task, step, name, effect).await?;
                EffectInstruction::AlreadyConfirmed { receipt: receipt.unwrap_or_default() }
            }
            EffectStatus::InFlight if effect.attempt == attempt => EffectInstruction::Send { key },
            EffectStatus::InFlight | EffectStatus::Uncertain { .. } => {
                EffectInstruction::Check { key }
            }
            EffectStatus::NotApplied { .. } => {
                let why = "the side effect was retracted concurrently".to_owned();
                let (step, name) = (step.clone(), name.to_owned());
                return Err(CommandRejection::EffectRejected { step, name, why }.into());
            }
        })
    }

    /// Tells that an effect has happened. Accepted once, in every phase and under every epoch.
    pub async fn confirm_effect(
        &self,
        task: &TaskId,
        by: EffectReporter,
        receipt: Value,
        actor: Principal,
    ) -> Result<(), EngineError> {
        let receipt = store_effect_payload(self, task, &by.step, &by.name, receipt).await?;
        let command = Command::ConfirmEffect { by, receipt };
        self.engine().execute(task, command, actor, Vec::new()).await?;
        Ok(())
    }

    /// Tells that an effect has not happened.
    pub async fn retract_effect(
        &self,
        task: &TaskId,
        by: EffectReporter,
        how: NotAppliedReason,
        actor: Principal,
    ) -> Result<(), EngineError> {
        let command = Command::RetractEffect { by, how };
        self.engine().execute(task, command, actor, Vec::new()).await?;
        Ok(())
    }

    pub(crate) async fn effect_end(
        &self,
        task: &TaskId,
        told: ReportedEffect,
    ) -> Result<EffectResult, EngineError> {
        Ok(match told {
            ReportedEffect::Unknown => EffectResult::Unknown,
            ReportedEffect::NotApplied(how) => EffectResult::NotApplied(how),
            ReportedEffect::Confirmed(receipt) => {
                let bytes = serde_json::to_vec(&receipt).expect("values are JSON");
                EffectResult::Confirmed(self.store_payload(task, receipt, bytes).await?)
            }
        })
    }

    /// Gives what the outside world answered to an effect that has happened.
    pub async fn receipt(
        &self,
        task: &TaskId,
        step: &StepId,
        name: &str,
        effect: &Effect,
    ) -> Result<Option<Value>, EngineError> {
        let EffectStatus::Confirmed { output_round, .. } = &effect.status else { return Ok(None) };
        let key = match output_round {
            Some(round) => Key::Output(step.clone(), *round),
            None => Key::Receipt(step.clone(), name.to_owned(), effect.generation),
        };
        let record =
            self.engine().read(task, std::slice::from_ref(&key)).await?.remove(&key).flatten();
        match record {
            Some(Record::Payload(payload)) => Ok(Some(load_payload(self, payload).await?)),
            _ => Ok(None),
        }
    }

    /// Gives the effect that a step declares, with what earlier attempts have left.
    pub(crate) async fn declared_effect(
        &self,
        task: &TaskId,
        definition: &Definition,
        round: u32,
    ) -> Result<Option<ClaimedEffect>, EngineError> {
        let step = &definition.plan.id;
        let Some(plan) = definition.plan.effect.as_ref() else { return Ok(None) };
        if plan.class == EffectClass::None {
            return Ok(None);
        }
        let keys = [
            Key::Effects(step.clone()),
            Key::Check(step.clone(), round),
            Key::Card(step.clone(), round),
        ];
        let mut records = self.engine().read(task, &keys).await?;
        let mut effects = match records.remove(&keys[0]).flatten() {
            Some(Record::Effects(effects)) => effects,
            _ => Effects::new(),
        };
        let main = effects.remove(MAIN_EFFECT);
        let kept = match main.as_ref().filter(|main| main.is_confirmed()) {
            Some(main) => {
                Some(self.receipt(task, step, MAIN_EFFECT, main).await?.unwrap_or_default())
            }
            None => None,
        };
        let key = match &main {
            Some(main) => main.key(task, step, MAIN_EFFECT),
            None => effect_key(task, step, MAIN_EFFECT, 1),
        };
        let is_repeated = main.is_some_and(|main| main.may_have_been_sent());
        let resolved = match records.remove(&keys[1]).flatten() {
            Some(Record::Value(with)) => Some(with),
            _ => None,
        };
        let check = plan.check.as_ref().map(|check| {
            let defined_with = check.with.clone();
            let with = resolved.unwrap_or_else(|| defined_with.clone());
            ClaimedEffectCheck { uses: check.uses.clone(), with, defined_with }
        });
        let labels = match records.remove(&keys[2]).flatten() {
            Some(Record::Value(card)) => plan.labels(&card).shortened(),
            _ => plan.labels(&Value::Null),
        };
        Ok(Some(ClaimedEffect {
            class: plan.class,
            key,
            target: labels.target,
            says: labels.says,
            receipt: kept,
            check,
            is_repeated,
        }))
    }
}

/// How long what the store said of its durability is believed.
const DURABILITY_CACHE_TTL: std::time::Duration = std::time::Duration::from_secs(30);

/// What is known of the store's durability.
#[derive(Debug, Default)]
pub(crate) struct DurabilityCache {
    relaxed_accepted: std::sync::atomic::AtomicBool,
    /// When the store was asked, and the risks that it named.
    cached: std::sync::Mutex<Option<(std::time::Duration, Arc<[String]>)>>,
}

impl Engine {
    /// Lets effects be recorded in a store that may lose what it has answered: the operator's
    /// decision.
    pub fn accept_relaxed_durability(&self) {
        self.core().durability.relaxed_accepted.store(true, std::sync::atomic::Ordering::Relaxed);
    }

    /// Refuses a plan whose effects need intents that the store could lose.
    pub(crate) async fn check_durability(
        &self,
        submission: &Submission,
    ) -> Result<(), EngineError> {
        let mut lists = nested_steps(&submission.plan.steps, "/steps");
        lists.push((&submission.plan.finally, "/finally".to_owned()));
        let faults = self.durability_faults(&lists).await?;
        if faults.is_empty() {
            return Ok(());
        }
        Err(CommandRejection::InvalidPlan(faults).into())
    }

    /// Names the steps whose effects need intents that the store could lose. Each list of steps
    /// comes with the pointer to it. The store is asked only if a step needs it.
    pub(crate) async fn durability_faults(
        &self,
        lists: &[(&[StepPlan], String)],
    ) -> Result<Vec<Fault>, EngineError> {
        let all = lists.iter().flat_map(|(steps, base)| {
            steps.iter().enumerate().map(move |(n, step)| (format!("{base}/{n}/effect"), step))
        });
        let affected: Vec<_> =
            all.filter(|(_, step)| step.effect_class().needs_durable_store()).collect();
        if affected.is_empty() {
            return Ok(Vec::new());
        }
        let Some(why) = self.intent_refusal_reason().await? else { return Ok(Vec::new()) };
        let fault = |(pointer, step): (String, &StepPlan)| Fault {
            pointer,
            message: format!("`{}` is not allowed: {why}", step.effect_class()),
        };
        Ok(affected.into_iter().map(fault).collect())
    }

    /// Says why no intent may be recorded. `None` if the store keeps what it has answered, or the
    /// operator has accepted that it may not.
    pub(crate) async fn intent_refusal_reason(&self) -> Result<Option<String>, EngineError> {
        if self.core().durability.relaxed_accepted.load(std::sync::atomic::Ordering::Relaxed) {
            return Ok(None);
        }
        let risks = self.durability_risks().await?;
        Ok((!risks.is_empty()).then(|| {
            format!(
                "the store could lose the record of the side effect: {}; or accept the risk with \
                 `--accept-relaxed-durability`",
                risks.join("; ")
            )
        }))
    }

    /// Says why the store may lose what it has answered, each a sentence; none if it does not.
    pub async fn durability_risks(&self) -> Result<Arc<[String]>, EngineError> {
        let durability = &self.core().durability;
        let now = self.clock().monotonic();
        let cached = durability.cached.lock().expect("no panic while held").clone();
        if let Some((at, risks)) = cached
            && now.saturating_sub(at) < DURABILITY_CACHE_TTL
        {
            return Ok(risks);
        }
        let risks: Arc<[String]> = self.store().health().await?.durability_risks.into();
        *durability.cached.lock().expect("no panic while held") = Some((now, risks.clone()));
        Ok(risks)
    }
}

/// Keeps a request or receipt inline or as a blob.
async fn store_effect_payload(
    claims: &ClaimService,
    task: &TaskId,
    step: &StepId,
    name: &str,
    value: Value,
) -> Result<Payload, EngineError> {
    let bytes = serde_json::to_vec(&value).expect("values are JSON");
    let fault = check_value(&value, DEPTH_MAX).first().map(|fault| fault.message.clone());
    let large = (bytes.len() > EFFECT_PAYLOAD_BYTES_MAX).then(|| {
        format!(
            "the payload has {} bytes, and the limit is {EFFECT_PAYLOAD_BYTES_MAX}",
            bytes.len()
        )
    });
    if let Some(why) = fault.or(large) {
        let (step, name) = (step.clone(), name.to_owned());
        return Err(CommandRejection::EffectRejected { step, name, why }.into());
    }
    claims.store_payload(task, value, bytes).await
}

async fn load_payload(claims: &ClaimService, payload: Payload) -> Result<Value, EngineError> {
    match payload {
        Payload::Inline(value) => Ok(value),
        Payload::Blob { name, .. } => {
            let corrupt = |error: String| EngineError::from(StoreError::Corrupt(error));
            let bytes = claims.blobs().get(&name).await.map_err(|error| match error {
                crate::blobs::BlobError::Unavailable(_) => StoreError::from(error).into(),
                error => corrupt(error.to_string()),
            })?;
            serde_json::from_slice(&bytes).map_err(|error| corrupt(error.to_string()))
        }
    }
}

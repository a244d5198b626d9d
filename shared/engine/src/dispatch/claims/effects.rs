//! Records side effect intents and outcomes, and returns those of earlier attempts.

use async_recursion::async_recursion as boxed;
use serde_json::Value;
use standfast_domain::canonical::digest_hex;
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::{HandlerName, Principal, StepId, TaskId};
use standfast_domain::json::{DEPTH_MAX, check_value};
use standfast_domain::rules::{Command, EffectReporter, Intent};
use standfast_domain::state::outcome::EffectResult;
use standfast_domain::state::record::{
    Effect, EffectClass, EffectStatus, Key, MAIN_EFFECT, NotAppliedReason, Payload, Record,
    effect_key,
};
use standfast_domain::state::view::{Attempt, View};
use standfast_domain::time::Span;

use super::{ClaimService, effect_keys, view_error};
use crate::EngineError;
use crate::ports::StoreError;

/// The default time after its intent within which an effect may be sent. It is long enough for a
/// slow response to the intent, and short enough not to delay a retry much.
pub const SEND_WINDOW: Span = Span::from_secs(10);
/// Maximum bytes of an effect's request or receipt. One that does not fit inline goes to a blob.
pub const EFFECT_PAYLOAD_BYTES_MAX: usize = 16 * 1024 * 1024;

/// A side effect that an attempt is about to perform.
#[derive(Clone, Debug, PartialEq)]
pub struct EffectIntentRequest {
    /// The effect's name within its step.
    pub name: String,
    pub class: EffectClass,
    /// The exact request. `None` means the step's resolved input.
    pub request: Option<Value>,
    /// The time from now within which the request may be sent.
    pub window: Span,
    /// How long the request may take once it is sent.
    pub request_timeout: Span,
    /// The system or resource that it changes.
    pub target: Option<String>,
    /// A summary of the change.
    pub says: Option<String>,
}

/// Instructs the worker how to proceed after an intent.
#[derive(Clone, Debug, PartialEq)]
pub enum EffectInstruction {
    /// Send the effect before the requested window expires. The sender measures the window on its
    /// own monotonic clock, starting before it requested the intent.
    Send {
        /// The idempotency key for the external system.
        key: String,
    },
    /// The effect was already applied, and must not be sent again.
    AlreadyConfirmed {
        /// The external system's response.
        receipt: Value,
    },
    /// An earlier attempt may have sent the effect. Check whether it was applied, report the
    /// result, and record the intent again if it was not.
    Check {
        /// The idempotency key for the external system.
        key: String,
    },
    /// The attempt has ended, because its task is ending or an operator must intervene.
    AttemptEnded,
}

/// A failed attempt's report on the effect that its step declares.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum ReportedEffect {
    /// It is unknown whether the effect was applied.
    #[default]
    Unknown,
    /// The effect was not applied.
    NotApplied(NotAppliedReason),
    /// The effect was applied despite the failure. Holds the receipt.
    Confirmed(Value),
}

/// The effect that a step declares, as it is passed to the worker with a claim.
#[derive(Clone, Debug, PartialEq)]
pub struct ClaimedEffect {
    /// Never `none`.
    pub class: EffectClass,
    /// The idempotency key for the external system.
    pub key: String,
    /// The system or resource that it changes.
    pub target: Option<String>,
    /// A summary of the change.
    pub says: Option<String>,
    /// The receipt, if the effect was already applied. It must then not be sent again.
    pub receipt: Option<Value>,
    pub check: Option<ClaimedEffectCheck>,
    /// True if an earlier attempt may have sent it under the same key.
    pub is_repeated: bool,
}

/// A check that determines whether an effect was applied.
#[derive(Clone, Debug, PartialEq)]
pub struct ClaimedEffectCheck {
    /// The handler that runs the check.
    pub uses: HandlerName,
    /// The input, with templates resolved.
    pub with: Value,
    /// The input as the plan defines it, with templates unresolved.
    pub defined_with: Value,
}

impl ClaimService {
    /// Records that an attempt is about to perform a side effect. After `Unavailable`, it is
    /// unknown whether the intent was stored: the caller must not send the effect, and should
    /// retry.
    #[boxed]
    pub async fn record_intent(
        &self,
        task: &TaskId,
        at: Attempt,
        intended: EffectIntentRequest,
        actor: Principal,
    ) -> Result<EffectInstruction, EngineError> {
        let (name, step) = (intended.name.clone(), at.step.clone());
        let request_sha256 = intended.request.as_ref().map(digest_hex);
        let request = match intended.request {
            Some(request) => Some(store_effect_payload(self, task, &step, &name, request).await?),
            None => None,
        };
        let intent = Intent {
            name: intended.name,
            class: intended.class,
            request,
            request_sha256: request_sha256.unwrap_or_default(),
            window: intended.window,
            request_timeout: intended.request_timeout,
            target: intended.target,
            says: intended.says,
        };
        match self.store_intent(task, &at, &intent, &actor).await? {
            Some(effect) => self.effect_instruction(task, &step, &name, &effect, at.attempt).await,
            None => Ok(EffectInstruction::AttemptEnded),
        }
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

    /// Records that an effect was applied. It is accepted once, in any phase and any epoch.
    #[boxed]
    pub async fn confirm_effect(
        &self,
        task: &TaskId,
        by: EffectReporter,
        receipt: Value,
        actor: Principal,
    ) -> Result<(), EngineError> {
        let receipt = store_effect_payload(self, task, &by.step, &by.name, receipt).await?;
        let command = Command::ConfirmEffect { by, receipt };
        let timeline = self.engine().timeline().await?;
        self.engine().execute(task, command, actor, Vec::new()).await?;
        self.engine().confirm_receipt(timeline).await
    }

    /// Records that an effect was not applied.
    #[boxed]
    pub async fn retract_effect(
        &self,
        task: &TaskId,
        by: EffectReporter,
        how: NotAppliedReason,
        actor: Principal,
    ) -> Result<(), EngineError> {
        let command = Command::RetractEffect { by, how };
        let timeline = self.engine().timeline().await?;
        self.engine().execute(task, command, actor, Vec::new()).await?;
        self.engine().confirm_receipt(timeline).await
    }

    pub(crate) async fn effect_end(
        &self,
        task: &TaskId,
        reported: ReportedEffect,
    ) -> Result<EffectResult, EngineError> {
        Ok(match reported {
            ReportedEffect::Unknown => EffectResult::Unknown,
            ReportedEffect::NotApplied(how) => EffectResult::NotApplied(how),
            ReportedEffect::Confirmed(receipt) => {
                let bytes = serde_json::to_vec(&receipt).expect("values are JSON");
                EffectResult::Confirmed(self.store_payload(task, receipt, bytes).await?)
            }
        })
    }

    /// Returns the receipt of a confirmed effect.
    #[boxed]
    pub async fn receipt(
        &self,
        task: &TaskId,
        step: &StepId,
        name: &str,
        effect: &Effect,
    ) -> Result<Option<Value>, EngineError> {
        let Some(key) = effect.receipt_key(step, name) else { return Ok(None) };
        let record =
            self.engine().read(task, std::slice::from_ref(&key)).await?.remove(&key).flatten();
        match record {
            Some(Record::Payload(payload)) => Ok(Some(load_payload(self, payload).await?)),
            _ => Ok(None),
        }
    }

    /// Returns the effect that a step declares, with its state from earlier attempts.
    pub(super) async fn declared_effect(
        &self,
        view: &mut View,
        step: &StepId,
    ) -> Result<Option<ClaimedEffect>, EngineError> {
        let plan = view.definition(step).map_err(view_error)?.plan.effect.clone();
        let Some(plan) = plan.filter(|plan| plan.class != EffectClass::None) else {
            return Ok(None);
        };
        let state = view.step(step).map_err(view_error)?;
        let (round, has_effects) = (state.round, state.effects > 0);
        // A claim guards the step's state, but not its effects.
        let mut keys = effect_keys(view, step);
        keys.extend(has_effects.then(|| Key::Effects(step.clone())));
        view.forget(&Key::Effects(step.clone()));
        self.complete_view(view, keys).await?;
        let (task, value) = (view.task(), |key: Key| match view.get(&key) {
            Ok(Some(Record::Value(value))) => Some(value),
            _ => None,
        });
        let mut effects = view.effects(step).unwrap_or_default();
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
        let check = plan.check.as_ref().map(|check| {
            let with = value(Key::Check(step.clone(), round)).unwrap_or(&check.with).clone();
            ClaimedEffectCheck { uses: check.uses.clone(), with, defined_with: check.with.clone() }
        });
        let labels = match value(Key::Description(step.clone(), round)) {
            Some(description) => plan.labels(description).shortened(),
            None => plan.labels(&Value::Null),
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

/// Validates a request or receipt, and stores it inline or as a blob.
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

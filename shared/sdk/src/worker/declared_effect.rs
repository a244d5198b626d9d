//! Records a step's declared side effect around its whole handler.

use std::time::Duration;

use futures::future::BoxFuture;
use serde_json::{Value, json};
use standfast_protocol::claims::{FailureClass, Outcome};
use standfast_protocol::effects::{DeclaredEffect, EffectClass, EffectResult, NotAppliedReason};
use standfast_protocol::limits::SEND_TIMEOUT_MS_MAX;
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use super::context::Context;
use super::effect::SendError;
use super::handler_intent::HANDLER_EFFECT;
use crate::handler::HandlerError;

/// The field of a receipt that holds an outcome with added steps, a checkpoint or a result.
const OUTCOME_FIELD: &str = "$standfast";

type HandlerResult = Result<Value, HandlerError>;

/// Runs the handler, unless the step's effect has happened or may not be sent.
pub(super) async fn run(
    context: Context,
    handler: BoxFuture<'static, HandlerResult>,
) -> HandlerResult {
    // For an idempotent effect, the claim itself is the intent.
    match context.declared_effect().filter(|effect| effect.class != EffectClass::Idempotent) {
        Some(declared) => run_as_effect(&context, declared, handler).await,
        None => handler.await,
    }
}

async fn run_as_effect(
    context: &Context,
    declared: &DeclaredEffect,
    handler: BoxFuture<'static, HandlerResult>,
) -> HandlerResult {
    let (start, started) = oneshot::channel();
    let mut recording = JoinSet::new(); // aborted together with an abandoned handler
    recording.spawn(record(context.clone(), declared.clone(), start));
    let recorded = async move { recording.join_next().await.expect("one task was spawned")? };
    if started.await.is_err() {
        return replay(context, recorded.await?);
    }
    let result = handler.await;
    let known = match &result {
        Ok(output) => Some(EffectResult::Landed(receipt(context, output))),
        Err(error) => error.effect_result(),
    };
    let needs_check = known.is_none() && declared.class == EffectClass::Checkable;
    let was_open = context.handler_intent().close(known);
    match (result, recorded.await) {
        (Ok(_), Err(error)) if was_open => Err(error),
        (Err(error), _) if was_open && needs_check => {
            Err(error.with_class(FailureClass::Permanent))
        }
        (result, _) => result,
    }
}

/// Records the intent, lets the handler start, and records the result.
async fn record(
    context: Context,
    declared: DeclaredEffect,
    start: oneshot::Sender<()>,
) -> HandlerResult {
    let intent = context.handler_intent();
    let _recording = intent.recording();
    let send = |(), key| async move {
        let closed = intent.open(key);
        let _ = start.send(());
        let error = HandlerError::cancelled; // the handler's own result is reported instead
        match closed.await.ok().flatten() {
            Some(EffectResult::Landed(receipt)) => Ok(receipt),
            Some(EffectResult::NotLanded(NotAppliedReason::NotSent)) => {
                Err(SendError::not_sent(error()))
            }
            Some(EffectResult::NotLanded(_)) => Err(SendError::refused(error())),
            None => Err(SendError::unknown(error())),
        }
    };
    let mut effect = match declared.class == EffectClass::Checkable {
        true => context.checkable(HANDLER_EFFECT, (), cannot_check, send),
        false => context.effect(HANDLER_EFFECT, declared.class, (), send),
    };
    if let Some(target) = declared.target {
        effect = effect.target(target);
    }
    if let Some(says) = declared.says {
        effect = effect.description(says);
    }
    let deadline_ms = context.claim().attempt_deadline_ms.unwrap_or(u64::MAX);
    effect.request_timeout(Duration::from_millis(deadline_ms.clamp(1, SEND_TIMEOUT_MS_MAX))).await
}

fn cannot_check((): (), _key: String) -> impl Future<Output = Result<Option<Value>, HandlerError>> {
    std::future::ready(Err(HandlerError::permanent(
        "an earlier attempt may have performed the step's effect; to check automatically, use \
         `Context::checkable`",
    )))
}

fn receipt(context: &Context, output: &Value) -> Value {
    let Outcome::Succeeded { then, checkpoint, .. } = context.succeeded(Value::Null) else {
        return output.clone();
    };
    let result = context.result();
    let has_additions = !then.is_empty() || checkpoint.is_some() || result.is_some();
    // An output that has the field itself is wrapped too, so that data cannot add steps.
    if !has_additions && output.get(OUTCOME_FIELD).is_none() {
        return output.clone();
    }
    let mut kept = json!({ "output": output, "then": then, "checkpoint": checkpoint });
    if let Some(result) = result {
        kept["result"] = result;
    }
    let mut fields = output.as_object().cloned().unwrap_or_default();
    fields.insert(OUTCOME_FIELD.to_owned(), kept);
    Value::Object(fields)
}

fn replay(context: &Context, receipt: Value) -> HandlerResult {
    let Some(kept) = receipt.get(OUTCOME_FIELD).filter(|kept| kept.is_object()) else {
        return Ok(receipt);
    };
    for step in kept["then"].as_array().into_iter().flatten() {
        context.add_step(step.clone());
    }
    if let Some(checkpoint) = kept["checkpoint"].as_str() {
        context.checkpoint(checkpoint);
    }
    if let Some(result) = kept.get("result") {
        context.set_result(result)?;
    }
    Ok(kept["output"].clone())
}

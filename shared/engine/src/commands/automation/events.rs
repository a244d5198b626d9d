//! Turns the event of a trigger into a task, a signal or both.

use async_recursion::async_recursion as boxed;
use serde_json::{Map, Value, json};
use standfast_domain::canonical::digest_hex;
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::TaskId;
use standfast_domain::json::VALUE_BYTES_MAX;
use standfast_domain::plan::flow::{KeyScope, evaluated_key};
use standfast_domain::plan::read::IDEMPOTENCY_KEY_BYTES_MAX;
use standfast_domain::plan::trigger::{EventSource, SignalSpec, SignatureScheme, TriggerSpec};
use standfast_domain::rules::Submission;
use standfast_domain::schedule::Target;
use standfast_expressions::{EvaluationContext, Expression, json_bytes};

use super::templates::{EVENT, evaluate, evaluate_input, run_body};
use super::{Automation, Trigger, TriggerMessage};
use crate::commands::trace_context;
use crate::mailboxes::{NewMessage, Origin, PreparedMessage, SentMessage};
use crate::{EngineError, RequestError};

/// What an event will do. Nothing is stored yet.
#[derive(Debug)]
pub enum PreparedEvent {
    Ignored,
    Start(Box<Submission>),
    Send(Box<PreparedMessage>),
}

#[derive(Debug)]
pub enum EventOutcome {
    Ignored,
    /// Its task, and whether that is new.
    Started(TaskId, bool),
    Sent(Box<SentMessage>),
}

impl PreparedEvent {
    /// Returns the key whose events must be handled in order.
    pub fn order_key(&self) -> Option<String> {
        match self {
            Self::Ignored => None,
            Self::Start(it) => it
                .plan
                .flow
                .singleton
                .as_ref()
                .map(|it| &it.key)
                .or(it.idempotency_key.as_ref())
                .cloned(),
            Self::Send(it) => Some(it.address.id().to_string()),
        }
    }
}

impl Automation<'_> {
    /// Evaluates a trigger for a message.
    #[boxed]
    pub async fn prepare_event(
        &self,
        name: &str,
        trigger: &Trigger,
        mut event: TriggerMessage,
    ) -> Result<PreparedEvent, RequestError> {
        let spec = &trigger.spec;
        open(spec, &mut event)?;
        let mut context = EVENT.context(json!(event));
        if let Some(filter) = &spec.filter {
            let matches = Expression::parse(filter).and_then(|it| it.evaluate_bool(&context));
            if !matches.map_err(|error| RequestError::invalid("/if", error.message))? {
                return Ok(PreparedEvent::Ignored);
            }
        }
        let id = key_of(spec.id.as_ref(), &context, "/id")?
            .or(event.id.clone())
            .filter(|it| !it.is_empty());
        let (key, traceparent) =
            (key_of(spec.key.as_ref(), &context, "/key")?, event.header("traceparent"));
        let (creator, owner) = (self.identity(&trigger.creator).await?, trigger.key_owner());
        let mut start = None;
        if let Some(target) = &spec.target {
            let is_conversation = spec.signal.as_ref().is_some_and(|it| it.name.is_none());
            let input = if is_conversation {
                Map::new()
            } else {
                self.input(target, &context, &event.body).await?
            };
            let mut body = run_body(target, input, &mut context)?;
            if body["labels"].is_null() || body["labels"].is_object() {
                body["labels"]["trigger"] = name.into();
            }
            if let Some(key) = key.as_ref().filter(|_| spec.signal.is_some()) {
                // Not by the trigger's name: several triggers may feed one task.
                body["idempotency_key"] =
                    format!("receiver/{}/{}", target.name(), digest_hex(&json!(key))).into();
            }
            start = Some(body);
        }
        if let Some(signal) = &spec.signal {
            let id = id.ok_or_else(|| missing_id("id"))?;
            let id = if id.len() > IDEMPOTENCY_KEY_BYTES_MAX { digest_hex(&id.into()) } else { id };
            let new = NewMessage {
                id: Some(id),
                start,
                traceparent,
                ..message(signal, &context, event.body)?
            };
            let message =
                self.submitter(&creator).prepare_message(new, Some((name, owner))).await?;
            return Ok(PreparedEvent::Send(Box::new(message)));
        }
        let unique = key.clone().or(id).ok_or_else(|| missing_id("key"))?;
        let unique = format!("trigger/{name}/{}", digest_hex(&unique.into()));
        let mut submission =
            self.prepare(&creator, start.unwrap_or_default(), Some(unique)).await?;
        let flow = &mut submission.plan.flow;
        flow.key = key.filter(|_| flow.task_key().is_none());
        flow.key_scope = Some(KeyScope { owner: owner.clone(), is_trigger: true });
        submission.traceparent = traceparent.and_then(|it| trace_context::read(&it));
        Ok(PreparedEvent::Start(Box::new(submission)))
    }

    /// Without `input`, a function gets the fields that it has parameters for, so that a producer
    /// can add others.
    async fn input(
        &self,
        target: &Target,
        context: &EvaluationContext,
        body: &Value,
    ) -> Result<Map<String, Value>, RequestError> {
        let input = match (evaluate_input(target, context)?, body) {
            (Some(input), _) => input,
            (None, Value::Object(fields)) => {
                let schema = self.registry.parameters(&target.plan).await?;
                let closed = schema.filter(|it| it["additionalProperties"] == false);
                let known = fields.iter().filter(|(name, _)| {
                    closed.as_ref().is_none_or(|it| it["properties"].get(name).is_some())
                });
                known.map(|(name, value)| (name.clone(), value.clone())).collect()
            }
            (None, _) => {
                let message = "the message body is not a JSON object; give the trigger an `input`";
                return Err(RequestError::invalid("/input", message));
            }
        };
        match input.iter().map(|(name, value)| name.len() + json_bytes(value)).sum() {
            ..=VALUE_BYTES_MAX => Ok(input),
            bytes => Err(RequestError::TooLarge(format!(
                "a task's input can have {VALUE_BYTES_MAX} bytes, found {bytes}; select fields \
                 with `input`"
            ))),
        }
    }

    /// Carries out an event. Idempotent.
    #[boxed]
    pub async fn fire(
        &self,
        event: PreparedEvent,
        origin: Origin,
    ) -> Result<EventOutcome, EngineError> {
        Ok(match event {
            PreparedEvent::Ignored => EventOutcome::Ignored,
            PreparedEvent::Send(it) => {
                EventOutcome::Sent(Box::new(self.engine.send_message(&it, origin).await?))
            }
            PreparedEvent::Start(submission) => match self.engine.submit(*submission).await {
                Ok((task, is_new)) => EventOutcome::Started(task, is_new),
                // A duplicate need not have the same body.
                Err(EngineError::Refused(
                    CommandRejection::IdempotencyKeyReused(task)
                    | CommandRejection::AlreadyRunning(task),
                )) => EventOutcome::Started(task, false),
                Err(error) => return Err(error),
            },
        })
    }
}

/// Unwraps an event. A webhook also recognises CloudEvents, and the usual places of an ID and a
/// type.
fn open(spec: &TriggerSpec, event: &mut TriggerMessage) -> Result<(), RequestError> {
    let has_input = spec.target.as_ref().is_some_and(|it| it.input.is_some())
        || spec.signal.as_ref().is_some_and(|it| it.payload.is_some());
    let (mut format, mut signed_id) = (spec.unwrap.as_deref(), None);
    if let EventSource::Webhook { webhook } = &spec.source {
        let field = |name: &str| event.body[name].as_str().map(str::to_owned);
        event.kind = event.kind.take().or(field("type"));
        signed_id = match webhook.verify {
            SignatureScheme::Stripe => field("id"),
            SignatureScheme::Standard | SignatureScheme::Github => event.id.clone(),
            SignatureScheme::Bearer => None,
        };
        let is_cloud_event =
            field("specversion").is_some() || event.headers.contains_key("ce-specversion");
        format = format.or(is_cloud_event.then_some("cloudevents"));
    }
    format.map_or(Ok(()), |format| event.unwrap(format, has_input))?;
    // The headers of a CloudEvent are not signed, so a replay could change its ID.
    event.id = signed_id.or(event.id.take());
    Ok(())
}

fn message(
    signal: &SignalSpec,
    context: &EvaluationContext,
    body: Value,
) -> Result<NewMessage, RequestError> {
    Ok(NewMessage {
        name: key_of(signal.name.as_ref(), context, "/signal/name")?,
        key: key_of(Some(&signal.key), context, "/signal/key")?,
        payload: signal
            .payload
            .as_ref()
            .map_or(Ok(body), |it| evaluate(it, context, "/signal/payload"))?,
        keep: signal.keep.map(|span| format!("{}ms", span.0).into()),
        to: signal.to.as_ref().map(ToString::to_string),
        ..NewMessage::default()
    })
}

fn key_of(
    template: Option<&String>,
    context: &EvaluationContext,
    at: &str,
) -> Result<Option<String>, RequestError> {
    let Some(template) = template else { return Ok(None) };
    let key = evaluated_key(&evaluate(&template.as_str().into(), context, at)?);
    key.map(Some).map_err(|message| RequestError::invalid(at, message))
}

fn missing_id(field: &str) -> RequestError {
    let message = format!(
        "the message has no ID; set its `message_id`, or the trigger's `{field}`, so that a \
         redelivery is recognised"
    );
    RequestError::invalid(&format!("/{field}"), message)
}

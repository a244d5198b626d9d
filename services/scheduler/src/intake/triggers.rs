//! Consumes the queues of event triggers.
//!
//! A message is signed for its trigger on arrival. Its rejected copy keeps that signature, so it
//! can be requeued through the intake queue, while no publisher can address a trigger there.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use standfast_engine::EngineError;
use standfast_engine::commands::automation::{
    Automation, PreparedEvent, Trigger, TriggerMessage, Triggers,
};
use standfast_engine::installation::signatures::MessageSender;
use standfast_engine::ports::{Delivery, JSON_HEADERS, MessageSource, TYPE_HEADER};
use standfast_protocol::amqp::{SENDER_HEADER, TRIGGER};
use standfast_protocol::problem::ProblemKind;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::problems::refused;
use super::rejection::signed_content;
use super::{Intake, IntakeError, RETRY_DELAY, body, header, wait};

/// Holds the routing key with which a trigger's message was published.
const EVENT_KEY_HEADER: &str = "standfast-event-routing-key";
/// The prefix of a trigger's name as a sender. No broker user's principal can contain it.
const SENDER_PREFIX: &str = "trigger/";
/// How often bindings are restored, in case an exchange was deleted and declared again.
const REBIND_INTERVAL: Duration = Duration::from_secs(60);

pub(super) fn trigger_sender(name: &str) -> MessageSender {
    MessageSender::User(format!("{SENDER_PREFIX}{name}"))
}

impl Intake {
    pub(super) fn automation(&self) -> Automation<'_> {
        let (engine, registry, handlers) = (&self.engine, &*self.registry, &*self.handlers);
        Automation { engine, registry, handlers, tokens: &self.tokens, retention: self.retention }
    }

    /// Keeps one consumer for each trigger.
    pub(super) async fn consume_triggers(self: Arc<Self>, shutdown: CancellationToken) {
        let (mut consumers, tasks) =
            (BTreeMap::<String, (MessageSource, CancellationToken)>::new(), TaskTracker::new());
        let mut rebind_at = Instant::now();
        loop {
            if let Ok(triggers) = self.automation().triggers().await {
                let queue = |name: &String| triggers.get(name)?.queue(name);
                for (name, (_, stop)) in consumers
                    .extract_if(.., |name, (source, _)| queue(name).as_ref() != Some(source))
                {
                    stop.cancel();
                    // The consumer may have declared the queue again after its deletion.
                    if triggers.get(&name).and_then(Trigger::binding).is_none() {
                        let _ = self.engine.broker().delete_trigger(&name).await;
                    }
                }
                self.count_failing(&triggers).await;
                if rebind_at <= Instant::now() {
                    shutdown.run_until_cancelled(self.rebind(&triggers)).await;
                    rebind_at = Instant::now() + REBIND_INTERVAL;
                }
                for (name, source) in triggers.keys().filter_map(|name| Some((name, queue(name)?)))
                {
                    consumers.entry(name.clone()).or_insert_with(|| {
                        let stop = shutdown.child_token();
                        tasks.spawn(self.clone().consume(source.clone(), stop.clone()));
                        (source, stop)
                    });
                }
            }
            if !wait(RETRY_DELAY, &shutdown).await {
                break;
            }
        }
        tasks.close();
        tasks.wait().await;
    }

    async fn count_failing(&self, triggers: &Triggers) {
        let (mut by_token, mut failing) = (BTreeMap::new(), 0);
        for trigger in triggers.values() {
            by_token.entry(&trigger.creator.token).or_insert((trigger, 0)).1 += 1;
        }
        for (trigger, count) in by_token.into_values() {
            if let Ok(Some(_)) = self.automation().trigger_error(trigger).await {
                failing += count;
            }
        }
        self.gauges.triggers_failing.store(failing, Ordering::Relaxed);
    }

    async fn rebind(&self, triggers: &Triggers) {
        for (trigger, definition) in triggers {
            if let Some(binding) = definition.binding()
                && let Err(error) = self.engine.broker().bind_trigger(trigger, binding).await
            {
                tracing::warn!(trigger, %error, "failed to bind a trigger");
            }
        }
    }

    /// Marks a message from a trigger's queue as meant for that trigger. Returns false if another
    /// application's queue no longer has one.
    pub(super) async fn address_to_trigger(
        &self,
        source: &MessageSource,
        delivery: &mut Delivery,
    ) -> Result<bool, EngineError> {
        let name = match source {
            MessageSource::Trigger(name) => Some(name.clone()),
            _ => self
                .automation()
                .triggers()
                .await?
                .iter()
                .find(|(name, it)| it.queue(name).as_ref() == Some(source))
                .map(|(name, _)| name.clone()),
        };
        let Some(name) = &name else { return Ok(false) };
        let mut content = signed_content(delivery);
        content.routing_key = TRIGGER;
        let signature = self.tokens.sign_message(&trigger_sender(name), &content).await?;
        let routing_key = std::mem::replace(&mut delivery.routing_key, TRIGGER.to_owned());
        delivery.headers.retain(|(name, _)| name != SENDER_HEADER && name != EVENT_KEY_HEADER);
        delivery.headers.push((SENDER_HEADER.to_owned(), signature));
        delivery.headers.push((EVENT_KEY_HEADER.to_owned(), routing_key));
        delivery.reply_to = None; // it belongs to the message's other consumers
        Ok(true)
    }

    /// Returns the name of the trigger for which a message was signed.
    pub(super) async fn trigger_of(&self, delivery: &Delivery) -> Result<String, IntakeError> {
        let signature = header(delivery, SENDER_HEADER).unwrap_or_default();
        let sender = self.tokens.verify_signature(signature, &signed_content(delivery)).await;
        let name = match sender.map_err(IntakeError::RetryLater)? {
            Some(MessageSender::User(user)) => user.strip_prefix(SENDER_PREFIX).map(str::to_owned),
            Some(MessageSender::Token(_)) | None => None,
        };
        name.ok_or_else(|| {
            refused(ProblemKind::Unauthorized, "publish to the trigger's exchange instead")
        })
    }

    pub(super) async fn evaluate_trigger(
        &self,
        delivery: &Delivery,
    ) -> Result<PreparedEvent, IntakeError> {
        let (name, automation) = (self.trigger_of(delivery).await?, self.automation());
        let trigger = automation.trigger(&name).await?;
        let prepared = automation.prepare_event(&name, &trigger, event(delivery)?).await;
        prepared.map_err(|error| match error.into() {
            IntakeError::Problem(mut problem) => {
                problem.detail.insert_str(0, &format!("trigger `{name}`: "));
                IntakeError::Problem(problem)
            }
            retry => retry,
        })
    }
}

fn event(delivery: &Delivery) -> Result<TriggerMessage, IntakeError> {
    let typed: Vec<String> = header(delivery, JSON_HEADERS)
        .and_then(|it| serde_json::from_str(it).ok())
        .unwrap_or_default();
    let headers = delivery.headers.iter().filter(|(name, _)| !name.starts_with("standfast-"));
    let headers = headers.map(|(name, text)| {
        let value = typed.contains(name).then(|| serde_json::from_str(text).ok()).flatten();
        (name.clone(), value.unwrap_or_else(|| text.as_str().into()))
    });
    Ok(TriggerMessage {
        id: delivery.message_id.clone(),
        kind: header(delivery, TYPE_HEADER).map(str::to_owned),
        correlation_id: delivery.correlation_id.clone(),
        routing_key: header(delivery, EVENT_KEY_HEADER).unwrap_or_default().to_owned(),
        headers: headers.collect(),
        body: body(delivery)?,
        ..TriggerMessage::default()
    })
}

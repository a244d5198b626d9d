//! Consumes the queues of event triggers.
//!
//! A message is signed for its trigger on arrival. Its rejected copy keeps that signature, so it
//! can be requeued through the intake queue, while no publisher can address a trigger there.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use standfast_engine::commands::automation::{Automation, Trigger, TriggerMessage};
use standfast_engine::installation::signatures::MessageSender;
use standfast_engine::ports::{Delivery, MessageSource};
use standfast_engine::{EngineError, RequestError};
use standfast_protocol::amqp::{SENDER_HEADER, TRIGGER};
use standfast_protocol::problem::ProblemKind;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::problems::{refusal_problem, refused};
use super::rejection::signed_content;
use super::{Intake, IntakeAnswer, IntakeError, RETRY_DELAY, body, header, wait};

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
    fn automation(&self) -> Automation<'_> {
        let (engine, registry, handlers) = (&self.engine, &*self.registry, &*self.handlers);
        Automation { engine, registry, handlers, tokens: &self.tokens, retention: self.retention }
    }

    /// Keeps one consumer for each trigger.
    pub(super) async fn consume_triggers(self: Arc<Self>, shutdown: CancellationToken) {
        let (mut consumers, tasks) =
            (BTreeMap::<String, CancellationToken>::new(), TaskTracker::new());
        let mut rebind_at = Instant::now();
        loop {
            if let Ok(triggers) = self.automation().triggers().await {
                for (name, stop) in consumers.extract_if(.., |name, _| !triggers.contains_key(name))
                {
                    stop.cancel();
                    // The consumer may have declared the queue again after its deletion.
                    let _ = self.engine.broker().delete_trigger(&name).await;
                }
                if rebind_at <= Instant::now() {
                    shutdown.run_until_cancelled(self.rebind(&triggers)).await;
                    rebind_at = Instant::now() + REBIND_INTERVAL;
                }
                for name in triggers.into_keys() {
                    consumers.entry(name.clone()).or_insert_with(|| {
                        let stop = shutdown.child_token();
                        tasks.spawn(
                            self.clone().consume(MessageSource::Trigger(name), stop.clone()),
                        );
                        stop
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

    async fn rebind(&self, triggers: &BTreeMap<String, Trigger>) {
        for (trigger, definition) in triggers {
            if let Err(error) =
                self.engine.broker().bind_trigger(trigger, definition.binding()).await
            {
                tracing::warn!(trigger, %error, "failed to bind a trigger");
            }
        }
    }

    /// Marks a message from a trigger's queue as meant for that trigger.
    pub(super) async fn address_to_trigger(
        &self,
        name: &str,
        delivery: &mut Delivery,
    ) -> Result<(), EngineError> {
        let mut content = signed_content(delivery);
        content.routing_key = TRIGGER;
        let signature = self.tokens.sign_message(&trigger_sender(name), &content).await?;
        let routing_key = std::mem::replace(&mut delivery.routing_key, TRIGGER.to_owned());
        delivery.headers.retain(|(name, _)| name != SENDER_HEADER && name != EVENT_KEY_HEADER);
        delivery.headers.push((SENDER_HEADER.to_owned(), signature));
        delivery.headers.push((EVENT_KEY_HEADER.to_owned(), routing_key));
        delivery.reply_to = None; // it belongs to the message's other consumers
        Ok(())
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

    pub(super) async fn trigger(&self, delivery: &Delivery) -> Result<IntakeAnswer, IntakeError> {
        let (name, automation) = (self.trigger_of(delivery).await?, self.automation());
        let headers = delivery.headers.iter().filter(|(name, _)| !name.starts_with("standfast-"));
        let message = TriggerMessage {
            id: delivery.message_id.clone(),
            routing_key: header(delivery, EVENT_KEY_HEADER).unwrap_or_default().to_owned(),
            headers: headers.cloned().collect(),
            body: body(delivery)?,
        };
        let fired = async {
            automation.fire_trigger(&name, &automation.trigger(&name).await?, message).await
        };
        match fired.await {
            Ok(Some((_, true))) => Ok(IntakeAnswer::Triggered("created")),
            Ok(Some((_, false))) => Ok(IntakeAnswer::Triggered("known")),
            Ok(None) => Ok(IntakeAnswer::Triggered("filtered")),
            Err(RequestError::Engine(EngineError::Refused(rejection))) => {
                Err(refusal_problem(&rejection))
            }
            Err(RequestError::Engine(error)) => Err(IntakeError::RetryLater(error)),
            Err(error) => Err(refused(
                ProblemKind::InvalidRequest,
                format!("trigger `{name}`: {}", error.describe()),
            )),
        }
    }
}

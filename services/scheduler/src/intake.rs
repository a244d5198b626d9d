//! Takes in what other services publish: `submit` messages become tasks, `stop` messages stop
//! them, `signal` messages reach those that wait for one.
//!
//! A message is acknowledged once its task is stored, the reply promised with it in the outbox;
//! or once it stands in the queue of rejected messages with the problem beside it and its reply
//! is sent. So none is lost and none loops; one that comes again leads to the same task by its
//! key. The answer to such a repeat commits nothing and is sent before its message is
//! acknowledged.

mod deferral;
mod lanes;
mod messages;
mod problems;
mod rejection;
mod reply;
mod sender;
mod signal;
mod source;
mod stop;
mod submit;
mod triggers;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_recursion::async_recursion as boxed;
use serde_json::Value;
use standfast_domain::json::VALUE_BYTES_MAX;
use standfast_domain::plan::Fault;
use standfast_domain::rules::permissions::Permission;
use standfast_domain::state::ceiling::Ceiling;
use standfast_domain::time::Span;
use standfast_engine::commands::automation::{PreparedEvent, decode_body};
use standfast_engine::commands::submission::HandlerCatalog;
use standfast_engine::dispatch::registry::WorkerRegistry;
use standfast_engine::installation::refusals::RefusedCommand;
use standfast_engine::installation::tokens::TokenService;
use standfast_engine::ports::{BrokerError, BrokerMessage, Delivery, MessageSource};
use standfast_engine::runtime::labeled_counter::LabeledCounter;
use standfast_engine::{Engine, EngineError, RequestError};
use standfast_protocol::amqp::{
    MessageReply, SIGNAL, SOURCE, STOP, SUBMIT, SignalReply, SourceReply, SubmitReply, TRIGGER,
};
use standfast_protocol::messages::MessageResponse;
use standfast_protocol::problem::{Problem, ProblemKind};
use standfast_protocol::signals::SignalResponse;
use tokio_util::sync::CancellationToken;

use self::lanes::Lanes;
use self::messages::is_for_mailbox;
use self::problems::{refused, refused_with_faults};
use self::rejection::{message_id, rejected_copy};
use self::reply::reply_to;

/// The accepted routing keys. A test checks the isolation of tenants for each.
const ROUTING_KEYS: [&str; 5] = [SUBMIT, STOP, SIGNAL, SOURCE, TRIGGER];
/// Messages under way at a time.
const PREFETCH: u16 = 64;
/// The same for the overflow queue, where the messages of one full mailbox wait in front of others.
const OVERFLOW_PREFETCH: u16 = 2_000;
/// How long a reply or a rejection may wait for the broker.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(10);
/// The wait before a message is tried again while store or broker do not answer.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The intake of an installation.
pub struct Intake {
    /// Commits.
    pub engine: Engine,
    /// Knows publishers by their tokens.
    pub tokens: Arc<TokenService>,
    /// Knows announced handlers.
    pub registry: Arc<WorkerRegistry>,
    /// Knows built-in handlers.
    pub handlers: Arc<dyn HandlerCatalog>,
    /// How long an ended task is kept if its plan does not say.
    pub retention: Span,
    /// What users of the broker publish within to whom nothing was granted; none: they may not.
    pub ungranted: Option<Arc<Ceiling>>,
    /// Counts.
    pub gauges: Arc<IntakeGauges>,
}

/// What an intake counts, for metrics.
#[derive(Debug, Default)]
pub struct IntakeGauges {
    /// Messages that were dealt with: `created`, `known`, `stopped`, `signaled`, or the kind of
    /// problem.
    pub messages: LabeledCounter,
    /// Messages that wait for store or broker now.
    pub messages_held: AtomicU64,
    /// The number of triggers that reject every event.
    pub triggers_failing: AtomicU64,
}

/// What is still to be told, once it is decided what becomes of a message.
#[derive(Debug)]
enum IntakeAnswer {
    /// The reply, if one is wanted, stands in the outbox.
    InOutbox {
        /// True if the task is new.
        created: bool,
    },
    /// This, if a reply is wanted; nothing was committed for it.
    Direct(Box<SubmitReply>),
    /// This, to a signal that was taken or is kept.
    Signaled(SignalResponse),
    /// The announcement of a data source was stored.
    Announced(Box<SourceReply>),
    /// Nothing: a trigger has handled the message, with this outcome.
    Triggered(&'static str),
    /// The message is in its mailbox.
    Stored(Box<MessageResponse>),
    /// The message must move to the overflow queue, with this ticket.
    Overflowed(u128),
}

impl IntakeAnswer {
    fn problem(&self) -> Option<&Problem> {
        match self {
            Self::Direct(reply) => match &**reply {
                SubmitReply::Problem(problem) => Some(problem),
                SubmitReply::Submitted(_) | SubmitReply::Stopped(_) => None,
            },
            Self::InOutbox { .. }
            | Self::Signaled(_)
            | Self::Announced(_)
            | Self::Triggered(_)
            | Self::Stored(_)
            | Self::Overflowed(_) => None,
        }
    }
}

/// Why a message was not accepted.
#[derive(Debug)]
enum IntakeError {
    Problem(Box<Problem>),
    RetryLater(EngineError),
}

impl IntakeError {
    fn into_answer(self) -> Result<IntakeAnswer, EngineError> {
        match self {
            Self::Problem(problem) => {
                Ok(IntakeAnswer::Direct(Box::new(SubmitReply::Problem(*problem))))
            }
            Self::RetryLater(error) => Err(error),
        }
    }
}

impl Intake {
    /// Consumes the intake queue, deferred submissions and the queues of triggers until `shutdown`.
    #[boxed]
    pub async fn run(self, shutdown: CancellationToken) {
        let intake = Arc::new(self);
        tokio::join!(
            intake.clone().consume(MessageSource::Intake, shutdown.clone()),
            intake.clone().consume(MessageSource::Mailbox, shutdown.clone()),
            intake.clone().consume(MessageSource::Overflow, shutdown.clone()),
            intake.clone().consume_deferred(shutdown.clone()),
            intake.clone().consume_triggers(shutdown.clone()),
        );
    }

    async fn consume(self: Arc<Self>, source: MessageSource, shutdown: CancellationToken) {
        let prefetch = if source == MessageSource::Overflow { OVERFLOW_PREFETCH } else { PREFETCH };
        let subscribe = || self.engine.broker().subscribe(source.clone(), prefetch);
        while let Some(subscribed) = shutdown.run_until_cancelled(subscribe()).await {
            match subscribed {
                Ok(mut subscription) => {
                    let mut lanes = Lanes::new(prefetch, shutdown.clone());
                    let receive = async {
                        while let Some(delivery) = subscription.next().await {
                            let Some((delivery, event)) = self.receive(&source, delivery).await
                            else {
                                continue;
                            };
                            let (intake, shutdown) = (self.clone(), shutdown.clone());
                            let key = event.as_ref().and_then(PreparedEvent::order_key);
                            lanes
                                .spawn(key, async move {
                                    intake.handle_message(delivery, event, &shutdown).await
                                })
                                .await;
                        }
                    };
                    shutdown.run_until_cancelled(receive).await;
                    lanes.finish().await;
                    subscription.close().await;
                }
                Err(error) => tracing::warn!(%error, "intake is unavailable; retrying"),
            }
            wait(RETRY_DELAY, &shutdown).await;
        }
    }

    /// Converts a message from any source to the intake format. One from an ordered
    /// source is evaluated too, to find its key. Returns `None` for the spare copy of a signal.
    async fn receive(
        &self,
        source: &MessageSource,
        mut delivery: Delivery,
    ) -> Option<(Delivery, Option<PreparedEvent>)> {
        if *source != MessageSource::Overflow {
            delivery.headers.retain(|(name, _)| name != deferral::TICKET_HEADER);
        }
        match source {
            MessageSource::Deferred | MessageSource::Overflow => deferral::restore(&mut delivery),
            MessageSource::Trigger(_) | MessageSource::External(_) => {
                while self.address_to_trigger(source, &mut delivery).await != Ok(true) {
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
            _ if delivery.routing_key == SIGNAL
                && is_for_mailbox(&delivery) != (*source == MessageSource::Mailbox) =>
            {
                delivery.acker.ack().await;
                return None;
            }
            _ => {}
        }
        let mut held = None;
        while source.is_ordered() {
            match self.prepare_event(&delivery).await {
                Err(IntakeError::RetryLater(error)) => {
                    held.get_or_insert_with(|| {
                        HeldMessage::begin(&self.gauges, &delivery, Some(error.to_string()))
                    });
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                prepared => return Some((delivery, prepared.ok())),
            }
        }
        Some((delivery, None))
    }

    /// Handles one message to its end, or leaves it unacknowledged at the shutdown.
    async fn handle_message(
        &self,
        delivery: Delivery,
        mut event: Option<PreparedEvent>,
        shutdown: &CancellationToken,
    ) {
        let mut held = None;
        let mut kept = false;
        loop {
            let accepted = self.accept_durably(&delivery, event.take(), shutdown).await;
            let (waits, outage) = match accepted {
                Ok(answer) => match self.finish(&delivery, &answer, &mut kept).await {
                    Ok(()) => {
                        self.gauges.messages.add(outcome(&answer));
                        delivery.acker.ack().await;
                        return;
                    }
                    Err(error) => (error.to_string(), false),
                },
                Err(error) => (error.to_string(), error.is_outage()), // said once for all
            };
            // An outage of the store is said once for all.
            let said = (!outage).then_some(waits);
            held.get_or_insert_with(|| HeldMessage::begin(&self.gauges, &delivery, said));
            tokio::select! {
                biased;
                () = shutdown.cancelled() => return,
                () = tokio::time::sleep(RETRY_DELAY) => {}
            }
        }
    }

    /// Returns a result only once a failover cannot lose it.
    async fn accept_durably(
        &self,
        delivery: &Delivery,
        event: Option<PreparedEvent>,
        shutdown: &CancellationToken,
    ) -> Result<IntakeAnswer, EngineError> {
        let timeline = self.engine.timeline().await?;
        let answer = match event {
            Some(event) => self.fire(delivery, Some(event)).await.or_else(IntakeError::into_answer),
            None => self.accept(delivery).await,
        }?;
        if !self.engine.confirms_submissions()
            && [SUBMIT, SIGNAL, TRIGGER].contains(&&*delivery.routing_key)
        {
            return Ok(answer);
        }
        // Handling it again could duplicate a message without an ID, so only a failover does that.
        while let Err(error) = self.engine.confirm(timeline).await {
            if self.engine.timeline().await.is_ok_and(|it| it != timeline)
                || !wait(RETRY_DELAY, shutdown).await
            {
                return Err(error);
            }
        }
        Ok(answer)
    }

    /// Accepts or refuses; an error means that it is not known yet.
    async fn accept(&self, delivery: &Delivery) -> Result<IntakeAnswer, EngineError> {
        let done = match ROUTING_KEYS.into_iter().find(|key| *key == delivery.routing_key) {
            Some(SUBMIT) => self.submit(delivery).await,
            Some(STOP) => self.stop(delivery).await,
            Some(SIGNAL) if !is_for_mailbox(delivery) => self.signal(delivery).await,
            Some(SOURCE) => self.announce(delivery).await,
            Some(SIGNAL | TRIGGER) => self.fire(delivery, None).await,
            _ => {
                let other = &delivery.routing_key;
                let detail = format!(
                    "unknown routing key `{other}`; expected `{SUBMIT}`, `{STOP}`, `{SIGNAL}` or \
                     `{SOURCE}`"
                );
                Err(refused(ProblemKind::InvalidRequest, detail))
            }
        };
        done.or_else(IntakeError::into_answer)
    }

    /// Makes what a rejected message keeps: its sender sealed, if one is known. Want of a right
    /// is counted and logged here, once for each message.
    async fn rejected(
        &self,
        delivery: &Delivery,
        problem: &Problem,
    ) -> Result<BrokerMessage, EngineError> {
        let (signature, principal) = self.seal(delivery).await?.unzip();
        let principal = principal.unwrap_or_else(|| "nobody".to_owned());
        let right = match problem.known() {
            Some(ProblemKind::Unauthorized) => Some("token"),
            Some(ProblemKind::Forbidden) => Some(Permission::Submit.as_str()),
            Some(_) | None => None,
        };
        let command = format!("{} {}", delivery.routing_key, message_id(delivery));
        match right {
            Some(right) => self.tokens.record_refusal(&RefusedCommand {
                principal: &principal,
                right,
                task: None,
                command: &command,
            }),
            None => {
                let message_id = message_id(delivery);
                let correlation_id = &delivery.correlation_id;
                tracing::info!(principal, message_id, correlation_id, %problem, "message rejected");
            }
        }
        let now = self.engine.now().await?;
        Ok(rejected_copy(delivery, problem, now, signature))
    }

    /// Sends the reply that is still to be sent, and before it the message itself to the rejected
    /// ones if it was refused, unless it is `kept` there already.
    async fn finish(
        &self,
        delivery: &Delivery,
        answer: &IntakeAnswer,
        kept: &mut bool,
    ) -> Result<(), BrokerError> {
        let kind = answer.problem().and_then(Problem::known);
        if kind == Some(ProblemKind::QueueFull) {
            return self.defer(delivery).await;
        }
        // A singleton that was skipped has been handled as its sender asked.
        if let Some(problem) =
            answer.problem().filter(|_| kind != Some(ProblemKind::AlreadyRunning))
            && !*kept
        {
            let rejection = self.rejected(delivery, problem).await;
            let rejection = rejection.map_err(|e| BrokerError::Unavailable(e.to_string()))?;
            for result in self.engine.broker().publish(vec![rejection], PUBLISH_TIMEOUT).await {
                result?;
            }
            *kept = true;
        }
        let reply = match answer {
            IntakeAnswer::InOutbox { .. } | IntakeAnswer::Triggered(_) => None,
            IntakeAnswer::Direct(reply) => reply_to(delivery, reply),
            IntakeAnswer::Overflowed(ticket) => {
                return self.set_aside(delivery, Some(*ticket)).await;
            }
            IntakeAnswer::Stored(it) => reply_to(delivery, &MessageReply::Signaled(it.clone())),
            IntakeAnswer::Announced(reply) => reply_to(delivery, reply),
            IntakeAnswer::Signaled(taken) => {
                reply_to(delivery, &SignalReply::Signaled(taken.clone()))
            }
        };
        let Some(reply) = reply else { return Ok(()) };
        for result in self.engine.broker().publish(vec![reply.message()], PUBLISH_TIMEOUT).await {
            match result {
                Ok(()) => {}
                Err(BrokerError::Refused(reason)) => {
                    tracing::info!(reply_to = ?delivery.reply_to, reason,
                        "the reply has no recipient");
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

/// A message that waits for store or broker; counted as long as it does. The first of them is
/// logged, and the end of the last.
struct HeldMessage<'g>(&'g IntakeGauges);

impl<'g> HeldMessage<'g> {
    fn begin(gauges: &'g IntakeGauges, delivery: &Delivery, error: Option<String>) -> Self {
        if gauges.messages_held.fetch_add(1, Ordering::Relaxed) == 0
            && let Some(error) = error
        {
            tracing::warn!(message_id = ?delivery.message_id, error, "message processing paused");
        }
        Self(gauges)
    }
}

impl Drop for HeldMessage<'_> {
    fn drop(&mut self) {
        if self.0.messages_held.fetch_sub(1, Ordering::Relaxed) == 1 {
            tracing::info!("message processing resumed");
        }
    }
}

/// Gives the word that a message is counted under.
fn outcome(answer: &IntakeAnswer) -> &'static str {
    let reply = match answer {
        IntakeAnswer::InOutbox { created: true } => return "created",
        IntakeAnswer::InOutbox { created: false } => return "known",
        IntakeAnswer::Overflowed(_) => return "mailbox_full",
        IntakeAnswer::Stored(it) if it.duplicate => return "known",
        IntakeAnswer::Signaled(_) | IntakeAnswer::Stored(_) => return "signaled",
        IntakeAnswer::Announced(_) => return "announced",
        IntakeAnswer::Triggered(outcome) => return outcome,
        IntakeAnswer::Direct(reply) => reply,
    };
    match &**reply {
        SubmitReply::Submitted(accepted) if accepted.created => "created",
        SubmitReply::Submitted(_) => "known",
        SubmitReply::Stopped(_) => "stopped",
        SubmitReply::Problem(problem) => problem.known().map_or("unknown", ProblemKind::slug),
    }
}

/// Waits, and returns false if the shutdown comes first.
async fn wait(delay: Duration, shutdown: &CancellationToken) -> bool {
    shutdown.run_until_cancelled(tokio::time::sleep(delay)).await.is_some()
}

fn header<'d>(delivery: &'d Delivery, name: &str) -> Option<&'d str> {
    let found = delivery.headers.iter().find(|(key, _)| key == name);
    found.map(|(_, value)| value.as_str())
}

/// Reads a message's body.
fn body(delivery: &Delivery) -> Result<Value, IntakeError> {
    decode_body(&delivery.body, VALUE_BYTES_MAX).map_err(|error| match error {
        RequestError::Invalid(faults) => {
            refused_with_faults(ProblemKind::InvalidJson, "the body is not valid JSON", faults)
        }
        // Released clients expect this type for an oversized message.
        RequestError::TooLarge(message) => {
            let fault = Fault { pointer: String::new(), message: message.clone() };
            refused_with_faults(ProblemKind::InvalidJson, &message, vec![fault])
        }
        other => other.into(),
    })
}

#[cfg(test)]
mod tests;

//! Submits plans over AMQP and waits for replies and results.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_recursion::async_recursion as boxed;
use futures::StreamExt;
use lapin::options::{
    BasicConsumeOptions, BasicPublishOptions, ConfirmSelectOptions, QueueDeclareOptions,
};
use lapin::types::{AMQPValue, FieldTable, ShortString};
use lapin::uri::{AMQPUri, SASLMechanism};
use lapin::{BasicProperties, Channel, Confirmation, Connection, Consumer};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use standfast_protocol::amqp::{EXCHANGE, RESULT_TO_HEADER, SIGNAL, SUBMIT, TOKEN_HEADER};
use standfast_protocol::headers::JSON;
use standfast_protocol::messages::{MessageRequest, MessageResponse};
use standfast_protocol::problem::Problem;
use standfast_protocol::results::TaskResult;
use standfast_protocol::tasks::{SubmitRequest, SubmitResponse};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use crate::amqp::{connect, in_time, parse_uri, short};
use crate::backoff::Backoff;
use crate::client::{key_for, new_key};
use crate::error::Error;
use crate::http::trim_token;
use crate::lock;
use crate::result::{ResultError, decode};

/// The default reply timeout.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);
/// Delivery mode of a message that outlives a restart of the broker.
const PERSISTENT: u8 = 2;

type PendingReplies = Arc<Mutex<HashMap<String, mpsc::UnboundedSender<Reply>>>>;

/// A message in the reply queue. Messages can be reordered or duplicated.
#[derive(Deserialize)]
#[serde(untagged)]
enum Reply {
    Result {
        result: Box<TaskResult>,
    },
    /// The submission was rejected, or its result is too large for a message.
    Problem {
        problem: Box<Problem>,
    },
    Submitted {
        submitted: SubmitResponse,
    },
    Signaled {
        signaled: MessageResponse,
    },
}

/// The replies to one submission. They end when the connection is lost.
struct Replies {
    messages: mpsc::UnboundedReceiver<Reply>,
    correlation: String,
    pending: PendingReplies,
}

impl Drop for Replies {
    fn drop(&mut self) {
        lock(&self.pending).remove(&self.correlation);
    }
}

struct Submission<'a> {
    routing_key: &'static str,
    key: &'a str,
    body: Vec<u8>,
    /// Whether the result is sent to the reply queue.
    awaits_result: bool,
}

/// Submits plans over AMQP.
///
/// The publisher connects on first use and reconnects as needed. It can be shared: messages are
/// published one at a time, and replies are awaited concurrently.
pub struct AmqpPublisher {
    uri: AMQPUri,
    token: Option<String>,
    exchange: String,
    result_queue: Option<String>,
    has_connected: AtomicBool,
    reply_timeout: Duration,
    session: tokio::sync::Mutex<Option<PublisherSession>>,
}

/// Leaves out the address, which may hold a password, and the token.
impl std::fmt::Debug for AmqpPublisher {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("AmqpPublisher").field("exchange", &self.exchange).finish_non_exhaustive()
    }
}

/// A connection with its reply queue. The connection closes when this is dropped.
struct PublisherSession {
    _connection: Connection,
    channel: Channel,
    reply_queue: ShortString,
    pending: PendingReplies,
    /// Ends when no more replies can come.
    replies: JoinHandle<()>,
}

impl AmqpPublisher {
    /// Creates a publisher that authenticates as the broker user, without connecting yet.
    pub fn new(url: &str) -> Result<Self, Error> {
        Ok(Self {
            uri: parse_uri(url)?,
            token: None,
            result_queue: None,
            has_connected: AtomicBool::new(false),
            exchange: EXCHANGE.to_owned(),
            reply_timeout: REPLY_TIMEOUT,
            session: tokio::sync::Mutex::new(None),
        })
    }

    /// Acts as the principal of a token rather than as the broker's user.
    pub fn token(mut self, token: impl Into<String>) -> Self {
        self.token = Some(trim_token(&token.into()).to_owned());
        self
    }

    /// Sets the exchange. The default is `standfast`.
    pub fn exchange(mut self, exchange: impl Into<String>) -> Self {
        self.exchange = exchange.into();
        self
    }

    /// Sets the reply timeout. The default is 30 seconds.
    pub fn reply_timeout(mut self, timeout: Duration) -> Self {
        self.reply_timeout = timeout;
        self
    }

    /// Requests that each task's result be published to an existing queue, at least once, as
    /// `{"task": …, "result": …}`. Use a durable queue if results must outlive this process.
    pub fn results_to(mut self, queue: impl Into<String>) -> Self {
        self.result_queue = Some(queue.into());
        self
    }

    /// Submits a plan and waits for its result, like [`TaskHandle::result`](crate::TaskHandle).
    ///
    /// If the connection is lost, the plan is submitted again under the same key, which requests
    /// the same task's result. [`AmqpPublisher::results_to`] does not apply. A result above
    /// 256 KiB is a `too_large` error; read it with a [`Client`](crate::Client).
    pub async fn call<O: DeserializeOwned>(
        &self,
        plan: serde_json::Value,
        timeout: impl Into<Option<Duration>>,
    ) -> Result<O, ResultError> {
        let (key, mut task) = (key_for(&plan), None);
        let body = serde_json::to_vec(&SubmitRequest { plan, plan_dir: None });
        let submission = Submission {
            routing_key: SUBMIT,
            key: &key,
            body: body.map_err(Error::from)?,
            awaits_result: true,
        };
        let waiting = self.wait_for_result(&submission, &mut task);
        let waited = tokio::time::timeout(timeout.into().unwrap_or(Duration::MAX), waiting).await;
        match (waited, task) {
            (Ok(result), _) => decode(result?),
            (Err(_), Some(task)) => Err(ResultError::Timeout { task }),
            (Err(_), None) => Err(Error::NoReply { key }.into()),
        }
    }

    /// Stores the task's ID in `task` as soon as it is known.
    async fn wait_for_result(
        &self,
        submission: &Submission<'_>,
        task: &mut Option<String>,
    ) -> Result<TaskResult, Error> {
        let mut backoff = Backoff::new();
        loop {
            let mut replies = match self.publish(submission).await {
                // A broker that has never been reached may be a mistake in the URL.
                Err(error) if error.is_passing() && self.has_connected.load(Ordering::Relaxed) => {
                    tracing::warn!(%error, "the broker is unavailable");
                    tokio::time::sleep(backoff.next_pause(None)).await;
                    continue;
                }
                published => published?,
            };
            while let Some(reply) = replies.messages.recv().await {
                match reply {
                    Reply::Result { result } => return Ok(*result),
                    Reply::Problem { problem } => return Err(Error::Problem(problem)),
                    Reply::Submitted { submitted } => *task = Some(submitted.id),
                    Reply::Signaled { .. } => {}
                }
            }
            tokio::time::sleep(backoff.next_pause(None)).await;
        }
    }

    /// Submits a plan. Each call creates one task, unless the plan has an `idempotency_key`.
    pub async fn submit(&self, plan: serde_json::Value) -> Result<SubmitResponse, Error> {
        let key = key_for(&plan);
        self.submit_keyed(&SubmitRequest { plan, plan_dir: None }, &key).await
    }

    /// Submits a plan with an idempotency key. The same key and plan return the same task.
    ///
    /// A submission that the broker has confirmed is processed even if this method returns
    /// [`Error::NoReply`].
    pub async fn submit_keyed(
        &self,
        request: &SubmitRequest,
        key: &str,
    ) -> Result<SubmitResponse, Error> {
        let body = serde_json::to_vec(request)?;
        let mut replies = self
            .publish(&Submission { routing_key: SUBMIT, key, body, awaits_result: false })
            .await?;
        match tokio::time::timeout(self.reply_timeout, replies.messages.recv()).await {
            Ok(Some(Reply::Submitted { submitted })) => Ok(submitted),
            Ok(Some(Reply::Problem { problem })) => Err(Error::Problem(problem)),
            Ok(_) | Err(_) => Err(Error::NoReply { key: key.to_owned() }),
        }
    }

    /// Sends a signal by key, like [`Client::signal_by_key`](crate::Client::signal_by_key).
    ///
    /// A signal for a full mailbox waits in the broker, and this method returns [`Error::NoReply`].
    pub async fn signal_by_key(&self, signal: &MessageRequest) -> Result<MessageResponse, Error> {
        let mut signal = signal.clone();
        let key = signal.id.take().unwrap_or_else(crate::client::new_key);
        let body = serde_json::to_vec(&signal)?;
        let mut replies = self
            .publish(&Submission { routing_key: SIGNAL, key: &key, body, awaits_result: false })
            .await?;
        match tokio::time::timeout(self.reply_timeout, replies.messages.recv()).await {
            Ok(Some(Reply::Signaled { signaled })) => Ok(signaled),
            Ok(Some(Reply::Problem { problem })) => Err(Error::Problem(problem)),
            Ok(_) | Err(_) => Err(Error::NoReply { key }),
        }
    }

    /// Publishes a submission, retrying once under the same key if an existing connection is
    /// broken.
    async fn publish(&self, submission: &Submission<'_>) -> Result<Replies, Error> {
        let mut slot = self.session.lock().await;
        slot.take_if(|session| session.replies.is_finished());
        let mut may_retry = slot.is_some();
        loop {
            // The session stays in place, so that a cancelled call does not close it for others.
            let session = match &mut *slot {
                Some(session) => session,
                empty => empty.insert(PublisherSession::open(&self.uri).await?),
            };
            self.has_connected.store(true, Ordering::Relaxed);
            let sent = session.send(self, submission).await;
            if matches!(sent, Ok(_) | Err(Error::Setup(_))) {
                return sent;
            }
            *slot = None;
            match sent {
                Err(error) if may_retry => {
                    tracing::debug!(%error, "publishing again over a new connection");
                    may_retry = false;
                }
                failed => return failed,
            }
        }
    }

    fn properties(
        &self,
        reply_to: &ShortString,
        submission: &Submission<'_>,
    ) -> Result<BasicProperties, Error> {
        let result_to = match submission.awaits_result {
            true => Some(reply_to.as_str()),
            false => self.result_queue.as_deref(),
        };
        let mut headers = FieldTable::default();
        for (name, value) in [(TOKEN_HEADER, self.token.as_deref()), (RESULT_TO_HEADER, result_to)]
        {
            if let Some(value) = value {
                headers.insert(short("header", name)?, AMQPValue::LongString(value.into()));
            }
        }
        let properties = BasicProperties::default()
            .with_content_type(short("media type", JSON)?)
            .with_delivery_mode(PERSISTENT)
            .with_message_id(short("key", submission.key)?)
            .with_reply_to(reply_to.clone());
        let properties =
            if headers.inner().is_empty() { properties } else { properties.with_headers(headers) };
        if self.token.is_some() {
            return Ok(properties);
        }
        // The broker requires `user_id` to match the connection's user, which is unknown with these
        // mechanisms. The scheduler then rejects the message with an explanation.
        match self.uri.query.auth_mechanism {
            Some(SASLMechanism::External | SASLMechanism::Anonymous) => Ok(properties),
            _ => Ok(properties.with_user_id(short("user", &self.uri.authority.userinfo.username)?)),
        }
    }
}

impl PublisherSession {
    #[boxed]
    async fn open(uri: &AMQPUri) -> Result<Self, Error> {
        let connection = connect(uri, "standfast-sdk publisher").await?;
        let channel = in_time("open a channel", connection.create_channel()).await?;
        in_time("confirms", channel.confirm_select(ConfirmSelectOptions::default())).await?;
        let options =
            QueueDeclareOptions { exclusive: true, auto_delete: true, ..Default::default() };
        let none = FieldTable::default;
        let declare = channel.queue_declare(ShortString::default(), options, none());
        let reply_queue = in_time("declare the reply queue", declare).await?.name().clone();
        let options = BasicConsumeOptions { no_ack: true, exclusive: true, ..Default::default() };
        let consume =
            channel.basic_consume(reply_queue.clone(), ShortString::default(), options, none());
        let replies = in_time("read the reply queue", consume).await?;
        let pending = PendingReplies::default();
        let replies = tokio::spawn(dispatch_replies(replies, Arc::clone(&pending)));
        Ok(Self { _connection: connection, channel, reply_queue, pending, replies })
    }

    async fn send(
        &self,
        publisher: &AmqpPublisher,
        submission: &Submission<'_>,
    ) -> Result<Replies, Error> {
        let correlation = new_key();
        let properties = publisher
            .properties(&self.reply_queue, submission)?
            .with_correlation_id(short("correlation ID", &correlation)?);
        let exchange = short("exchange", &publisher.exchange)?;
        let routing_key = short("routing key", submission.routing_key)?;
        let (sender, messages) = mpsc::unbounded_channel();
        lock(&self.pending).insert(correlation.clone(), sender);
        let replies = Replies { messages, correlation, pending: Arc::clone(&self.pending) };
        self.publish_and_confirm(exchange, routing_key, properties, &submission.body).await?;
        Ok(replies)
    }

    /// Publishes and waits for the confirm. Only one message is under way on the channel, so a
    /// returned message is this one.
    async fn publish_and_confirm(
        &self,
        exchange: ShortString,
        routing_key: ShortString,
        properties: BasicProperties,
        body: &[u8],
    ) -> Result<(), Error> {
        let options = BasicPublishOptions { mandatory: true, ..Default::default() };
        let publish = async {
            self.channel
                .basic_publish(exchange.clone(), routing_key, options, body, properties)
                .await?
                .await
        };
        match in_time("confirm the message", publish).await? {
            Confirmation::Ack(None) => Ok(()),
            Confirmation::Ack(Some(_)) => Err(Error::NotPublished(format!(
                "no queue is bound to exchange `{exchange}` for submissions; start Standfast first"
            ))),
            Confirmation::Nack(_) => {
                Err(Error::NotPublished("the broker rejected the message".to_owned()))
            }
            Confirmation::NotRequested => {
                Err(Error::NotPublished("publisher confirms are not enabled".to_owned()))
            }
        }
    }
}

/// Routes replies to their callers. On disconnect, dropping the senders wakes all callers.
async fn dispatch_replies(mut replies: Consumer, pending: PendingReplies) {
    while let Some(Ok(delivery)) = replies.next().await {
        let correlation = delivery.properties.correlation_id().as_ref().map(ToString::to_string);
        let waiting = correlation.and_then(|id| lock(&pending).get(&id).cloned());
        match (waiting, serde_json::from_slice(&delivery.data)) {
            (Some(waiting), Ok(reply)) => drop(waiting.send(reply)),
            (Some(_), Err(error)) => tracing::warn!(%error, "could not read a reply"),
            (None, _) => tracing::debug!("ignoring a reply with no pending request"),
        }
    }
    lock(&pending).clear();
}

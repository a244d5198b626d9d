//! Publishing with confirms.
//!
//! A few channels share one request queue. Each takes the pending requests, publishes them as a
//! batch and collects the confirms, so concurrent callers share a round trip. Only one task uses
//! each channel, because lapin numbers a publish and writes it in two steps, which two tasks could
//! interleave.
//!
//! **Returns.** An unroutable message is returned before its confirm. Lapin keeps a channel's
//! returns in one FIFO queue and attaches the oldest to whichever confirm completes next, so a
//! return may belong to a different publish. However, a confirm without a return found that queue
//! empty. The returns of all messages confirmed up to then have therefore been attached to earlier
//! confirms. A message's outcome is thus known once its own confirm or any later one completes
//! without a return, or once nothing is pending. Returns are matched by message ID, exchange and
//! routing key. After each confirm, all other ready confirms are read before any outcome is
//! decided, so that no earlier one is missed.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use lapin::message::BasicReturnMessage;
use lapin::options::{BasicPublishOptions, ConfirmSelectOptions};
use lapin::types::ShortString;
use lapin::{BasicProperties, Channel, Confirmation};
use standfast_ports::crash;
use tokio::sync::{Mutex, mpsc, oneshot};
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use super::connection::{ConnectionHandle, RabbitConnection, open_channel};
use super::counters::SharedRabbitCounters;
use super::settings::CALL_TIMEOUT;

/// The number of publishing channels. More would not help, because the broker has one reader per
/// connection.
const CHANNELS: usize = 4;
/// The number of in-flight messages per channel before it waits for confirms. Large enough to hide
/// the round trip, and small enough that a channel failure leaves few outcomes unknown.
const BATCH_MAX: usize = 512;
/// The capacity of the request queue. Further callers wait, each until its own deadline.
const PENDING_REQUESTS_MAX: usize = 1_024;
/// The timeout for all confirms of a batch. The channel is then discarded, so that one queue that
/// cannot confirm does not block publishing to the others.
const BATCH_TIMEOUT: Duration = Duration::from_secs(5);

/// One message, ready to be written.
#[derive(Clone)]
pub(crate) struct AmqpMessage {
    pub(crate) exchange: ShortString,
    pub(crate) routing_key: ShortString,
    pub(crate) properties: BasicProperties,
    pub(crate) body: Bytes,
    /// True if the broker should return the message when it is unroutable.
    pub(crate) mandatory: bool,
}

/// The result of publishing one message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PublishOutcome {
    /// The broker confirmed it. A mandatory message is also known to be in a queue.
    Accepted,
    /// It was unroutable.
    Returned,
    /// The broker rejected it.
    Nacked,
    /// It may or may not have been published. Holds the reason.
    Unknown(String),
}

struct PublishRequest {
    items: Vec<AmqpMessage>,
    deadline: Instant,
    answer: oneshot::Sender<Vec<PublishOutcome>>,
}

/// Queues publish requests for the channel tasks.
pub(crate) struct Publisher {
    requests: mpsc::Sender<PublishRequest>,
    link: ConnectionHandle,
    counts: Arc<SharedRabbitCounters>,
}

impl Publisher {
    /// Spawns the channel tasks, which exit when this value is dropped.
    pub(crate) fn start(link: ConnectionHandle, counts: Arc<SharedRabbitCounters>) -> Self {
        let (requests, waiting) = mpsc::channel(PENDING_REQUESTS_MAX);
        let waiting = Arc::new(Mutex::new(waiting));
        for _ in 0..CHANNELS {
            tokio::spawn(run_channel(link.clone(), waiting.clone(), counts.clone()));
        }
        Self { requests, link, counts }
    }

    /// Publishes messages in order, and returns an outcome for each by `deadline`.
    pub(crate) async fn send(
        &self,
        items: Vec<AmqpMessage>,
        deadline: Instant,
    ) -> Vec<PublishOutcome> {
        let number = items.len();
        if number == 0 {
            return Vec::new();
        }
        let (answer, answered) = oneshot::channel();
        let exchange = async {
            self.requests.send(PublishRequest { items, deadline, answer }).await.ok()?;
            answered.await.ok()
        };
        match timeout_at(deadline, exchange).await {
            Ok(Some(answers)) => answers,
            Ok(None) => vec![PublishOutcome::Unknown("the broker is closed".to_owned()); number],
            Err(_) => {
                self.counts.unanswered.add(number as u64);
                vec![PublishOutcome::Unknown(self.timeout_reason()); number]
            }
        }
    }

    fn timeout_reason(&self) -> String {
        let state = self.link.state();
        match (state.blocked, state.fault) {
            (Some(reason), _) => format!("the broker is blocking publishers: {reason}"),
            (None, Some(fault)) => fault.text,
            (None, None) => "timed out waiting for a publisher confirm".to_owned(),
        }
    }
}

/// A channel with confirms, and the connection it belongs to.
struct ConfirmChannel {
    channel: Channel,
    generation: u64,
}

/// Serves requests on one channel until the request queue is closed.
async fn run_channel(
    link: ConnectionHandle,
    waiting: Arc<Mutex<mpsc::Receiver<PublishRequest>>>,
    counts: Arc<SharedRabbitCounters>,
) {
    let mut open: Option<ConfirmChannel> = None;
    loop {
        let Some(mut requests) = take_requests(&waiting).await else { return };
        let Some(live) = link.wait().await else { return };
        if open.as_ref().is_none_or(|open| !usable(open, &live)) {
            open = open_confirm_channel(&live).await;
        }
        // Drop abandoned and expired requests instead of publishing them late.
        requests.retain(|request| !request.answer.is_closed() && request.deadline > Instant::now());
        let Some(ConfirmChannel { channel, .. }) = &open else {
            for request in requests {
                let reason = PublishOutcome::Unknown("failed to open a channel".to_owned());
                let _ = request.answer.send(vec![reason; request.items.len()]);
            }
            continue;
        };
        if !PublishBatch::new(requests).run(channel, &link, &counts).await {
            open = None;
        }
    }
}

fn usable(open: &ConfirmChannel, live: &RabbitConnection) -> bool {
    open.generation == live.generation && open.channel.status().connected()
}

async fn open_confirm_channel(live: &RabbitConnection) -> Option<ConfirmChannel> {
    let channel = open_channel(live).await.ok()?;
    let select = channel.confirm_select(ConfirmSelectOptions::default());
    timeout(CALL_TIMEOUT, select).await.ok()?.ok()?;
    Some(ConfirmChannel { channel, generation: live.generation })
}

/// Takes pending requests, up to about [`BATCH_MAX`] messages. Returns `None` once the request
/// queue is closed.
async fn take_requests(
    waiting: &Mutex<mpsc::Receiver<PublishRequest>>,
) -> Option<Vec<PublishRequest>> {
    let mut waiting = waiting.lock().await;
    let mut requests = vec![waiting.recv().await?];
    let mut messages = requests[0].items.len();
    while messages < BATCH_MAX {
        let Ok(request) = waiting.try_recv() else { break };
        messages += request.items.len();
        requests.push(request);
    }
    Some(requests)
}

/// An in-flight message.
struct PendingMessage {
    /// The index of its request in the batch.
    request: usize,
    outgoing: AmqpMessage,
    confirmed: Option<ConfirmReply>,
    decided: Option<PublishOutcome>,
}

/// The broker's confirm of a message.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ConfirmReply {
    Ack,
    Nack,
}

/// Identifies a returned message: exchange, routing key and message ID.
type ReturnKey = (String, String, String);

/// Requests that are sent together.
struct PublishBatch {
    items: Vec<PendingMessage>,
    /// For each request, its response channel and the number of undecided messages.
    answers: Vec<Option<(oneshot::Sender<Vec<PublishOutcome>>, usize)>>,
    /// Counts of returned messages that are not yet matched to an item.
    returned: HashMap<ReturnKey, usize>,
}

impl PublishBatch {
    fn new(requests: Vec<PublishRequest>) -> Self {
        let (mut items, mut answers) = (Vec::new(), Vec::new());
        for (number, request) in requests.into_iter().enumerate() {
            answers.push(Some((request.answer, request.items.len())));
            items.extend(request.items.into_iter().map(|outgoing| PendingMessage {
                request: number,
                outgoing,
                confirmed: None,
                decided: None,
            }));
        }
        Self { items, answers, returned: HashMap::new() }
    }

    /// Publishes the batch, and responds to each request as soon as all its outcomes are known.
    /// Returns false if the channel is no longer usable.
    async fn run(
        mut self,
        channel: &Channel,
        link: &ConnectionHandle,
        counts: &SharedRabbitCounters,
    ) -> bool {
        // The futures are first polled in this order, so the messages are written in order.
        let mut pending: FuturesUnordered<_> = self
            .items
            .iter()
            .map(|item| item.outgoing.clone())
            .enumerate()
            .map(|(index, outgoing)| async move { (index, publish(channel, outgoing).await) })
            .collect();
        let mut deadline = Instant::now() + BATCH_TIMEOUT;
        // Confirmed items whose confirm carried a return, possibly of another message.
        let mut doubtful: Vec<usize> = Vec::new();
        loop {
            let first = tokio::select! {
                next = pending.next() => match next {
                    Some(next) => next,
                    None => break,
                },
                () = sleep_until(deadline) => {
                    if link.state().blocked.is_some() {
                        // The messages are buffered in the socket until the alarm clears.
                        deadline = Instant::now() + BATCH_TIMEOUT;
                        continue;
                    }
                    self.give_up("timed out waiting for a publisher confirm", counts);
                    return false;
                }
            };
            let mut ready = vec![first];
            take_ready(&mut pending, &mut ready);
            let (sure, unsure) = self.record_confirms(ready, counts);
            // A confirm without a return also decides the items of all earlier rounds.
            let mut known = sure;
            if !known.is_empty() {
                known.append(&mut doubtful);
            }
            doubtful.extend(unsure);
            self.decide(&known, counts);
        }
        self.decide(&doubtful, counts);
        channel.status().connected()
    }

    /// Records confirms. Returns the indexes of the items confirmed without a return, and of those
    /// confirmed with one.
    fn record_confirms(
        &mut self,
        ready: Vec<(usize, lapin::Result<Confirmation>)>,
        counts: &SharedRabbitCounters,
    ) -> (Vec<usize>, Vec<usize>) {
        let (mut sure, mut unsure) = (Vec::new(), Vec::new());
        for (index, result) in ready {
            let (confirmed, message) = match result {
                Ok(Confirmation::Ack(message)) => (ConfirmReply::Ack, message),
                Ok(Confirmation::Nack(message)) => (ConfirmReply::Nack, message),
                Ok(Confirmation::NotRequested) => {
                    self.settle(
                        index,
                        PublishOutcome::Unknown(
                            "publisher confirms are not enabled on the channel".to_owned(),
                        ),
                    );
                    continue;
                }
                Err(error) => {
                    counts.unanswered.add(1);
                    self.settle(index, PublishOutcome::Unknown(error.to_string()));
                    continue;
                }
            };
            self.items[index].confirmed = Some(confirmed);
            match message {
                None => sure.push(index),
                Some(message) => {
                    *self.returned.entry(key_of_return(&message)).or_default() += 1;
                    unsure.push(index);
                }
            }
        }
        (sure, unsure)
    }

    fn decide(&mut self, known: &[usize], counts: &SharedRabbitCounters) {
        for &index in known {
            let PendingMessage { confirmed, outgoing, .. } = &self.items[index];
            let sent = match confirmed {
                Some(ConfirmReply::Nack) | None => PublishOutcome::Nacked,
                Some(ConfirmReply::Ack) => match self.returned.get_mut(&key_of(outgoing)) {
                    Some(number) if *number > 0 => {
                        *number -= 1;
                        PublishOutcome::Returned
                    }
                    Some(_) | None => PublishOutcome::Accepted,
                },
            };
            match sent {
                PublishOutcome::Accepted => counts.confirmed.add(1),
                PublishOutcome::Returned => counts.returned.add(1),
                PublishOutcome::Nacked => counts.nacked.add(1),
                PublishOutcome::Unknown(_) => {}
            }
            self.settle(index, sent);
        }
    }

    fn give_up(&mut self, reason: &str, counts: &SharedRabbitCounters) {
        let open: Vec<usize> =
            (0..self.items.len()).filter(|&index| self.items[index].decided.is_none()).collect();
        counts.unanswered.add(open.len() as u64);
        for index in open {
            self.settle(index, PublishOutcome::Unknown(reason.to_owned()));
        }
    }

    /// Records a message's outcome, and responds to its request if all its outcomes are known.
    fn settle(&mut self, index: usize, sent: PublishOutcome) {
        self.items[index].decided = Some(sent);
        let request = self.items[index].request;
        let Some((_, undecided)) = &mut self.answers[request] else { return };
        *undecided -= 1;
        if *undecided > 0 {
            return;
        }
        let Some((answer, _)) = self.answers[request].take() else { return };
        // Items are sorted by request, so only this request's items are scanned.
        let start = self.items.partition_point(|item| item.request < request);
        let mine = self.items[start..].iter().take_while(|item| item.request == request);
        // The caller may have stopped waiting.
        let _ = answer.send(mine.filter_map(|item| item.decided.clone()).collect());
    }
}

/// A waker that records whether the stream should be polled again immediately.
#[derive(Default)]
struct WakeFlag(AtomicBool);

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Release);
    }
}

/// Collects all ready outputs. `FuturesUnordered` may yield while more are ready, but then it wakes
/// itself, so only `Pending` without a wake means that none is left.
fn take_ready<F: Future>(pending: &mut FuturesUnordered<F>, ready: &mut Vec<F::Output>) {
    let again = Arc::new(WakeFlag::default());
    let waker = Waker::from(again.clone());
    let mut context = Context::from_waker(&waker);
    loop {
        match pending.poll_next_unpin(&mut context) {
            Poll::Ready(Some(next)) => ready.push(next),
            Poll::Ready(None) => return,
            Poll::Pending if again.0.swap(false, Ordering::AcqRel) => {}
            Poll::Pending => return,
        }
    }
}

async fn publish(channel: &Channel, outgoing: AmqpMessage) -> lapin::Result<Confirmation> {
    let AmqpMessage { exchange, routing_key, properties, body, mandatory } = outgoing;
    let options = BasicPublishOptions { mandatory, immediate: false };
    let confirm = channel.basic_publish(exchange, routing_key, options, &body, properties).await?;
    crash::point("publish.sent");
    confirm.await
}

fn key_of(outgoing: &AmqpMessage) -> ReturnKey {
    key(&outgoing.exchange, &outgoing.routing_key, &outgoing.properties)
}

fn key_of_return(message: &BasicReturnMessage) -> ReturnKey {
    key(&message.exchange, &message.routing_key, &message.properties)
}

fn key(
    exchange: &ShortString,
    routing_key: &ShortString,
    properties: &BasicProperties,
) -> ReturnKey {
    let id = properties.message_id().as_ref().map_or("", ShortString::as_str);
    (exchange.to_string(), routing_key.to_string(), id.to_owned())
}

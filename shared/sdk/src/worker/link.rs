//! The state that outlives a WebSocket connection: slots and held attempts.
//!
//! Slots are freed under the lock that also guards the connection, so that each free slot is
//! granted as credit exactly once per connection.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use serde::Serialize;
use serde_json::Value;
use serde_json::value::RawValue;
use standfast_protocol::connection::{AttemptId, WorkerMessage};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

use crate::lock;

/// A status code and a body.
type Response = (u16, Value);

pub(super) struct Link {
    slots: Arc<Semaphore>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Attempts that are running or not yet reported, with their cancel notices.
    attempts: HashMap<AttemptId, Arc<Notify>>,
    connection: Option<Connection>,
}

struct Connection {
    outgoing: mpsc::UnboundedSender<String>,
    requests: HashMap<u64, oneshot::Sender<Response>>,
    last_id: u64,
}

/// The right to run one handler. Dropping it lets the API push another claim.
pub(super) struct Slot {
    link: Arc<Link>,
    permit: Option<OwnedSemaphorePermit>,
}

/// Lists an attempt as held until it is dropped.
pub(super) struct HeldAttempt {
    link: Arc<Link>,
    id: AttemptId,
}

/// A request whose body is already encoded.
#[derive(Serialize)]
pub(super) struct Request<'a> {
    #[serde(rename = "type")]
    pub kind: &'static str,
    pub task: &'a str,
    pub step: &'a str,
    pub body: &'a RawValue,
}

#[derive(Serialize)]
struct NumberedRequest<'a> {
    #[serde(flatten)]
    request: &'a Request<'a>,
    id: u64,
    release: bool,
}

impl Link {
    pub fn new(concurrency: usize) -> Arc<Self> {
        Arc::new(Self { slots: Arc::new(Semaphore::new(concurrency)), state: Mutex::default() })
    }

    pub async fn slot(self: &Arc<Self>) -> Slot {
        let permit = Arc::clone(&self.slots).acquire_owned().await.ok();
        Slot { link: Arc::clone(self), permit }
    }

    pub fn try_slot(self: &Arc<Self>) -> Option<Slot> {
        let permit = Arc::clone(&self.slots).try_acquire_owned().ok()?;
        Some(Slot { link: Arc::clone(self), permit: Some(permit) })
    }

    pub fn hold(self: &Arc<Self>, id: AttemptId, cancel_notice: Arc<Notify>) -> HeldAttempt {
        lock(&self.state).attempts.insert(id.clone(), cancel_notice);
        HeldAttempt { link: Arc::clone(self), id }
    }

    pub fn holds(&self, id: &AttemptId) -> bool {
        lock(&self.state).attempts.contains_key(id)
    }

    pub fn held_attempts(&self) -> Vec<AttemptId> {
        lock(&self.state).attempts.keys().cloned().collect()
    }

    pub fn notify_cancel(&self, id: &AttemptId) {
        if let Some(notice) = lock(&self.state).attempts.get(id) {
            notice.notify_one();
        }
    }

    /// Starts using a connection and grants it the free slots. Returns the messages to write.
    pub fn connect(&self) -> mpsc::UnboundedReceiver<String> {
        let (outgoing, messages) = mpsc::unbounded_channel();
        let mut state = lock(&self.state);
        state.connection = Some(Connection { outgoing, requests: HashMap::new(), last_id: 0 });
        let slots = u32::try_from(self.slots.available_permits()).unwrap_or(u32::MAX);
        state.send(&WorkerMessage::Credit { slots });
        messages
    }

    /// Forgets the connection, which ends its open requests.
    pub fn disconnect(&self) {
        lock(&self.state).connection = None;
    }

    pub fn send(&self, message: &WorkerMessage) {
        lock(&self.state).send(message);
    }

    /// Sends a request, and releases `slot` with it. Returns `None` if there is no connection or
    /// it closes first.
    pub async fn request(
        &self,
        request: &Request<'_>,
        slot: Option<&mut Slot>,
    ) -> Option<Response> {
        let (reply, response) = oneshot::channel();
        {
            let mut state = lock(&self.state);
            let connection = state.connection.as_mut()?;
            connection.last_id += 1;
            let id = connection.last_id;
            connection.requests.insert(id, reply);
            let release = slot.and_then(|slot| slot.permit.take()).is_some();
            state.send(&NumberedRequest { request, id, release });
        }
        response.await.ok()
    }

    pub fn respond(&self, id: u64, response: Response) {
        let mut state = lock(&self.state);
        if let Some(reply) = state.connection.as_mut().and_then(|it| it.requests.remove(&id)) {
            let _ = reply.send(response);
        }
    }
}

impl State {
    fn send(&self, message: &impl Serialize) {
        if let Some(connection) = &self.connection {
            let line = serde_json::to_string(message).expect("messages are plain data");
            let _ = connection.outgoing.send(line);
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let state = lock(&self.link.state);
        if let Some(permit) = self.permit.take() {
            drop(permit);
            state.send(&WorkerMessage::Credit { slots: 1 });
        }
    }
}

impl Drop for HeldAttempt {
    fn drop(&mut self) {
        lock(&self.link.state).attempts.remove(&self.id);
    }
}

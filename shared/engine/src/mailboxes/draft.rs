//! Reads the records of a mailbox, and commits changes to them.

use std::collections::BTreeMap;
use std::ops::Range;

use serde_json::Value;
use standfast_domain::canonical::digest_hex;
use standfast_domain::commit::{CommitId, Guard, IndexChange, Scope};
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::TaskId;
use standfast_domain::mailbox::conversation::Conversation;
use standfast_domain::mailbox::signals::SignalQueue;
use standfast_domain::mailbox::{Address, Contents, Mailbox, Message, MessageStatus};
use standfast_domain::state::index::TIMERS;
use standfast_domain::state::record::Key;
use standfast_domain::time::Time;

use super::payloads::{self, LargeValues};
use crate::ports::{LoadRequest, READ_RETRY_TIMEOUT, StoreError, Timeline};
use crate::runtime::versioned;
use crate::{Engine, EngineError};

const MAILBOX: &str = "mailbox";
/// The number of messages in one read or commit. Each may have four index changes.
pub const MESSAGES_PER_CALL: u64 = 50;

fn message_field(number: u64) -> String {
    format!("message/{number}")
}

/// Returns the field that holds the number of the message with an ID.
fn id_field(id: &str) -> String {
    format!("id/{}", &digest_hex(&id.into())[..32])
}

pub(super) enum DraftError {
    /// Another process has changed the mailbox.
    Conflict,
    Engine(EngineError),
}

impl From<EngineError> for DraftError {
    fn from(error: EngineError) -> Self {
        Self::Engine(error)
    }
}

impl From<CommandRejection> for DraftError {
    fn from(rejection: CommandRejection) -> Self {
        Self::Engine(rejection.into())
    }
}

/// A mailbox with changes that may not be stored yet.
pub(super) struct Draft<'e> {
    pub engine: &'e Engine,
    pub id: TaskId,
    pub now: Time,
    pub mailbox: Mailbox,
    /// Changes to records other than the mailbox and its messages.
    pub writes: BTreeMap<String, Option<Vec<u8>>>,
    pub guards: Vec<Guard>,
    /// The member of the timer that has fired.
    pub fired: Option<String>,
    /// The message that the request is about.
    pub subject: Option<u64>,
    timeline: Timeline,
    stored: Option<(Mailbox, CommitId)>,
    /// The stored and the current version of each loaded message.
    messages: BTreeMap<u64, [Option<Message>; 2]>,
}

impl Engine {
    pub(super) async fn read_mailbox(&self, id: &TaskId) -> Result<Option<Mailbox>, EngineError> {
        Ok(self.load_shared(Scope::Task(id.clone()), MAILBOX).await?.0)
    }

    /// Reads a message without its [large values](payloads).
    pub(super) async fn read_message(
        &self,
        id: &TaskId,
        number: u64,
    ) -> Result<Option<Message>, EngineError> {
        Ok(self.load_shared(Scope::Task(id.clone()), &message_field(number)).await?.0)
    }

    /// Reads the first [`MESSAGES_PER_CALL`] messages of a range, as far as they exist, without
    /// their large values.
    pub(super) async fn read_messages(
        &self,
        id: &TaskId,
        numbers: Range<u64>,
    ) -> Result<Vec<(u64, Message)>, EngineError> {
        let numbers =
            numbers.start..numbers.end.min(numbers.start.saturating_add(MESSAGES_PER_CALL));
        if numbers.is_empty() {
            return Ok(Vec::new());
        }
        let fields = numbers.clone().map(message_field).collect();
        let load = [LoadRequest { scope: Scope::Task(id.clone()), fields }];
        let stored = self.core.load(&load, READ_RETRY_TIMEOUT).await?.concat();
        let found = numbers.zip(stored).filter_map(|(number, it)| Some((number, it?)));
        found.map(|(number, it)| Ok((number, versioned::decode("message", &it.bytes)?))).collect()
    }
}

impl<'e> Draft<'e> {
    /// Reads a mailbox. With an address, a missing one is new.
    pub async fn load(
        engine: &'e Engine,
        id: &TaskId,
        address: Option<&Address>,
    ) -> Result<Option<Self>, EngineError> {
        let timeline = engine.timeline().await?;
        let (found, version) =
            engine.load_shared::<Mailbox>(Scope::Task(id.clone()), MAILBOX).await?;
        let now = engine.now().await?;
        let mailbox = found.clone().or_else(|| Some(Mailbox::new(address?.clone(), now)));
        Ok(mailbox.map(|mailbox| Self {
            engine,
            id: id.clone(),
            now: now.max(mailbox.changed_at),
            mailbox,
            writes: BTreeMap::new(),
            guards: Vec::new(),
            fired: None,
            subject: None,
            timeline,
            stored: found.zip(version),
            messages: BTreeMap::new(),
        }))
    }

    pub fn conversation(&mut self) -> &mut Conversation {
        match &mut self.mailbox.contents {
            Contents::Conversation(conversation) => conversation,
            Contents::Signals(_) => unreachable!("the kind of a mailbox is part of its ID"),
        }
    }

    pub fn queue(&mut self) -> &mut SignalQueue {
        match &mut self.mailbox.contents {
            Contents::Signals(queue) => queue,
            Contents::Conversation(_) => unreachable!("the kind of a mailbox is part of its ID"),
        }
    }

    /// Returns a message that the mailbox has, without its large values. Changes to it are stored
    /// with the mailbox.
    pub async fn message(&mut self, number: u64) -> Result<&mut Message, DraftError> {
        if !self.messages.contains_key(&number) {
            let stored = self.engine.read_message(&self.id, number).await?;
            self.messages.insert(number, [stored.clone(), stored]);
        }
        self.messages.get_mut(&number).and_then(|[_, it]| it.as_mut()).ok_or(DraftError::Conflict)
    }

    /// Returns a copy of a message with all its values.
    pub async fn whole_message(&mut self, number: u64) -> Result<Message, DraftError> {
        let mut message = self.message(number).await?.clone();
        if let Some(Some(unstored)) = self.writes.get(&payloads::field(number)) {
            let values = versioned::decode::<LargeValues>("payload", unstored);
            values.map_err(EngineError::from)?.restore(&mut message);
            return Ok(message);
        }
        self.engine.with_values(&self.id, number, message).await?.ok_or(DraftError::Conflict)
    }

    /// Replaces the payload of a message in a conversation.
    pub async fn set_payload(&mut self, number: u64, payload: Value) -> Result<(), DraftError> {
        let message = self.message(number).await?;
        let was_large = message.large_bytes > 0;
        message.payload = payload;
        let values = LargeValues::take(message);
        if was_large || values.is_some() {
            self.writes.insert(payloads::field(number), values.as_ref().map(versioned::encode));
        }
        Ok(())
    }

    /// Returns the number of the message with an ID.
    pub async fn find(&self, id: &str) -> Result<Option<u64>, EngineError> {
        Ok(self.engine.load_shared(Scope::Task(self.id.clone()), &id_field(id)).await?.0)
    }

    pub fn insert(&mut self, number: u64, mut message: Message) {
        if let Some(values) = LargeValues::take(&mut message) {
            self.writes.insert(payloads::field(number), Some(versioned::encode(&values)));
        }
        self.writes.insert(id_field(&message.id), Some(versioned::encode(&number)));
        self.messages.insert(number, [None, Some(message)]);
    }

    /// Removes a loaded message and its ID.
    pub fn remove(&mut self, number: u64) {
        if let Some(message) = self.messages.get_mut(&number).and_then(|[_, it]| it.take()) {
            self.writes.insert(id_field(&message.id), None);
            self.writes.extend((message.large_bytes > 0).then(|| (payloads::field(number), None)));
        }
    }

    pub async fn settle(
        &mut self,
        number: u64,
        status: MessageStatus,
    ) -> Result<&mut Message, DraftError> {
        let now = self.now;
        self.mailbox.note_settled(now);
        let message = self.message(number).await?;
        (message.status, message.settled_at) = (status, Some(now));
        Ok(message)
    }

    /// Returns the message that the request is about.
    pub async fn subject(&mut self) -> Result<Option<(u64, Message)>, EngineError> {
        let Some(number) = self.subject else { return Ok(None) };
        match self.whole_message(number).await {
            Ok(message) => Ok(Some((number, message))),
            Err(DraftError::Engine(error)) => Err(error),
            Err(DraftError::Conflict) => {
                Err(StoreError::Unavailable("the message was deleted".into()).into())
            }
        }
    }

    fn has_changed(&self) -> bool {
        self.stored.as_ref().map(|(it, _)| it) != Some(&self.mailbox)
            || !self.writes.is_empty()
            || self.messages.values().any(|[stored, current]| stored != current)
    }

    /// Stores the changes, with a timer that resumes the work after a crash. Call it before acting
    /// on them.
    pub async fn flush(&mut self) -> Result<(), DraftError> {
        if self.has_changed() {
            self.mailbox.has_work = true;
            self.commit().await?;
        }
        Ok(())
    }

    /// Stores the changes when no work is left.
    pub async fn finish(&mut self) -> Result<(), DraftError> {
        self.mailbox.has_work = false;
        if self.has_changed() || self.fired.is_some() {
            self.commit().await?;
        }
        Ok(())
    }

    async fn commit(&mut self) -> Result<(), DraftError> {
        self.mailbox.changed_at = self.now;
        let (mailbox, stored) = (&self.mailbox, self.stored.as_ref());
        let mut old = stored.map(|(it, _)| it.entries()).unwrap_or_default();
        old.extend(self.fired.take().map(|member| (TIMERS.to_owned(), member)));
        let commit = self.engine.new_commit(Scope::Task(self.id.clone()));
        let mut commit = commit.guard(MAILBOX, stored.map(|(_, version)| *version));
        commit.guards.append(&mut self.guards);
        commit.writes.extend(std::mem::take(&mut self.writes));
        // Senders are rejected before the store is full. Other changes finish or delete work.
        commit.may_exceed_limit = true;
        let has_states = mailbox.conversation().is_some_and(|it| it.state.first < it.state.next);
        let (mut commit, mut new) = match mailbox.first < mailbox.next || has_states {
            true => (commit.put(MAILBOX, versioned::encode(mailbox)), mailbox.entries()),
            false => (commit.remove(MAILBOX).remove(Key::Lease.field()), Vec::new()),
        };
        for (number, [stored, current]) in self.messages.iter_mut().filter(|(_, [a, b])| a != b) {
            old.extend(stored.iter().flat_map(|it| mailbox.message_entries(*number, it)));
            new.extend(current.iter().flat_map(|it| mailbox.message_entries(*number, it)));
            let bytes = current.as_ref().map(versioned::encode);
            commit.writes.push((message_field(*number), bytes));
            stored.clone_from(current);
        }
        commit
            .indexes
            .extend(old.iter().filter(|it| !new.contains(it)).cloned().map(IndexChange::remove));
        commit.indexes.extend(new.into_iter().filter(|it| !old.contains(it)).map(IndexChange::add));
        self.messages.retain(|_, [stored, _]| stored.is_some());
        self.stored = Some((mailbox.clone(), commit.id));
        // The receiver of a signal may be in another partition.
        let order = || async {
            match mailbox.conversation() {
                None => self.engine.confirm(self.timeline).await,
                Some(_) => Ok(()),
            }
        };
        order().await?;
        if !self.engine.commit_raw(commit).await? {
            return Err(DraftError::Conflict);
        }
        order().await?;
        if mailbox.conversation().is_some() {
            self.engine.core.notify_changed(&self.id);
            self.engine.core.result_notices.notify(&self.id);
            self.engine.core.live_notices.notify(&self.id);
        }
        crate::ports::crash::point("mailbox.stored");
        Ok(())
    }
}

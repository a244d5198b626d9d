//! Mailboxes: durable, ordered messages that are addressed by a business key.
//!
//! A mailbox is stored like a task, under an ID that is derived from its address. It has no header
//! and no events. Every change guards its main record. Its messages either become [`signals`] or
//! start the turns of a [`conversation`].
//!
//! A mailbox and a task never change in one commit. The mailbox first records what it will do, so
//! any process can finish that, any number of times.

pub mod conversation;
mod message;
pub mod signals;

use serde::{Deserialize, Serialize};

use self::conversation::Conversation;
pub use self::message::{Message, MessageStatus, SignalTerms, Start, TurnStop};
use self::signals::SignalQueue;
use crate::error::CommandRejection;
use crate::ids::{Principal, StepId, TaskId, Tenant};
use crate::rules::TimerKind;
use crate::state::event::{Change, Event};
use crate::state::index::{IndexEntry, SEPARATOR, TIMERS, TimerEntry, time_key};
use crate::state::view::View;
use crate::time::{Span, Time};

/// The maximum number of waiting messages. A mailbox's record lists its waiting signals.
pub const WAITING_MAX: usize = 250;
/// The index of the mailboxes with signals, by [`key_id`].
pub const BY_KEY: &str = "mailboxes";
/// How long a scheduler leaves work to the process that has caused it.
const RECOVERY_DELAY: Span = Span::from_secs(3);

/// Identifies a mailbox.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Address {
    /// The sender of its signals, or the owner of its conversation.
    pub owner: Principal,
    pub channel: Channel,
    pub key: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Channel {
    /// The signals that the owner sends itself.
    Signals,
    /// The signals of the trigger with this name.
    Trigger(String),
    /// The conversation with this function.
    Conversation(String),
}

impl Channel {
    /// Returns the name of its trigger or function.
    pub fn name(&self) -> Option<&String> {
        match self {
            Self::Signals => None,
            Self::Trigger(name) | Self::Conversation(name) => Some(name),
        }
    }
}

/// Returns the ID under which [`BY_KEY`] lists a key's mailboxes. They share its partition.
pub fn key_id(key: &str) -> TaskId {
    TaskId::keyed(&Principal::system(), &format!("mailbox/{key}"))
}

impl Address {
    pub fn id(&self) -> TaskId {
        let (channel, name) = match &self.channel {
            Channel::Signals => ("signals", ""),
            Channel::Trigger(name) => ("trigger", name.as_str()),
            Channel::Conversation(name) => ("conversation", name.as_str()),
        };
        let id = TaskId::child(&key_id(&self.key), [self.owner.as_str(), channel, name, &self.key]);
        match self.channel {
            Channel::Conversation(_) => id.placed_for(&self.owner), // its turns share the partition
            Channel::Signals | Channel::Trigger(_) => id,
        }
    }
}

/// The main record of a mailbox.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mailbox {
    pub address: Address,
    pub created_at: Time,
    pub changed_at: Time,
    /// The numbers of the stored messages are `first..next`.
    pub first: u64,
    pub next: u64,
    /// How long a message and its ID are kept after it has been handled.
    pub retention: Span,
    /// When the oldest message may be due for deletion.
    pub trim_at: Option<Time>,
    /// The ticket of the last message that waits in the broker because the mailbox was full. Later
    /// ones from the broker must queue behind it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overflow: Option<String>,
    /// True from a change until a process has found nothing left to do.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_work: bool,
    pub contents: Contents,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Contents {
    Signals(SignalQueue),
    Conversation(Box<Conversation>),
}

/// An index that lists conversations or messages: `TIME|MAILBOX|NUMBER`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Listing {
    Conversations,
    WaitingSignals,
    ExpiredSignals,
}

impl Listing {
    /// Returns the index of one principal's entries, or that of all.
    pub fn index(self, owner: Option<&Principal>) -> String {
        let name = match self {
            Self::Conversations => "conversations",
            Self::WaitingSignals => "signals-waiting",
            Self::ExpiredSignals => "signals-expired",
        };
        owner.map_or_else(|| name.to_owned(), |owner| format!("{name}:{owner}"))
    }

    fn entries(self, address: &Address, at: Time, number: u64) -> Vec<IndexEntry> {
        let member =
            [time_key(at), address.id().to_string(), format!("{number:012}")].join(SEPARATOR);
        let indexes = [self.index(None), self.index(Some(&address.owner))];
        let of_tenant = address.owner.tenant().map(|it| self.tenant_index(&it));
        indexes.into_iter().chain(of_tenant).map(|index| (index, member.clone())).collect()
    }

    pub fn tenant_index(self, tenant: &Tenant) -> String {
        format!("{}:tenant:{tenant}", self.index(None))
    }

    pub fn parse_member(member: &str) -> Option<(TaskId, u64)> {
        let (mailbox, number) = member.split_once(SEPARATOR)?.1.split_once(SEPARATOR)?;
        Some((TaskId::parse(mailbox).ok()?, number.parse().ok()?))
    }
}

impl Mailbox {
    pub fn new(address: Address, now: Time) -> Self {
        let contents = match address.channel {
            Channel::Conversation(_) => Contents::Conversation(Box::default()),
            Channel::Signals | Channel::Trigger(_) => Contents::Signals(SignalQueue::default()),
        };
        Self {
            address,
            created_at: now,
            changed_at: now,
            first: 1,
            next: 1,
            retention: Span(0),
            trim_at: None,
            overflow: None,
            has_work: false,
            contents,
        }
    }

    pub fn conversation(&self) -> Option<&Conversation> {
        match &self.contents {
            Contents::Conversation(conversation) => Some(conversation),
            Contents::Signals(_) => None,
        }
    }

    /// Returns the number of messages that no task has received.
    pub fn waiting(&self) -> usize {
        match &self.contents {
            Contents::Signals(queue) => queue.waiting.len(),
            Contents::Conversation(it) => {
                (self.next - 1 - it.cursor.max(it.closed_through())) as usize
            }
        }
    }

    pub fn is_full(&self) -> bool {
        self.waiting() >= WAITING_MAX
    }

    /// Appends a message and returns its number. The caller has checked its ID.
    pub fn append(&mut self, message: &Message, retention: Span) -> Result<u64, CommandRejection> {
        if self.is_full() {
            return Err(CommandRejection::MailboxFull(self.waiting()));
        }
        let number = self.next;
        match &mut self.contents {
            Contents::Signals(queue) => queue.insert(number, message),
            Contents::Conversation(conversation) => conversation.admit(number, message)?,
        }
        (self.next, self.retention, self.has_work) = (number + 1, retention, true);
        Ok(number)
    }

    /// Schedules the deletion of a message that has been handled.
    pub fn note_settled(&mut self, now: Time) {
        self.trim_at = self.trim_at.into_iter().chain([now.after(self.retention)]).min();
    }

    /// Returns when a message may be deleted. The latest turn of a conversation is kept.
    pub fn deletable_at(&self, number: u64, message: &Message) -> Option<Time> {
        let is_needed = self
            .conversation()
            .is_some_and(|it| number > it.turn.as_ref().map_or(it.cursor, |turn| turn.number - 1));
        message.settled_at.filter(|_| !is_needed).map(|at| at.after(self.retention))
    }

    /// Returns the timer of its next work that no task and no message causes.
    pub fn timer(&self) -> Option<TimerEntry> {
        let expiry = match &self.contents {
            Contents::Signals(queue) => queue.waiting.iter().map(|it| it.terms.expires_at).min(),
            Contents::Conversation(conversation) => conversation.expires_at(),
        };
        let recovery = self.has_work.then(|| self.changed_at.after(RECOVERY_DELAY));
        let due = [expiry, recovery, self.trim_at].into_iter().flatten().min()?;
        Some(TimerEntry { due, task: self.address.id(), step: None, kind: TimerKind::Mailbox })
    }

    pub fn entries(&self) -> Vec<IndexEntry> {
        let address = &self.address;
        let mut entries = match self.conversation() {
            Some(it) => Listing::Conversations.entries(address, it.active_at, 0),
            None => {
                let member = format!("{}{SEPARATOR}{}", key_id(&address.key), address.id());
                vec![(BY_KEY.to_owned(), member)]
            }
        };
        entries.extend(self.timer().map(|timer| (TIMERS.to_owned(), timer.member())));
        entries
    }

    pub fn message_entries(&self, number: u64, message: &Message) -> Vec<IndexEntry> {
        let listing = match (&message.signal, message.status) {
            (Some(_), MessageStatus::Waiting) => Listing::WaitingSignals,
            (Some(_), MessageStatus::Expired) => Listing::ExpiredSignals,
            _ => return Vec::new(),
        };
        listing.entries(&self.address, message.sent_at, number)
    }
}

/// Returns a timer if a commit's numbered events concern a mailbox. The commit stores it, and the
/// process that has checked the mailboxes removes it.
pub fn mail_check(view: &View, events: &[Event]) -> Option<TimerEntry> {
    let event = events.iter().find(|event| match &event.change {
        Change::StepHeld { hold, .. } => {
            hold.task_key.is_some() || hold.signal.as_ref().is_some_and(|it| it.key.is_some())
        }
        Change::TaskEnded { .. } => view.meta().is_ok_and(|meta| meta.flow.task_key().is_some()),
        _ => false,
    })?;
    Some(TimerEntry {
        due: event.at.after(RECOVERY_DELAY),
        task: view.task().clone(),
        // Distinguishes the checks of two commits in one millisecond.
        step: StepId::new(event.sequence.to_string()).ok(),
        kind: TimerKind::MailCheck,
    })
}

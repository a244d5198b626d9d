//! The ledger of a job: every effect that its tasks and forks have sent, by request.
//!
//! ```text
//! name and request ──▶ identical entries ──▶ entry ──▶ holders: the steps that sent or took it
//! ```
//!
//! The ledger has a scope of its own in the job's partition, so a task writes it in the commit
//! that records the effect. It stores digests and locations, but no requests or receipts. Whether
//! an entry is part of the live run is not stored: that follows from its holders.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::canonical::digest_of;
use crate::effect_class::EffectClass;
use crate::ids::{StepId, TaskId, WorkerId};
use crate::time::Time;

/// The index of the entries that each task holds: `TASK|LEDGER|ENTRY`.
pub const HELD_ENTRIES: &str = "ledger";

/// The job to which a task belongs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Job {
    /// The scope of its ledger.
    pub ledger: TaskId,
    /// The fork that the task is or descends from; `None` in the original.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fork: Option<TaskId>,
    /// In a fork, the first task or the mailbox of the original. Unlike `ledger`, it is the same
    /// after a restore, so the recovery log lists the effects of all copies under it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub original: Option<TaskId>,
}

impl Job {
    /// Returns the job that begins with a task or mailbox. A task's ID is reused after its
    /// retention, so the time of its creation tells two jobs apart.
    pub fn of_root(root: &TaskId, created_at: Time) -> Self {
        let ledger = TaskId::child(root, ["~ledger", &created_at.0.to_string()]);
        Self { ledger, fork: None, original: None }
    }
}

/// A digest that names a record of a ledger.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LedgerId(pub String);

impl LedgerId {
    /// 112 bits.
    const CHARS: usize = 28;

    pub(crate) fn of(value: &impl Serialize) -> Self {
        let mut digest = digest_of(value);
        digest.truncate(Self::CHARS);
        Self(digest)
    }

    /// Names the entry of the effect with an idempotency key.
    pub(crate) fn of_key(key: &str) -> Self {
        Self::of(&key)
    }

    /// Returns the record that lists the [rewound entries](RewoundEntry) with this name.
    pub(crate) fn name_shard(&self) -> u32 {
        self.shard(RewoundEntry::NAME_SHARDS)
    }

    /// Returns the record that lists the rewound entries with this request.
    pub(crate) fn request_shard(&self) -> u32 {
        RewoundEntry::NAME_SHARDS + self.shard(RewoundEntry::REQUEST_SHARDS)
    }

    fn shard(&self, shards: u32) -> u32 {
        self.0.bytes().fold(0, |hash, byte| (hash * 37 + u32::from(byte)) % shards)
    }
}

/// Identifies a record of a ledger.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum LedgerKey {
    Entry(LedgerId),
    /// The [`Identical`] entries of a request.
    Request(LedgerId),
    /// One of them other than the latest, by its position.
    Position(LedgerId, u32),
    Stamp,
}

impl LedgerKey {
    pub(crate) fn field(&self) -> String {
        match self {
            Self::Entry(LedgerId(id)) => format!("ledger/entry/{id}"),
            Self::Request(LedgerId(id)) => format!("ledger/request/{id}"),
            Self::Position(LedgerId(id), position) => format!("ledger/request/{id}/{position}"),
            Self::Stamp => "ledger/stamp".to_owned(),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LedgerRecord {
    Entry(Entry),
    Request(Identical),
    Position(LedgerId),
    Stamp(Stamp),
}

/// One effect, under one idempotency key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub key: String,
    pub class: EffectClass,
    pub status: EntryStatus,
    /// The digest of the request that was sent.
    pub request_sha256: String,
    /// The worker that sent it first.
    pub worker: WorkerId,
    /// When its intent was recorded.
    pub at: Time,
    /// True if an operator has completed its step, and may have performed it by hand.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_manual: bool,
    /// True if stored data leaves open whether another step has used its receipt.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_doubtful: bool,
    /// The key of the effect that it stands for, if a restore has lost that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost_key: Option<String>,
    /// The step that undoes it, once there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undo: Option<(TaskId, StepId)>,
    /// Oldest first. The entry is deleted with the task of the last one.
    pub holders: Vec<Holder>,
    /// The highest [`Holder::number`] so far.
    pub uses: u32,
    /// The requests that list it, and at which position. The last is its own: a key that was not
    /// sent can be used for another request.
    pub listed: Vec<(LedgerId, u32)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EntryStatus {
    /// It is in flight or uncertain.
    Open,
    Confirmed,
    NotSent,
    Undone,
}

/// A run of a step that accounts for an entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holder {
    pub task: TaskId,
    pub step: StepId,
    /// The step's round; 0 if that is unknown, but over.
    pub round: u32,
    /// The effect's name and generation in that step.
    pub name: String,
    pub generation: u32,
    pub role: Role,
    /// Whether it has replaced the effect with the same request to another handler.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_renamed: bool,
    /// Counts the holders of the entry from 1. It is 0 for those that a migration has entered.
    pub number: u32,
    pub at: Time,
    /// See [`Job::fork`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fork: Option<TaskId>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub receipt: Option<ReceiptLocation>,
    /// The calls of its task that had lost a race when the code made this one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub overtakes: Vec<StepId>,
}

/// How a step accounts for an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// It has sent or resent the effect.
    Sent,
    /// It has made the same request, and has not sent this effect.
    Took,
    /// An operator has decided that its different request replaces the effect. An identical
    /// request still takes the receipt.
    Replaced,
}

/// The record of a step that holds a receipt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReceiptLocation {
    /// Its output of this round.
    Output(u32),
    /// Its receipt record of this name.
    Record(String),
}

impl Entry {
    /// Returns an effect whose intent was recorded at `at`, and that no step holds yet.
    pub(crate) fn new(
        key: String,
        class: EffectClass,
        request_sha256: String,
        worker: WorkerId,
        at: Time,
    ) -> Self {
        Self {
            key,
            class,
            status: EntryStatus::Open,
            request_sha256,
            worker,
            at,
            is_manual: false,
            is_doubtful: false,
            lost_key: None,
            undo: None,
            holders: Vec::new(),
            uses: 0,
            listed: Vec::new(),
        }
    }

    pub(crate) fn id(&self) -> LedgerId {
        LedgerId::of_key(&self.key)
    }

    /// Returns false if the effect did not happen, or was undone.
    pub(crate) fn stands(&self) -> bool {
        matches!(self.status, EntryStatus::Open | EntryStatus::Confirmed)
    }

    pub(crate) fn has_request(&self, request: &LedgerId) -> bool {
        self.listed.last().is_some_and(|(own, _)| own == request)
    }

    /// Returns the step that has sent it last, and therefore records its outcome.
    pub(crate) fn sender(&self) -> Option<&Holder> {
        let senders = self.holders.iter().filter(|holder| holder.role == Role::Sent);
        senders.max_by_key(|holder| (holder.number, holder.at))
    }

    /// Returns the latest run of a step that holds it.
    pub(crate) fn holder(&self, task: &TaskId, step: &StepId) -> Option<&Holder> {
        let own = self.holders.iter().filter(|holder| holder.is(task, step));
        own.max_by_key(|holder| holder.round)
    }

    /// Returns the steps of a fork, or of the original, that have accounted for it after some use.
    pub(crate) fn users_after(
        &self,
        number: u32,
        fork: Option<&TaskId>,
    ) -> impl Iterator<Item = &Holder> {
        self.holders.iter().filter(move |it| it.number > number && it.fork.as_ref() == fork)
    }

    pub(crate) fn is_used_after(&self, number: u32, fork: Option<&TaskId>) -> bool {
        self.users_after(number, fork).next().is_some()
    }
}

impl Holder {
    /// Returns true if an operator has let its step send another effect besides the entry.
    pub(crate) fn is_decision(&self) -> bool {
        self.generation == 0
    }

    pub(crate) fn is(&self, task: &TaskId, step: &StepId) -> bool {
        self.task == *task && self.step == *step
    }
}

/// The entries with one name and request, in the order of their intents.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Identical {
    /// The position of the oldest one that has not been deleted.
    pub start: u32,
    /// The position of the next one.
    pub end: u32,
    /// The entry at the last position, which has no record of its own.
    pub latest: Option<LedgerId>,
    /// By the ledger's own ID for the original, and by their IDs for forks.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub cursors: BTreeMap<TaskId, Cursor>,
}

/// How far identical entries are known to be live. It saves a loop that sends one request many
/// times from reading all the earlier ones.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor {
    /// It is valid while the ledger's [`Stamp`] has this value.
    pub stamp: LedgerId,
    /// The task that has checked them.
    pub task: TaskId,
    /// The first position that it has not checked.
    pub position: u32,
    /// The entries before that position which have to be checked again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pending: Vec<LedgerId>,
}

/// Changes whenever finished work leaves the live run. Only a job with a [`Cursor`] has one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamp {
    pub value: LedgerId,
    /// The task with which it is deleted.
    pub owner: TaskId,
}

/// An entry that a rerun is expected to take. Until then, a similar request needs a decision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RewoundEntry {
    pub entry: LedgerId,
    /// The digest of its step's name.
    pub name: LedgerId,
    /// The digest of its request, unless a closure has sent it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request: Option<LedgerId>,
    /// The entry's [`Entry::uses`] when it was rewound.
    pub uses: u32,
    /// The step that has sent it or started its task, in the task that runs again.
    pub task: TaskId,
    pub step: StepId,
    /// The digest of that step's handler and input.
    pub call: LedgerId,
}

impl RewoundEntry {
    const NAME_SHARDS: u32 = 16;
    const REQUEST_SHARDS: u32 = 48;
    /// The number of records that list a task's rewound entries. One commit can write them all.
    pub(crate) const SHARDS: u32 = Self::NAME_SHARDS + Self::REQUEST_SHARDS;

    /// Returns the records that list it.
    pub(crate) fn shards(&self) -> impl Iterator<Item = u32> {
        std::iter::once(self.name.name_shard())
            .chain(self.request.iter().map(LedgerId::request_shard))
    }
}

/// An entry as a hold or an event describes it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EarlierEffect {
    /// The step that has it.
    pub step: StepId,
    pub name: String,
    pub generation: u32,
    pub class: EffectClass,
    /// The idempotency key under which it was sent.
    pub key: String,
    /// The digest of its request.
    pub request_sha256: String,
    /// The worker that sent it.
    pub worker: WorkerId,
    /// When its intent was recorded.
    pub at: Time,
    /// Where its receipt is stored; `None` if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub receipt: Option<ReceiptLocation>,
    /// Set if it belongs to another task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sender: Option<Sender>,
    /// Whether an operator has completed its step.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_manual: bool,
    /// Whether `keep` resends it under its key, because its provider deduplicates.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub can_resend: bool,
    #[serde(flatten)]
    pub stored: StoredOrigin,
}

/// What the holds and events of formats before 28 say about an earlier effect, and a replay needs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StoredOrigin {
    /// The other task that had listed it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ledger: Option<TaskId>,
    /// Whether it was copied from another task, so that only its key identifies it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_copied: bool,
    /// Whether its call had taken it over from a failed one.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_retry: bool,
}

/// The step of another task that has an effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sender {
    pub task: TaskId,
    pub step: StepId,
}

impl EarlierEffect {
    /// Returns true if it belongs to the task that describes it.
    pub(crate) fn is_local(&self) -> bool {
        self.sender.is_none() && self.stored.ledger.is_none()
    }

    /// Returns the task and the step that have the effect. `reader` describes it.
    pub fn sent_by<'a>(&'a self, reader: &'a TaskId) -> (&'a TaskId, &'a StepId) {
        match &self.sender {
            Some(sender) => (&sender.task, &sender.step),
            None => (self.stored.ledger.as_ref().unwrap_or(reader), &self.step),
        }
    }
}

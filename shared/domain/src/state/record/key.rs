//! Record keys.

use crate::commit::Scope;
use crate::ids::{StepId, TaskId};
use crate::state::ledger::LedgerKey;

/// Identifies a record within its task.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Key {
    /// State, counts, and the log's next event number and hash.
    Header,
    /// Epoch, stop and task-level holds. Guarded by commits that must not race with them.
    Gate,
    /// Marks the records written before a large task is created, with the digest of its body.
    Prewrite,
    /// The immutable data of the submission.
    Meta,
    /// The task's current ownership.
    Owner,
    /// The subset of `Meta` that lists a detached child task.
    Listing,
    /// One chunk of the step names in plan order.
    Order(u32),
    /// One chunk of the names of steps without needs, in plan order; a small plan has none.
    Roots(u32),
    /// A step's definition.
    Definition(StepId),
    /// One chunk of a step's needs.
    Needs(StepId, u32),
    /// One chunk of a step's dependents beyond the first
    /// [`DEPENDENTS_CHUNK`](super::DEPENDENTS_CHUNK).
    Dependents(StepId, u32),
    /// A step's state; absent means pending with all needs left.
    Step(StepId),
    /// The current claim on a step.
    Claim(StepId),
    /// A step's input with templates resolved, by round.
    Resolution(StepId, u32),
    /// A replacement for a step's input, by its number.
    ModifiedInput(StepId, u32),
    /// The text of a step's approval or input request and its effect labels, with templates
    /// resolved, by round.
    Description(StepId, u32),
    /// The task's buffered signals, and the steps waiting for signals.
    Signals,
    /// The payload of a buffered signal, by its number.
    Signal(u32),
    /// A step's output, by round.
    Output(StepId, u32),
    /// The JSON in a task's blob, by its SHA-256. It is read like a record, but never written.
    Blob(TaskId, String),
    /// A task result set by a handler or by the plan's `output`, numbered from 1.
    Result(u32),
    /// The queues to which the result is published.
    ResultQueues,
    /// The task's corrected input, by the round of the correction.
    Input(u32),
    /// The artifacts of the step's last success.
    Artifacts(StepId),
    /// Why a round was opened, by round.
    Failure(u32),
    /// The log of one attempt.
    Log(StepId, u32),
    /// The input of a step's effect check with templates resolved, by round.
    Check(StepId, u32),
    /// The step's effects, by name.
    Effects(StepId),
    /// The exact request of an effect, by the step, its name and the attempt that recorded it.
    Request(StepId, String, u32),
    /// The external system's response to an effect, by step, effect name and generation.
    Receipt(StepId, String, u32),
    /// A confirmed effect that can be undone, by its number in the order of confirmation.
    Confirmation(u32),
    /// The step of a timer that came due while the task was paused, by its number.
    SuspendedTimer(u32),
    /// The outcomes of one chunk of a step's child tasks.
    Children(StepId, u32),
    /// One full chunk of a function's journal.
    Journal(StepId, u32),
    /// The state that a step inherits from another task.
    Inherited(StepId),
    /// The superseded work that the task inherited when it was created.
    InheritedEffects,
    /// One shard of the task's superseded work.
    Superseded(u32),
    /// The cancellations of one shard that have been matched. Any task of the job may
    /// write it, so it is not in the log.
    Matched(u32),
    /// One shard of the entries that a rerun is expected to take. Any task of the job may write
    /// it, so it is not in the log.
    Rewound(u32),
    /// One shard of the keys that failed calls left before format 28. Only the migration reads it.
    RetryKeys(u32),
    /// A record of a job's ledger. It is read again for each command.
    Ledger(TaskId, LedgerKey),
    /// A record of another task of the same job. It is read again for each command.
    Foreign(TaskId, Box<Self>),
    /// A patch of a conversation's state. It is a record of the mailbox, which turns only read.
    State(u64),
    /// The definitions that were replaced in one round.
    Revision(u32),
    /// The tasks that were forked from this one.
    Forks,
    /// The notice that a child task sends to its parent when it ends.
    Notice,
    /// An ancestor's gate, which this task only reads.
    AncestorGate(TaskId),
    /// An ancestor's lease, in which this task's attempts reserve and spend.
    AncestorLease(TaskId),
    /// An outbox message, by its ID within the task. The ID must not contain `|`.
    Outgoing(String),
    /// A pending webhook delivery, by its ID within the task. The ID must not contain `|`.
    Delivery(String),
    /// An uploaded artifact that no result lists yet, by step, attempt and name.
    ArtifactUpload(StepId, u32, String),
    /// The totals of one attempt's uploads.
    UploadTotals(StepId, u32),
    /// The snapshot that an attempt has uploaded.
    WorkspaceUpload(StepId, u32),
    /// The values that the task has published.
    Published,
    /// The data sources that the task has read.
    Sources,
    /// An ancestor's data sources, which this task only reads.
    AncestorSources(TaskId),
    /// The current version of a data source: a record of the installation, which tasks only read.
    Announcement(String),
    /// The task's current lease and its usage. It sorts after the claims, so that the first record
    /// of a claiming commit is the claim.
    Lease,
}

impl Key {
    /// Precedes a blob's name in the field name of [`Key::Blob`].
    pub const BLOB_PREFIX: &str = "blob/";

    /// Returns the key of the blob with this name.
    pub fn blob(name: &str) -> Option<Self> {
        let (task, sha256) = name.split_once('/')?;
        Some(Self::Blob(TaskId::parse(task).ok()?, sha256.to_owned()))
    }

    /// True for records that are never changed once written. Revisions are the exception: they
    /// replace the definitions and needs of withdrawn steps, and the header announces that.
    pub fn is_immutable(&self) -> bool {
        match self {
            Self::Meta
            | Self::Order(_)
            | Self::Roots(_)
            | Self::Definition(_)
            | Self::Needs(..)
            | Self::Dependents(..)
            | Self::Resolution(..)
            | Self::ModifiedInput(..)
            | Self::Description(..)
            | Self::Output(..)
            | Self::Blob(..)
            | Self::Result(_)
            | Self::Failure(_)
            | Self::Input(_)
            | Self::State(_)
            | Self::Check(..)
            | Self::Request(..)
            | Self::Receipt(..)
            | Self::Confirmation(_)
            | Self::Listing
            | Self::Inherited(_)
            | Self::InheritedEffects
            | Self::Revision(_)
            | Self::Notice => true,
            Self::Header
            | Self::Gate
            | Self::Prewrite
            | Self::Owner
            | Self::Signals
            | Self::Signal(_)
            | Self::Step(_)
            | Self::Claim(_)
            | Self::Artifacts(_)
            | Self::Effects(_)
            | Self::SuspendedTimer(_)
            | Self::Children(..)
            | Self::Journal(..)
            | Self::Forks
            | Self::Superseded(_)
            | Self::RetryKeys(_)
            | Self::Rewound(_)
            | Self::Ledger(..)
            | Self::Matched(_)
            | Self::Foreign(..)
            | Self::ResultQueues
            | Self::AncestorGate(_)
            | Self::AncestorLease(_)
            | Self::Log(..)
            | Self::Outgoing(_)
            | Self::Delivery(_)
            | Self::ArtifactUpload(..)
            | Self::UploadTotals(..)
            | Self::WorkspaceUpload(..)
            | Self::Published
            | Self::Sources
            | Self::AncestorSources(_)
            | Self::Announcement(_)
            | Self::Lease => false,
        }
    }

    /// Returns the owning task of a record that belongs to another task, or of a blob. This task's
    /// header does not cover such records.
    pub fn other_task(&self) -> Option<&TaskId> {
        match self {
            Self::AncestorGate(task)
            | Self::AncestorLease(task)
            | Self::AncestorSources(task)
            | Self::Foreign(task, _)
            | Self::Ledger(task, _)
            | Self::Blob(task, _) => Some(task),
            _ => None,
        }
    }

    /// Returns the scope of a record that does not belong to the task.
    pub fn foreign_scope(&self) -> Option<Scope> {
        match self {
            Self::Announcement(_) => Some(Scope::Installation),
            _ => self.other_task().cloned().map(Scope::Task),
        }
    }

    /// True for records that change without the header, and so guard themselves.
    pub fn is_self_guarded(&self) -> bool {
        matches!(
            self,
            Self::Claim(_)
                | Self::Rewound(_)
                | Self::Ledger(..)
                | Self::Matched(_)
                | Self::Foreign(..)
                | Self::AncestorGate(_)
                | Self::AncestorLease(_)
                | Self::Log(..)
                | Self::Outgoing(_)
                | Self::Delivery(_)
                | Self::ArtifactUpload(..)
                | Self::UploadTotals(..)
                | Self::WorkspaceUpload(..)
                | Self::AncestorSources(_)
                | Self::Announcement(_)
                | Self::Lease
        )
    }

    /// Returns the field name within the scope of its task. Step names have no `/`.
    pub fn field(&self) -> String {
        match self {
            Self::Header => "header".to_owned(),
            Self::Gate | Self::AncestorGate(_) => "gate".to_owned(),
            Self::Prewrite => "ahead".to_owned(),
            Self::Meta => "meta".to_owned(),
            Self::Owner => "owner".to_owned(),
            Self::Listing => "listing".to_owned(),
            Self::Order(chunk) => format!("order/{chunk}"),
            Self::Roots(chunk) => format!("roots/{chunk}"),
            Self::Definition(step) => ["def/", step.as_str()].concat(),
            Self::Needs(step, chunk) => numbered("needs/", step, *chunk),
            Self::Dependents(step, chunk) => numbered("deps/", step, *chunk),
            Self::Step(step) => ["step/", step.as_str()].concat(),
            Self::Claim(step) => ["claim/", step.as_str()].concat(),
            Self::Resolution(step, round) => numbered("with/", step, *round),
            Self::ModifiedInput(step, number) => numbered("modified/", step, *number),
            Self::Description(step, round) => numbered("card/", step, *round),
            Self::Output(step, round) => numbered("out/", step, *round),
            Self::Blob(task, sha256) => format!("{}{task}/{sha256}", Self::BLOB_PREFIX),
            Self::Artifacts(step) => ["files/", step.as_str()].concat(),
            Self::Result(number) => format!("result/{number}"),
            Self::Failure(round) => format!("failure/{round}"),
            Self::Input(round) => format!("input/{round}"),
            Self::Log(step, attempt) => numbered("log/", step, *attempt),
            Self::Check(step, round) => numbered("check/", step, *round),
            Self::Effects(step) => ["effects/", step.as_str()].concat(),
            Self::Request(step, name, attempt) => format!("request/{step}/{name}/{attempt}"),
            Self::Receipt(step, name, generation) => {
                format!("receipt/{step}/{name}/{generation}")
            }
            Self::Confirmation(number) => format!("landing/{number}"),
            Self::SuspendedTimer(number) => format!("suspended/{number}"),
            Self::Children(step, chunk) => numbered("children/", step, *chunk),
            Self::Journal(step, chunk) => numbered("journal/", step, *chunk),
            Self::Inherited(step) => ["inherited/", step.as_str()].concat(),
            Self::ResultQueues => "result-to".to_owned(),
            Self::InheritedEffects => "inherited-effects".to_owned(),
            Self::Superseded(shard) => format!("superseded/{shard}"),
            Self::Matched(shard) => format!("matched/{shard}"),
            Self::RetryKeys(shard) => format!("retry-keys/{shard}"),
            Self::Rewound(shard) => format!("rewound/{shard}"),
            Self::Ledger(_, key) => key.field(),
            Self::Foreign(_, key) => key.field(),
            Self::Revision(round) => format!("revision/{round}"),
            Self::State(number) => format!("state/{number}"),
            Self::Published => "published".to_owned(),
            Self::Forks => "forks".to_owned(),
            Self::Signals => "signals".to_owned(),
            Self::Signal(number) => format!("signal/{number}"),
            Self::Notice => "notice".to_owned(),
            Self::Outgoing(id) => format!("outgoing/{id}"),
            Self::Delivery(id) => format!("delivery/{id}"),
            Self::ArtifactUpload(step, attempt, name) => format!("put/{step}/{attempt}/{name}"),
            Self::UploadTotals(step, attempt) => numbered("puts/", step, *attempt),
            Self::WorkspaceUpload(step, attempt) => numbered("snapshot/", step, *attempt),
            Self::Sources | Self::AncestorSources(_) => "sources".to_owned(),
            Self::Announcement(name) => format!("source/{name}"),
            Self::Lease | Self::AncestorLease(_) => "lease".to_owned(),
        }
    }
}

/// Returns the field name of one of a step's numbered records.
fn numbered(kind: &str, step: &StepId, number: u32) -> String {
    [kind, step.as_str(), "/", &number.to_string()].concat()
}

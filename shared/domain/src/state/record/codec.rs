//! The stored encoding of a record: format version, a space, and JSON.

use std::sync::Arc;

use serde_json::Value;

use super::{
    Announcement, AttemptLog, ChildNotice, ChildOutcomes, Claim, Confirmation, Definition,
    Dependent, Effects, Fork, Gate, Header, InheritedStep, Key, Meta, Outgoing, Ownership, Payload,
    ResultQueue, Revision, RoundFailure, Signals, Sources, StepState, UploadTotals,
    WorkspaceUpload,
};
use crate::ids::StepId;
use crate::state::format::{self, DecodeError};
use crate::state::lease::LeaseState;
use crate::state::ledger::{LedgerRecord, RewoundEntry};
use crate::state::outcome::Artifact;
use crate::state::superseded::{Matched, Superseded};

/// A record of any kind.
#[derive(Clone, Debug, PartialEq)]
pub enum Record {
    Header(Header),
    Gate(Gate),
    Meta(Box<Meta>),
    Owner(Ownership),
    /// Names of steps.
    Names(Vec<StepId>),
    Definition(Box<Definition>),
    Dependents(Vec<Dependent>),
    Step(StepState),
    Claim(Claim),
    /// Resolved input.
    Value(Value),
    Payload(Payload),
    /// The value that a [`Payload::Blob`] refers to.
    Blob(Arc<Value>),
    Artifacts(Vec<Artifact>),
    Failure(RoundFailure),
    Log(AttemptLog),
    Effects(Effects),
    Confirmation(Confirmation),
    Children(ChildOutcomes),
    Notice(ChildNotice),
    Signals(Signals),
    Outgoing(Outgoing),
    /// An uploaded [`Artifact`].
    ArtifactUpload(Artifact),
    UploadTotals(UploadTotals),
    Lease(Box<LeaseState>),
    Inherited(Box<InheritedStep>),
    Superseded(Superseded),
    Matched(Matched),
    Rewound(Vec<RewoundEntry>),
    Ledger(Box<LedgerRecord>),
    Revision(Revision),
    Forks(Vec<Fork>),
    ResultQueues(Vec<ResultQueue>),
    Sources(Sources),
    Published(Box<super::Published>),
    Announcement(Announcement),
    WorkspaceUpload(Box<WorkspaceUpload>),
}

impl Record {
    /// Precedes a blob's name in the stored form of a record that was moved to that blob.
    pub const IN_BLOB: &[u8] = b"8 blob:";

    /// Encodes as the format's number, a space, and JSON.
    pub fn encode(&self) -> Vec<u8> {
        match self {
            Self::Header(record) => format::encode(record),
            Self::Gate(record) => format::encode(record),
            Self::Meta(record) => format::encode(record),
            Self::Owner(record) => format::encode(record),
            Self::Names(record) => format::encode(record),
            Self::Definition(record) => format::encode(record),
            Self::Dependents(record) => format::encode(record),
            Self::Step(record) => format::encode(record),
            Self::Claim(record) => format::encode(record),
            Self::Value(record) => format::encode(record),
            Self::Payload(record) => format::encode(record),
            Self::Blob(record) => format::encode(&**record),
            Self::Artifacts(record) => format::encode(record),
            Self::Failure(record) => format::encode(record),
            Self::Log(record) => format::encode(record),
            Self::Effects(record) => format::encode(record),
            Self::Confirmation(record) => format::encode(record),
            Self::Children(record) => format::encode(record),
            Self::Notice(record) => format::encode(record),
            Self::Signals(record) => format::encode(record),
            Self::Outgoing(record) => format::encode(record),
            Self::ArtifactUpload(record) => format::encode(record),
            Self::UploadTotals(record) => format::encode(record),
            Self::Lease(record) => format::encode(record),
            Self::Inherited(record) => format::encode(record),
            Self::ResultQueues(record) => format::encode(record),
            Self::Superseded(record) => format::encode(record),
            Self::Matched(record) => format::encode(record),
            Self::Rewound(record) => format::encode(record),
            Self::Ledger(record) => format::encode(record),
            Self::Revision(record) => format::encode(record),
            Self::Forks(record) => format::encode(record),
            Self::Published(record) => format::encode(record),
            Self::Sources(record) => format::encode(record),
            Self::Announcement(record) => format::encode(record),
            Self::WorkspaceUpload(record) => format::encode(record),
        }
    }

    /// Decodes what [`Record::encode`] wrote under `key`.
    pub fn decode(key: &Key, bytes: &[u8]) -> Result<Self, DecodeError> {
        let malformed = |reason: String| DecodeError::Malformed { field: key.field(), reason };
        if let Some(blob) = bytes.strip_prefix(Self::IN_BLOB) {
            return Err(malformed(format!(
                "blob `{}` is missing or damaged; check that all processes share one `--blobs` \
                 folder",
                String::from_utf8_lossy(blob)
            )));
        }
        // An upload may be stored as JSON alone.
        let is_upload = matches!(key, Key::ArtifactUpload(..) | Key::UploadTotals(..));
        let json = match is_upload && bytes.starts_with(b"{") {
            true => bytes,
            false => format::content_of(bytes, || key.field())?,
        };
        Self::from_json(key, json).map_err(|error| malformed(error.to_string()))
    }

    fn from_json(key: &Key, json: &[u8]) -> serde_json::Result<Self> {
        match key {
            Key::Header => serde_json::from_slice(json).map(Self::Header),
            Key::Gate | Key::AncestorGate(_) => serde_json::from_slice(json).map(Self::Gate),
            Key::Meta | Key::Listing => serde_json::from_slice(json).map(Self::Meta),
            Key::Owner => serde_json::from_slice(json).map(Self::Owner),
            Key::Order(_)
            | Key::Roots(_)
            | Key::Journal(..)
            | Key::Needs(..)
            | Key::SuspendedTimer(_) => serde_json::from_slice(json).map(Self::Names),
            Key::Definition(_) => serde_json::from_slice(json).map(Self::Definition),
            Key::Dependents(..) => serde_json::from_slice(json).map(Self::Dependents),
            Key::Step(_) => serde_json::from_slice(json).map(Self::Step),
            Key::Claim(_) => serde_json::from_slice(json).map(Self::Claim),
            Key::Prewrite
            | Key::Resolution(..)
            | Key::Check(..)
            | Key::ModifiedInput(..)
            | Key::Input(_)
            | Key::State(_)
            | Key::RetryKeys(_)
            | Key::Description(..) => serde_json::from_slice(json).map(Self::Value),
            Key::Output(..)
            | Key::Result(_)
            | Key::Request(..)
            | Key::Receipt(..)
            | Key::Signal(_) => serde_json::from_slice(json).map(Self::Payload),
            Key::Blob(..) => serde_json::from_slice(json).map(|it| Self::Blob(Arc::new(it))),
            Key::Signals => serde_json::from_slice(json).map(Self::Signals),
            Key::Effects(_) => serde_json::from_slice(json).map(Self::Effects),
            Key::Artifacts(_) => serde_json::from_slice(json).map(Self::Artifacts),
            Key::Failure(_) => serde_json::from_slice(json).map(Self::Failure),
            Key::Log(..) => serde_json::from_slice(json).map(Self::Log),
            Key::Confirmation(_) => serde_json::from_slice(json).map(Self::Confirmation),
            Key::Children(..) => serde_json::from_slice(json).map(Self::Children),
            Key::Notice => serde_json::from_slice(json).map(Self::Notice),
            Key::Outgoing(_) | Key::Delivery(_) => serde_json::from_slice(json).map(Self::Outgoing),
            Key::ArtifactUpload(..) => serde_json::from_slice(json).map(Self::ArtifactUpload),
            Key::UploadTotals(..) => serde_json::from_slice(json).map(Self::UploadTotals),
            Key::Lease | Key::AncestorLease(_) => serde_json::from_slice(json).map(Self::Lease),
            Key::Inherited(_) => serde_json::from_slice(json).map(Self::Inherited),
            Key::ResultQueues => serde_json::from_slice(json).map(Self::ResultQueues),
            Key::InheritedEffects | Key::Superseded(_) => {
                serde_json::from_slice(json).map(Self::Superseded)
            }
            Key::Matched(_) => serde_json::from_slice(json).map(Self::Matched),
            Key::Rewound(_) => serde_json::from_slice(json).map(Self::Rewound),
            Key::Ledger(..) => serde_json::from_slice(json).map(Self::Ledger),
            Key::Foreign(_, key) => Self::from_json(key, json),
            Key::Revision(_) => serde_json::from_slice(json).map(Self::Revision),
            Key::Published => serde_json::from_slice(json).map(Self::Published),
            Key::Forks => serde_json::from_slice(json).map(Self::Forks),
            Key::Sources | Key::AncestorSources(_) => {
                serde_json::from_slice(json).map(Self::Sources)
            }
            Key::Announcement(_) => serde_json::from_slice(json).map(Self::Announcement),
            Key::WorkspaceUpload(..) => serde_json::from_slice(json).map(Self::WorkspaceUpload),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::format::{FORMAT, NewerFormat};

    #[test]
    fn a_record_of_any_known_format_is_written_back_in_the_newest() {
        let key = Key::Order(0);
        for number in 1..=FORMAT {
            let record = Record::decode(&key, format!(r#"{number} ["a"]"#).as_bytes()).unwrap();
            assert_eq!(record.encode(), format!(r#"{FORMAT} ["a"]"#).as_bytes());
        }
        let newer = Record::decode(&key, format!("{} []", FORMAT + 1).as_bytes()).unwrap_err();
        assert_eq!(
            newer,
            DecodeError::Newer { field: key.field(), found: NewerFormat(FORMAT + 1) }
        );
    }

    #[test]
    fn uploads_without_a_format_number_are_read() {
        let step = StepId::new("a").unwrap();
        let upload = Key::ArtifactUpload(step.clone(), 1, "out/notes.md".to_owned());
        let totals = Key::UploadTotals(step, 1);
        assert_eq!(upload.field(), "put/a/1/out/notes.md");
        assert_eq!(totals.field(), "puts/a/1");
        for (key, stored) in [
            (&upload, r#"{"name":"out/notes.md","blob":"b1","bytes":3,"sha256":"ab"}"#),
            (&totals, r#"{"names":{"out/notes.md":"ab"},"bytes":3}"#),
        ] {
            let record = Record::decode(key, stored.as_bytes()).unwrap();
            assert_eq!(record.encode(), format!("{FORMAT} {stored}").as_bytes());
            assert_eq!(Record::decode(key, &record.encode()).unwrap(), record);
        }
        assert!(Record::decode(&Key::Header, b"{}").is_err(), "other records need a version");
    }
}

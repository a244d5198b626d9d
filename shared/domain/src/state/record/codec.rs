//! The stored encoding of a record: format version, a space, and JSON.

use std::io::Write;
use std::sync::Arc;

use serde_json::Value;

use super::{
    APPROVALS_FORMAT, Announcement, AttemptLog, CHILDREN_FORMAT, ChildNotice, ChildOutcomes,
    ChildrenState, Claim, Confirmation, Definition, Dependent, Effect, Effects, FIRST_FORMAT,
    FORK_FORMAT, FORMAT, Fork, GUARDS_FORMAT, Gate, Header, InheritedStep, Key, LEASE_FORMAT, Meta,
    Outgoing, Ownership, Payload, Phase, RESULTS_FORMAT, ResultQueue, Revision, RoundFailure,
    SUSPENDED_TIMERS_FORMAT, Signals, Sources, StepState, StepStatus, UploadTotals,
    WorkspaceUpload,
};
use crate::ids::StepId;
use crate::plan::{Join, OnStop, StepPlan, Uses};
use crate::state::hold::{Hold, HoldReason};
use crate::state::lease::LeaseState;
use crate::state::outcome::Artifact;
use crate::state::superseded::{Matched, Superseded};

/// An initial buffer capacity that fits most encoded records.
const ENCODED_BYTES: usize = 448;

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
    RetryKeys(Vec<super::RetryKey>),
    Revision(Revision),
    Forks(Vec<Fork>),
    ResultQueues(Vec<ResultQueue>),
    Sources(Sources),
    Published(Box<super::Published>),
    Announcement(Announcement),
    WorkspaceUpload(Box<WorkspaceUpload>),
}

/// Why stored bytes could not be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// A later version of this program wrote it.
    #[error(
        "read record `{field}`: it has format {found}, but this version supports up to {FORMAT}"
    )]
    Newer {
        /// The record's field name.
        field: String,
        /// The format found.
        found: u32,
    },
    /// The bytes are not what this program writes.
    #[error("read record `{field}`: {reason}")]
    Malformed {
        /// The record's field name.
        field: String,
        reason: String,
    },
}

impl Record {
    /// Returns the lowest format version that can represent the record, so that older programs can
    /// read as much as possible.
    fn format(&self) -> u32 {
        match self {
            _ if self.needs_floor_format() => super::FLOOR_FORMAT,
            Self::Header(header) if header.lineage().repeats.is_some() => {
                super::REPEATED_START_FORMAT
            }
            Self::Header(header) if header.turn().is_some_and(|it| it.is_unsaved) => {
                super::UNSAVED_TURN_FORMAT
            }
            Self::RetryKeys(keys) if keys.iter().any(|it| it.has_succeeded) => {
                super::REPEATED_CALLS_FORMAT
            }
            _ => self.format_before_22(),
        }
    }

    fn format_before_22(&self) -> u32 {
        if self.needs_shared_keys_format() {
            return super::SHARED_KEYS_FORMAT;
        }
        if self.needs_retry_keys_format() {
            return super::RETRY_KEYS_FORMAT;
        }
        if let Self::Step(state) = self
            && let StepStatus::Held { hold } = &state.status
            && hold.reason == HoldReason::Store
        {
            return super::RECOVERY_FORMAT;
        }
        if self.needs_tenant_format() {
            return super::TENANT_FORMAT;
        }
        if self.needs_mailbox_format() {
            return super::MAILBOX_FORMAT;
        }
        if self.needs_builds_format() {
            return super::BUILDS_FORMAT;
        }
        if self.needs_policy_format() || self.needs_lineage_format() {
            return super::LINEAGE_FORMAT;
        }
        if self.needs_cleanup_format() {
            return super::CLEANUP_FORMAT;
        }
        if self.needs_agents_format() {
            return super::AGENTS_FORMAT;
        }
        if self.needs_flow_format() {
            return super::FLOW_FORMAT;
        }
        if self.needs_functions_format() {
            return super::FUNCTIONS_FORMAT;
        }
        if self.needs_guards_format() || self.needs_tree_format() {
            return GUARDS_FORMAT;
        }
        if self.needs_results_format() {
            return RESULTS_FORMAT;
        }
        if self.inherits() {
            return FORK_FORMAT;
        }
        if self.is_leased() || self.is_rewound() {
            return LEASE_FORMAT;
        }
        if self.may_outlive_parent() || self.needs_approvals_format() {
            return APPROVALS_FORMAT;
        }
        let (is_of_family, has_suspended_timers) = match self {
            Self::Header(header) => {
                (header.is_child || header.children > 0, header.suspended_timers > 0)
            }
            Self::Step(state) => (state.children.is_some(), state.timer_suspended),
            Self::Meta(meta) => (meta.parent.is_some(), false),
            Self::Definition(definition) => (matches!(definition.plan.uses, Uses::Task(_)), false),
            Self::Children(_) | Self::Notice(_) => (true, false),
            _ => (false, false),
        };
        match (is_of_family, has_suspended_timers) {
            (true, _) => CHILDREN_FORMAT,
            (false, true) => SUSPENDED_TIMERS_FORMAT,
            (false, false) => FIRST_FORMAT,
        }
    }

    /// Returns true if it contains a field that [`GUARDS_FORMAT`] introduced.
    fn needs_guards_format(&self) -> bool {
        match self {
            Self::Superseded(_) | Self::Revision(_) => true,
            Self::Header(header) => {
                header.revised > 0 || header.has_superseded || header.has_added_guards
            }
            Self::Owner(owner) => !owner.former.is_empty(),
            Self::Meta(meta) => meta.parent.as_ref().is_some_and(|parent| {
                !parent.guards.is_empty() || !parent.former_owners.is_empty()
            }),
            Self::Definition(definition) => definition_needs_guards_format(definition),
            Self::Inherited(step) => {
                let mut added = step.result.iter().flat_map(|result| &result.added);
                added.any(|added| definition_needs_guards_format(&added.definition))
            }
            Self::Confirmation(confirmation) => confirmation.revised > 0,
            Self::Failure(round) => round.notifies_all,
            Self::Step(state) => {
                let is_new = |status: &StepStatus| match status {
                    StepStatus::Held { hold } => hold.unapproved || hold.repeats.is_some(),
                    StepStatus::Skipped { reason, .. } => *reason == super::SkipReason::Withdrawn,
                    _ => false,
                };
                is_new(&state.status)
                    || is_new(state.last_settled().0)
                    || state.awaits.len() + state.awaited_by.len() + state.allowed_repeats.len() > 0
                    || state.added_guards.len() + state.upstream_guards.len() > 0
                    || state.renewed_in + state.inputs_given > 0
                    || state.ask.as_ref().is_some_and(|request| request.needs_guards_format())
            }
            _ => false,
        }
    }

    /// Returns true if it contains a field that [`RESULTS_FORMAT`] introduced.
    fn needs_results_format(&self) -> bool {
        match self {
            Self::Header(header) => {
                header.results > 0 || header.has_result_queues || header.has_blocked_child
            }
            Self::ResultQueues(_) => true,
            Self::Outgoing(outgoing) => outgoing.message.get("result_to").is_some(),
            Self::Children(outcomes) => outcomes.blocked().next().is_some(),
            Self::Meta(meta) => {
                meta.output.is_some() || meta.wait_for_handlers || meta.inherited_results > 0
            }
            Self::Definition(definition) => step_needs_results_format(&definition.plan),
            Self::Step(state) => {
                state.result > 0 || state.failure.as_ref().is_some_and(|it| it.error.is_some())
            }
            Self::Notice(notice) => notice.result > 0,
            Self::Inherited(step) => step.result.as_ref().is_some_and(|result| {
                result.task_result.is_some()
                    || result.failure.as_ref().is_some_and(|it| it.error.is_some())
                    || result.added.iter().any(|it| step_needs_results_format(&it.definition.plan))
            }),
            _ => false,
        }
    }

    /// True if it involves inherited state, rewound child tasks or a rewind over several commits.
    fn inherits(&self) -> bool {
        match self {
            Self::Header(header) => header.rewinding > 0,
            Self::Failure(round) => !round.waits.is_empty(),
            Self::Meta(meta) => meta.forked_from.is_some(),
            Self::Definition(definition) => definition.inherits,
            Self::Step(state) => {
                let is_rewound = |all: &ChildrenState| {
                    all.rewound.is_some() || all.round_before + all.places_before > 0
                };
                state.has_inherited || state.children.as_deref().is_some_and(is_rewound)
            }
            Self::Effects(effects) => effects.values().any(|effect| effect.origin.is_some()),
            Self::Inherited(_) | Self::Forks(_) => true,
            _ => false,
        }
    }

    /// True if it involves a lease.
    fn is_leased(&self) -> bool {
        match self {
            Self::Gate(gate) => gate.is_leased,
            Self::Meta(meta) => !meta.lease.is_empty(),
            Self::Lease(_) => true,
            _ => false,
        }
    }

    /// True if it involves a rewind.
    fn is_rewound(&self) -> bool {
        match self {
            Self::Header(header) => {
                let undoes = header.phase == Phase::Main && header.undo_open > 0;
                header.cleans_again || header.input_round > 0 || undoes
            }
            Self::Failure(failure) => failure.rewind_sha256.is_some(),
            Self::Effects(effects) => effects.values().any(Effect::is_undone),
            _ => false,
        }
    }

    /// True if it involves approval or input requests, signals, amendments or a manual takeover.
    fn needs_approvals_format(&self) -> bool {
        match self {
            Self::Step(state) => {
                let taken = |hold: &Hold| hold.reason == HoldReason::Taken;
                let is_taken = matches!(&state.status, StepStatus::Held { hold } if taken(hold));
                state.ask.is_some() || state.amended.is_some() || is_taken
            }
            Self::Owner(owner) => !owner.asked.is_empty() || owner.goal.is_some(),
            Self::Definition(definition) => {
                definition.plan.approval_request().is_some() || !definition.approve.is_empty()
            }
            Self::Meta(meta) => !meta.approve.is_empty(),
            Self::Header(header) => header.has_new_goal,
            Self::Signals(_) => true,
            _ => false,
        }
    }

    /// True if it involves tasks that outlive their parent.
    fn may_outlive_parent(&self) -> bool {
        match self {
            Self::Step(state) => state.children.as_ref().is_some_and(|all| all.may_outlive()),
            Self::Meta(meta) => meta.parent.as_ref().is_some_and(|parent| parent.may_outlive()),
            Self::Definition(definition) => definition
                .plan
                .uses
                .children()
                .is_some_and(|plan| plan.join == Join::None || plan.on_stop != OnStop::Stop),
            _ => false,
        }
    }

    /// Precedes a blob's name in the stored form of a record that was moved to that blob.
    pub const IN_BLOB: &[u8] = b"8 blob:";

    /// Encodes as the format's number, a space, and JSON.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(ENCODED_BYTES);
        write!(bytes, "{} ", self.format()).expect("writing to a Vec cannot fail");
        let out = &mut bytes;
        let done = match self {
            Self::Header(record) => serde_json::to_writer(out, record),
            Self::Gate(record) => serde_json::to_writer(out, record),
            Self::Meta(record) => serde_json::to_writer(out, record),
            Self::Owner(record) => serde_json::to_writer(out, record),
            Self::Names(record) => serde_json::to_writer(out, record),
            Self::Definition(record) => serde_json::to_writer(out, record),
            Self::Dependents(record) => serde_json::to_writer(out, record),
            Self::Step(record) => serde_json::to_writer(out, record),
            Self::Claim(record) => serde_json::to_writer(out, record),
            Self::Value(record) => serde_json::to_writer(out, record),
            Self::Payload(record) => serde_json::to_writer(out, record),
            Self::Blob(record) => serde_json::to_writer(out, &**record),
            Self::Artifacts(record) => serde_json::to_writer(out, record),
            Self::Failure(record) => serde_json::to_writer(out, record),
            Self::Log(record) => serde_json::to_writer(out, record),
            Self::Effects(record) => serde_json::to_writer(out, record),
            Self::Confirmation(record) => serde_json::to_writer(out, record),
            Self::Children(record) => serde_json::to_writer(out, record),
            Self::Notice(record) => serde_json::to_writer(out, record),
            Self::Signals(record) => serde_json::to_writer(out, record),
            Self::Outgoing(record) => serde_json::to_writer(out, record),
            Self::ArtifactUpload(record) => serde_json::to_writer(out, record),
            Self::UploadTotals(record) => serde_json::to_writer(out, record),
            Self::Lease(record) => serde_json::to_writer(out, record),
            Self::Inherited(record) => serde_json::to_writer(out, record),
            Self::ResultQueues(record) => serde_json::to_writer(out, record),
            Self::Superseded(record) => serde_json::to_writer(out, record),
            Self::Matched(record) => serde_json::to_writer(out, record),
            Self::RetryKeys(record) => serde_json::to_writer(out, record),
            Self::Revision(record) => serde_json::to_writer(out, record),
            Self::Forks(record) => serde_json::to_writer(out, record),
            Self::Published(record) => serde_json::to_writer(out, record),
            Self::Sources(record) => serde_json::to_writer(out, record),
            Self::Announcement(record) => serde_json::to_writer(out, record),
            Self::WorkspaceUpload(record) => serde_json::to_writer(out, record),
        };
        done.expect("records hold only what JSON can carry");
        bytes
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
        let (found, json) = split_format(key, bytes)
            .ok_or_else(|| malformed("it does not start with a format version".to_owned()))?;
        if found > FORMAT {
            return Err(DecodeError::Newer { field: key.field(), found });
        }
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
            Key::RetryKeys(_) => serde_json::from_slice(json).map(Self::RetryKeys),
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

fn definition_needs_guards_format(definition: &Definition) -> bool {
    !definition.guards.is_empty()
        || definition.counted_by.is_some()
        || definition.revised > 0
        || definition.guards_waiter
        || definition.follows_rerun
        || definition.replaces.is_some()
}

fn step_needs_results_format(step: &StepPlan) -> bool {
    let child = step.uses.children().map(|children| &children.plan);
    !step.literal.is_none()
        || child.is_some_and(|plan| {
            plan.output.is_some()
                || plan.wait_for_handlers
                || plan.steps.iter().chain(&plan.finally).any(step_needs_results_format)
        })
}

/// Splits a record into its format version and its JSON. Upload records may have been stored
/// without a version, which means format 1.
fn split_format<'b>(key: &Key, bytes: &'b [u8]) -> Option<(u32, &'b [u8])> {
    let is_upload = matches!(key, Key::ArtifactUpload(..) | Key::UploadTotals(..));
    if is_upload && bytes.starts_with(b"{") {
        return Some((FIRST_FORMAT, bytes));
    }
    let space = bytes.iter().position(|byte| *byte == b' ')?;
    let (format, json) = bytes.split_at(space);
    Some((std::str::from_utf8(format).ok()?.parse().ok()?, json))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_uses_the_lowest_sufficient_format() {
        let step = StepId::new("a").unwrap();
        let format_of = |state: StepState| {
            let record = Record::Step(state);
            let bytes = record.encode();
            assert_eq!(Record::decode(&Key::Step(step.clone()), &bytes).unwrap(), record);
            bytes[0]
        };
        let state = StepState::pending(0);
        assert_eq!(format_of(state.clone()), b'1');
        assert_eq!(format_of(StepState { timer_suspended: true, ..state.clone() }), b'2');
        let children = Some(Box::new(ChildrenState::new(3)));
        assert_eq!(format_of(StepState { children, timer_suspended: true, ..state }), b'3');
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
            assert_eq!(record.encode(), format!("1 {stored}").as_bytes());
            assert_eq!(Record::decode(key, &record.encode()).unwrap(), record);
        }
        assert!(Record::decode(&Key::Header, b"{}").is_err(), "other records need a version");
    }
}

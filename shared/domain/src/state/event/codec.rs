//! The stored encoding of an event: commit ID, hash, format version, a space, and JSON.

use std::io::Write;

use sha2::{Digest, Sha256};

use super::LineageChange;
use super::{Change, Event, JournalChange, TreeChange};
use crate::canonical::base64url;
use crate::commit::CommitId;
use crate::plan::OnStop;
use crate::state::hold::{Answer, Hold, HoldReason};
use crate::state::outcome::FailureClass;
use crate::state::record::{
    AGENTS_FORMAT, APPROVALS_FORMAT, BUILDS_FORMAT, CHILDREN_FORMAT, CLEANUP_FORMAT, DecodeError,
    FIRST_FORMAT, FIRST_HASH, FLOOR_FORMAT, FLOW_FORMAT, FORK_FORMAT, FORMAT, FUNCTIONS_FORMAT,
    GUARDS_FORMAT, LEASE_FORMAT, LINEAGE_FORMAT, MAILBOX_FORMAT, RECOVERY_FORMAT,
    REPEATED_CALLS_FORMAT, REPEATED_START_FORMAT, RESULTS_FORMAT, RETRY_KEYS_FORMAT,
    SHARED_KEYS_FORMAT, SUSPENDED_TIMERS_FORMAT, SkipReason, TENANT_FORMAT, UNSAVED_TURN_FORMAT,
};

impl Event {
    fn format(&self) -> u32 {
        let is_new = match &self.change {
            change if change.needs_repeated_start_format() => return REPEATED_START_FORMAT,
            Change::TreeChanged(TreeChange::Lineage(LineageChange::TurnUnsaved)) => {
                return UNSAVED_TURN_FORMAT;
            }
            change if change.needs_repeated_calls_format() => return REPEATED_CALLS_FORMAT,
            change if change.needs_shared_keys_format() => return SHARED_KEYS_FORMAT,
            Change::StepHeld { hold: crate::state::hold::Hold { reason, .. }, .. }
            | Change::HoldAnswered { reason, .. }
                if *reason == HoldReason::Store =>
            {
                return RECOVERY_FORMAT;
            }
            Change::StepHeld { hold, .. } if hold.needs_retry_keys_format() => {
                return RETRY_KEYS_FORMAT;
            }
            Change::RepeatDecided(it) if it.earlier.needs_retry_keys_format() => {
                return RETRY_KEYS_FORMAT;
            }
            Change::TaskSubmitted { owner, .. } => owner.is_delegated(),
            Change::TreeChanged(TreeChange::Lineage(change)) => match change {
                LineageChange::FailedCallListed { .. }
                | LineageChange::KeyReused(_)
                | LineageChange::EffectMoved { .. } => return RETRY_KEYS_FORMAT,
                LineageChange::EffectsCollected(it)
                    if it.effects.iter().any(|it| it.needs_retry_keys_format()) =>
                {
                    return RETRY_KEYS_FORMAT;
                }
                LineageChange::StateCarried(state) if !state.retry_keys.is_empty() => {
                    return RETRY_KEYS_FORMAT;
                }
                LineageChange::StateCarried(state) => !state.published.is_empty(),
                LineageChange::MarkedSensitive => true,
                _ => false,
            },
            _ => false,
        };
        if is_new || self.actor.is_delegated() { TENANT_FORMAT } else { self.change.format() }
    }
}

impl Change {
    fn needs_repeated_start_format(&self) -> bool {
        match self {
            Self::TreeChanged(TreeChange::Lineage(change)) => match change {
                LineageChange::Joined(lineage) => lineage.repeats.is_some(),
                other => matches!(other, LineageChange::StartChecked),
            },
            _ => false,
        }
    }

    fn needs_repeated_calls_format(&self) -> bool {
        let keys = match self {
            Self::JournalChanged(JournalChange::Abandoned { .. }) => return true,
            Self::TreeChanged(TreeChange::Lineage(change)) => match change {
                LineageChange::KeysListed { keys } => keys,
                LineageChange::StateCarried(state) => &state.retry_keys,
                _ => return false,
            },
            _ => return false,
        };
        keys.iter().any(|it| it.has_succeeded)
    }

    fn needs_shared_keys_format(&self) -> bool {
        match self {
            Self::StepHeld { hold, .. } => hold.needs_shared_keys_format(),
            Self::JournalChanged(JournalChange::Cancelled { .. }) => true,
            Self::RepeatDecided(it) => it.earlier.retry_hold.is_some(),
            Self::TreeChanged(TreeChange::Lineage(change)) => match change {
                LineageChange::KeyTaken { .. } | LineageChange::KeysListed { .. } => true,
                LineageChange::Joined(lineage) => !lineage.key_sources.is_empty(),
                LineageChange::EffectsCollected(it) => {
                    it.effects.iter().any(|it| it.retry_hold.is_some())
                }
                LineageChange::StateCarried(state) => {
                    state.retry_keys.iter().any(|it| it.needs_shared_keys_format())
                }
                _ => false,
            },
            _ => false,
        }
    }

    fn needs_agents_format(&self) -> bool {
        match self {
            Self::WorkspaceSaved(_) | Self::SourcesChanged(_) | Self::StandingApproval(_) => true,
            Self::LeaseChanged(change) => change.terms.needs_agents_format(),
            Self::RepeatDecided(decided) => decided.remains.is_some(),
            Self::ChildrenEnded { ended, .. } => ended.iter().any(|run| run.is_steered),
            _ => false,
        }
    }

    fn needs_mailbox_format(&self) -> bool {
        match self {
            Self::TreeChanged(TreeChange::Lineage(change)) => match change {
                LineageChange::Joined(lineage) => lineage.needs_mailbox_format(),
                LineageChange::TurnStopDeferred { .. }
                | LineageChange::TurnRewound { .. }
                | LineageChange::TurnAbandoned
                | LineageChange::ConversationBudgetRaised { .. } => true,
                _ => false,
            },
            Self::SignalReceived(signal) => signal.message.is_some(),
            Self::StepHeld { hold, .. } | Self::TaskHeld { hold } => hold.needs_mailbox_format(),
            _ => false,
        }
    }

    fn needs_lineage_format(&self) -> bool {
        match self {
            Self::TreeChanged(TreeChange::Lineage(_)) => true,
            Self::RepeatDecided(it) => it.takes_key || it.earlier.needs_lineage_format(),
            Self::ReceiptReused { sent_request, .. } => sent_request.is_some(),
            Self::EffectConfirmed { intent: Some(intent), .. } => intent.is_manual,
            Self::EffectReopened { is_ruled_out, .. } => *is_ruled_out,
            Self::PeopleAsked { ask, .. } => ask.id.is_some(),
            Self::StepHeld { hold, .. } => hold.needs_lineage_format(),
            _ => false,
        }
    }

    fn needs_cleanup_format(&self) -> bool {
        match self {
            Self::StepsAdded { steps, .. } => steps.iter().any(|(step, _)| step.is_cleanup()),
            Self::AttemptFailed { error: Some(error), .. } => error.data.is_some(),
            Self::StepFailed { error, .. } => error.is_some(),
            Self::JournalChanged(JournalChange::Woken { .. }) => true,
            _ => false,
        }
    }

    /// Returns the lowest format version that can represent the change.
    fn format(&self) -> u32 {
        match self {
            Self::StepReady { is_exempt: true, .. }
            | Self::LimitsPassed(_)
            | Self::JournalChanged(JournalChange::Withdrawn { .. }) => FLOOR_FORMAT,
            Self::StepHeld { hold, .. } if hold.asked.iter().any(|it| it.is_end_user()) => {
                FLOOR_FORMAT
            }
            Self::PolicyChanged(change) if change.policy.needs_floor_format() => FLOOR_FORMAT,
            Self::JournalChanged(
                JournalChange::Mismatch { incompatibility: Some(_), .. }
                | JournalChange::Repeated { .. }
                | JournalChange::Adopted { .. }
                | JournalChange::ResultsKept { .. }
                | JournalChange::Offered { .. }
                | JournalChange::Retried { .. },
            ) => BUILDS_FORMAT,
            _ if self.needs_mailbox_format() => MAILBOX_FORMAT,
            Self::StepHeld { hold, .. } if hold.call.is_some() => BUILDS_FORMAT,
            Self::StepSucceeded { build, .. }
            | Self::AttemptFailed { build, .. }
            | Self::FunctionSuspended(super::Suspension { build, .. })
                if !build.is_default() =>
            {
                BUILDS_FORMAT
            }
            Self::PolicyChanged(_) => LINEAGE_FORMAT,
            _ if self.needs_lineage_format() => LINEAGE_FORMAT,
            _ if self.needs_cleanup_format() => CLEANUP_FORMAT,
            _ if self.needs_agents_format() => AGENTS_FORMAT,
            _ => self.older_format(),
        }
    }

    fn older_format(&self) -> u32 {
        match self {
            Self::StepThrottled(_) | Self::StepUnthrottled(_) | Self::StartReached => FLOW_FORMAT,
            Self::FunctionSuspended(_)
            | Self::JournalChanged(_)
            | Self::StepSkipped { reason: SkipReason::Cancelled, .. } => FUNCTIONS_FORMAT,
            Self::StepsRevised(_) | Self::EffectsSuperseded(_) | Self::RepeatDecided(_) => {
                GUARDS_FORMAT
            }
            Self::TaskRewound(part) if !part.added.is_empty() => GUARDS_FORMAT,
            Self::StepsRewound(part) if !part.added.is_empty() => GUARDS_FORMAT,
            Self::HandedOver(hand_over) if hand_over.remembers_owner => GUARDS_FORMAT,
            Self::PeopleAsked { ask: request, .. } if request.needs_guards_format() => {
                GUARDS_FORMAT
            }
            Self::StepHeld { hold, .. } if hold.unapproved || hold.repeats.is_some() => {
                GUARDS_FORMAT
            }
            Self::ResultSet(_)
            | Self::ResultRequested(_)
            | Self::ChildBlocked(_)
            | Self::AttemptFailed { error: Some(_), .. } => RESULTS_FORMAT,
            Self::StepInherited(_) | Self::TaskForked(_) | Self::StepsRewound(_) => FORK_FORMAT,
            Self::TaskRewound(rewinding) if !rewinding.adopted.is_empty() || rewinding.left > 0 => {
                FORK_FORMAT
            }
            Self::TreeChanged(_) => GUARDS_FORMAT,
            Self::HandedOver(change) if change.with_ancestor => GUARDS_FORMAT,
            Self::LeaseChanged(change) if change.spent_usd_micros > 0 => GUARDS_FORMAT,
            Self::LeaseChanged(_)
            | Self::TaskRewound(_)
            | Self::UndoAdded { by_rewind: true, .. } => LEASE_FORMAT,
            Self::TimerSuspended { .. } | Self::TimersResumed { .. } => SUSPENDED_TIMERS_FORMAT,
            Self::PeopleAsked { .. }
            | Self::InputModified { .. }
            | Self::Escalated { .. }
            | Self::TaskAmended(_)
            | Self::StepAnswered { .. }
            | Self::SignalReceived(_)
            | Self::SignalTaken { .. }
            | Self::StepSkipped { reason: SkipReason::Expired, .. }
            | Self::StepFailed { class: FailureClass::Rejected, .. }
            | Self::ChildrenDetached { .. }
            | Self::Detached { .. }
            | Self::ChildrenStarted { detached: true, .. }
            | Self::ChildrenLeft { on_stop: OnStop::Wait | OnStop::Detach, .. } => APPROVALS_FORMAT,
            Self::ChildrenPlanned { .. }
            | Self::ChildrenRestarted { .. }
            | Self::ChildrenStarted { .. }
            | Self::ChildrenCut { .. }
            | Self::ChildrenEnded { .. }
            | Self::ChildrenLeft { .. }
            | Self::ChildrenJoined { .. } => CHILDREN_FORMAT,
            Self::HoldAnswered { answer: Answer::Respond, .. } => APPROVALS_FORMAT,
            Self::StepHeld { hold: Hold { reason, .. }, .. }
            | Self::TaskHeld { hold: Hold { reason, .. } }
            | Self::HoldAnswered { reason, .. } => hold_format(*reason),
            _ => FIRST_FORMAT,
        }
    }
}

fn hold_format(reason: HoldReason) -> u32 {
    match reason {
        HoldReason::Lease | HoldReason::Limit | HoldReason::LeaseExpired => LEASE_FORMAT,
        HoldReason::Approval | HoldReason::Input | HoldReason::Signal | HoldReason::Taken => {
            APPROVALS_FORMAT
        }
        HoldReason::ReplayMismatch => FUNCTIONS_FORMAT,
        HoldReason::LeaseData | HoldReason::StaleData => AGENTS_FORMAT,
        HoldReason::Task => CHILDREN_FORMAT,
        _ => FIRST_FORMAT,
    }
}

/// An event as it is stored: commit ID, hash, format and JSON.
#[derive(Clone, Debug, PartialEq)]
pub struct StoredEvent {
    /// The commit that wrote it.
    pub commit: CommitId,
    /// SHA-256 of the previous hash, the commit ID and the event's JSON, in base64url.
    pub hash: String,
    pub event: Event,
}

/// An initial buffer capacity that fits most encoded events.
const ENCODED_BYTES: usize = 448;
/// The length of a hash in base64url. That is a third shorter than hex, in every event and header.
const HASH_CHARS: usize = FIRST_HASH.len();

/// Hashes an event's commit ID and JSON with the previous hash, which fixes its position in the
/// log.
fn chain_hash(before: &str, commit: CommitId, json: &[u8]) -> String {
    let mut hash = Sha256::new();
    hash.update(before.as_bytes());
    hash.update(commit.text());
    hash.update(json);
    base64url(&hash.finalize())
}

/// Encodes the event that follows the one with hash `before`. Returns its bytes and its hash.
pub fn encode_event(event: &Event, commit: CommitId, before: &str) -> (Vec<u8>, String) {
    let mut bytes = Vec::with_capacity(ENCODED_BYTES);
    bytes.extend_from_slice(&commit.text());
    bytes.extend_from_slice(FIRST_HASH.as_bytes()); // placeholder for the hash
    write!(bytes, "{} ", event.format()).expect("writing to a Vec cannot fail");
    let json = bytes.len();
    serde_json::to_writer(&mut bytes, event).expect("events are plain data");
    let hash = chain_hash(before, commit, &bytes[json..]);
    bytes[CommitId::CHARS..][..HASH_CHARS].copy_from_slice(hash.as_bytes());
    (bytes, hash)
}

/// Decodes the stored event with this number, without checking its hash.
pub fn decode_event(number: u64, bytes: &[u8]) -> Result<StoredEvent, DecodeError> {
    let (commit, hash, json) = split_event(number, bytes)?;
    let event: Event = serde_json::from_slice(json).map_err(|error| malformed(number, &error))?;
    let event = Event { sequence: number, ..event };
    Ok(StoredEvent { commit, hash: hash.to_owned(), event })
}

/// Checks that a stored event follows the one with hash `before`, and returns its hash.
pub fn verify_event(number: u64, bytes: &[u8], before: &str) -> Result<String, DecodeError> {
    let (commit, hash, json) = split_event(number, bytes)?;
    if chain_hash(before, commit, json) != hash {
        return Err(malformed(number, &"its content does not match its hash"));
    }
    Ok(hash.to_owned())
}

fn malformed(number: u64, reason: &dyn std::fmt::Display) -> DecodeError {
    DecodeError::Malformed { field: format!("event {number}"), reason: reason.to_string() }
}

fn split_event(number: u64, bytes: &[u8]) -> Result<(CommitId, &str, &[u8]), DecodeError> {
    let fault =
        || malformed(number, &"it does not start with a commit ID, a hash and a format version");
    let (commit, rest) = CommitId::parse_prefix(bytes).ok_or_else(fault)?;
    let (hash, rest) = rest.split_at_checked(HASH_CHARS).ok_or_else(fault)?;
    let hash = std::str::from_utf8(hash).map_err(|_| fault())?;
    let space = rest.iter().position(|byte| *byte == b' ').ok_or_else(fault)?;
    let found: u32 = std::str::from_utf8(&rest[..space])
        .ok()
        .and_then(|text| text.parse().ok())
        .ok_or_else(fault)?;
    if found > FORMAT {
        return Err(DecodeError::Newer { field: format!("event {number}"), found });
    }
    Ok((commit, hash, &rest[space + 1..]))
}

#[cfg(test)]
mod tests;

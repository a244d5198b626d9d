//! The expected content of a record according to the event log.

use standfast_domain::state::lease::LeaseState;
use standfast_domain::state::record::{EffectStatus, Effects, Header, Key, Record};

use super::log_fold::LogFold;

/// Returns true for records that can be rebuilt from the log.
pub(super) fn is_folded(key: &Key) -> bool {
    matches!(
        key,
        Key::Header
            | Key::Gate
            | Key::Owner
            | Key::Listing
            | Key::Signals
            | Key::Definition(_)
            | Key::Needs(..)
            | Key::Superseded(_)
            | Key::RetryKeys(_)
            | Key::Step(_)
            | Key::Effects(_)
            | Key::Confirmation(_)
            | Key::SuspendedTimer(_)
            | Key::Children(..)
            | Key::Journal(..)
            | Key::Notice
            | Key::ResultQueues
            | Key::Sources
            | Key::Published
            | Key::Lease
    )
}

/// Returns the expected record for a key at the current replay position. `found` is the stored
/// record, if readable. It supplies the fields that the log does not determine.
pub(super) fn expected_record(
    log: &LogFold<'_>,
    key: &Key,
    found: Option<&Record>,
) -> Option<Record> {
    Some(match log.view.get(key).ok().flatten()?.clone() {
        Record::Header(header) => Record::Header(with_envelope(header, log, found)),
        Record::Effects(effects) => Record::Effects(as_numbered(effects, found)),
        Record::Lease(lease) => Record::Lease(as_claimed(lease, found)),
        other => other,
    })
}

fn with_envelope(header: Header, log: &LogFold<'_>, found: Option<&Record>) -> Header {
    let (next_event, hash) = (log.next, log.hash.clone());
    let header = Header { next_event, hash, ..header };
    let Some(Record::Header(found)) = found else { return header };
    // Events that predate these counters do not update them.
    Header { attempts_lost: found.attempts_lost, people_ms: found.people_ms, ..header }
}

/// Removes the confirmation numbers that the stored record lacks because it predates them.
fn as_numbered(mut effects: Effects, found: Option<&Record>) -> Effects {
    let Some(Record::Effects(found)) = found else { return effects };
    for (name, effect) in &mut effects {
        if let Some(EffectStatus::Confirmed { confirmation: None, .. }) =
            found.get(name).map(|found| &found.status)
            && let EffectStatus::Confirmed { confirmation, .. } = &mut effect.status
        {
            *confirmation = None;
        }
    }
    effects
}

/// Copies the fields that derive from claims and descendants, which are not in the log.
fn as_claimed(lease: Box<LeaseState>, found: Option<&Record>) -> Box<LeaseState> {
    let Some(Record::Lease(found)) = found else { return lease };
    let (reserved, waiting) = (found.reserved.clone(), found.waiting.clone());
    let (overflow, below) = (found.overflow.clone(), found.below.clone());
    Box::new(LeaseState { reserved, waiting, overflow, below, ..*lease })
}

//! The expected content of a record according to the event log.

use standfast_domain::state::lease::LeaseState;
use standfast_domain::state::record::{EffectStatus, Effects, Header, Key, Record};

use super::log_fold::LogFold;

/// True for records that the log gives whole.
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
            | Key::Step(_)
            | Key::Effects(_)
            | Key::Confirmation(_)
            | Key::SuspendedTimer(_)
            | Key::Children(..)
            | Key::Journal(..)
            | Key::Notice
            | Key::ResultQueues
            | Key::Sources
            | Key::Lease
    )
}

/// Gives what should stand under a key, as far as the log was folded. `found` is what does, if it
/// can be read: it is taken over where the log says nothing.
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
    // Not counted in events that are older than these counts.
    Header { attempts_lost: found.attempts_lost, people_ms: found.people_ms, ..header }
}

/// Takes the numbers of confirmations out where the stored record has none: it was written before
/// effects had them.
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

/// Takes over what follows from claims and descendants, which the log does not have.
fn as_claimed(lease: Box<LeaseState>, found: Option<&Record>) -> Box<LeaseState> {
    let Some(Record::Lease(found)) = found else { return lease };
    let (reserved, waiting) = (found.reserved.clone(), found.waiting.clone());
    let (overflow, below) = (found.overflow.clone(), found.below.clone());
    Box::new(LeaseState { reserved, waiting, overflow, below, ..*lease })
}

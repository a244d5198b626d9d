//! The expected content of a record according to the event log.

use standfast_domain::state::lease::LeaseState;
use standfast_domain::state::record::{Header, Key, Record};
use standfast_domain::state::upgrade;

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
    let replayed =
        log.view.get(key).ok().flatten().cloned().or_else(|| upgrade::only_stored(found))?;
    let replayed = match replayed {
        Record::Header(header) => {
            Record::Header(Header { next_event: log.next, hash: log.hash.clone(), ..header })
        }
        Record::Lease(lease) => Record::Lease(as_claimed(lease, found)),
        other => other,
    };
    Some(upgrade::as_stored(replayed, found))
}

/// Copies the fields that derive from claims and descendants, which are not in the log.
fn as_claimed(lease: Box<LeaseState>, found: Option<&Record>) -> Box<LeaseState> {
    let Some(Record::Lease(found)) = found else { return lease };
    let (reserved, waiting) = (found.reserved.clone(), found.waiting.clone());
    let (overflow, below) = (found.overflow.clone(), found.below.clone());
    Box::new(LeaseState { reserved, waiting, overflow, below, ..*lease })
}

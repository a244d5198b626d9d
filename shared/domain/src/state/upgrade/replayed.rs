//! Accounts for the fields that a replay derives, but that earlier versions did not store.

use crate::state::record::{EffectStatus, Record};

/// Returns a replayed record without what its stored counterpart may lack.
pub fn as_stored(mut replayed: Record, stored: Option<&Record>) -> Record {
    match (&mut replayed, stored) {
        // These counters miss the events that were applied before they existed.
        (Record::Header(header), Some(Record::Header(stored))) => {
            header.attempts_lost = stored.attempts_lost;
            header.people_ms = stored.people_ms;
        }
        (Record::Effects(effects), Some(Record::Effects(stored))) => {
            for (name, effect) in effects {
                if let Some(EffectStatus::Confirmed { confirmation: None, .. }) =
                    stored.get(name).map(|it| &it.status)
                    && let EffectStatus::Confirmed { confirmation, .. } = &mut effect.status
                {
                    *confirmation = None;
                }
            }
        }
        _ => {}
    }
    replayed
}

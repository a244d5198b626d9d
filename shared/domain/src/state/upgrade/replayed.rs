//! Accounts for the fields that a replay derives, but that earlier versions did not store.

use crate::state::record::{EffectStatus, Record};

/// Returns a replayed record without what its stored counterpart may lack.
pub fn as_stored(mut replayed: Record, stored: Option<&Record>) -> Record {
    match (&mut replayed, stored) {
        // These counters miss the events that were applied before they existed.
        (Record::Header(header), Some(Record::Header(stored))) => {
            header.attempts_lost = stored.attempts_lost;
            header.people_ms = stored.people_ms;
            header.last_undo_turn = stored.last_undo_turn;
        }
        // So do undo turns, which could tie.
        (Record::Step(state), Some(Record::Step(stored))) => {
            state.late_undo_turn = stored.late_undo_turn;
        }
        (Record::Confirmation(confirmation), Some(Record::Confirmation(stored))) => {
            confirmation.late_undo_turn = stored.late_undo_turn;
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

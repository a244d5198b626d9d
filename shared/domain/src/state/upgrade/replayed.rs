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
            // Before format 28, the effect of a failed call was listed as superseded.
            header.has_superseded |= stored.has_superseded;
        }
        (Record::Superseded(list), Some(Record::Superseded(stored))) => {
            list.stored_effects.clone_from(&stored.stored_effects);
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
                // Before format 28, an undo also affected the steps that had reused the receipt.
                if let Some(stored) = stored.get(name)
                    && effect.is_confirmed()
                    && effect.origin.is_some()
                    && !stored.is_confirmed()
                    && stored.generation == effect.generation + 1
                {
                    effect.clone_from(stored);
                }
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

/// Returns the empty form of a record that a replay does not create, because it only has fields
/// which no event sets any longer.
pub fn only_stored(stored: Option<&Record>) -> Option<Record> {
    matches!(stored, Some(Record::Superseded(list)) if !list.stored_effects.is_empty())
        .then(|| Record::Superseded(crate::state::superseded::Superseded::default()))
}

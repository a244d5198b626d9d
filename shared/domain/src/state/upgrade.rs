//! Everything that the domain knows about data from earlier versions.
//!
//! Each format has only added fields, whose defaults describe the older data. So decoding upgrades
//! a record, and the next write stores it in the newest format. Events are never rewritten, because
//! the hash chain covers their bytes. This module handles the cases that a default cannot, because
//! they depend on other records.

mod ledger;
mod replayed;
mod undone;
mod unrecorded_effects;

pub use self::ledger::{StoredEffects, may_have_effects};
pub use self::replayed::{as_stored, only_stored};
pub use self::unrecorded_effects::{confirmed_effects, describe_unrecorded, unrecorded_effects};

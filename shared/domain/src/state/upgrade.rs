//! Everything that the domain knows about data from earlier versions.
//!
//! Each format has only added fields, whose defaults describe the older data. So decoding upgrades
//! a record, and the next write stores it in the newest format. Events are never rewritten, because
//! the hash chain covers their bytes. This module handles the cases that a default cannot, because
//! they depend on other records.

mod copied_effects;
mod lost_effects;
mod replayed;
mod unrecorded_effects;

pub(crate) use copied_effects::mark_copied_effects;
pub use replayed::as_stored;
pub use unrecorded_effects::{confirmed_effects, describe_unrecorded, unrecorded_effects};

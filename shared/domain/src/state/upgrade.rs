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

use serde::{Deserialize, Serialize};

pub use self::ledger::{StoredEffects, may_have_effects};
pub use self::replayed::{as_stored, only_stored};
pub use self::unrecorded_effects::{confirmed_effects, describe_unrecorded, unrecorded_effects};
use crate::ids::TaskId;

/// What the holds and events of formats before 28 say about an earlier effect, and a replay needs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StoredOrigin {
    /// The other task that had listed it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ledger: Option<TaskId>,
    /// Whether it was copied from another task, so that only its key identifies it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_copied: bool,
    /// Whether its call had taken it over from a failed one.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_retry: bool,
}

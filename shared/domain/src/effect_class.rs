//! Side effect classes, which determine how to recover from an unknown outcome.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What may be done about an effect of which it is not known whether it has happened.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum EffectClass {
    /// Nothing changes outside: run again.
    None,
    /// The same request under the same key may be sent again.
    Idempotent,
    /// It can be asked whether it has happened.
    Checkable,
    /// Only a person can find out; it is never sent again by itself.
    Irreversible,
}

impl EffectClass {
    /// All classes, the mildest first.
    pub const ALL: [Self; 4] = [Self::None, Self::Idempotent, Self::Checkable, Self::Irreversible];

    /// Gives the word used everywhere.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Idempotent => "idempotent",
            Self::Checkable => "checkable",
            Self::Irreversible => "irreversible",
        }
    }

    /// Reads the word.
    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|class| class.as_str() == text)
    }

    /// True if an intent is stored before it is sent, so that the store must keep what it has
    /// answered.
    pub fn needs_durable_store(self) -> bool {
        match self {
            Self::Checkable | Self::Irreversible => true,
            Self::None | Self::Idempotent => false,
        }
    }
}

impl fmt::Display for EffectClass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

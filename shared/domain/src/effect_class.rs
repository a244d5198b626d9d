//! Side effect classes, which determine how to recover from an unknown outcome.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How to recover when it is unknown whether a side effect has happened.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum EffectClass {
    /// There is no side effect, so the step can run again.
    None,
    /// The same request can safely be resent with the same idempotency key.
    Idempotent,
    /// A check can determine whether the effect has happened.
    Checkable,
    /// Only an operator can determine whether the effect has happened. It is never resent
    /// automatically.
    Irreversible,
}

impl EffectClass {
    /// All classes, from least to most restrictive.
    pub const ALL: [Self; 4] = [Self::None, Self::Idempotent, Self::Checkable, Self::Irreversible];

    /// Returns the wire name.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Idempotent => "idempotent",
            Self::Checkable => "checkable",
            Self::Irreversible => "irreversible",
        }
    }

    /// Parses the wire name.
    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|class| class.as_str() == text)
    }

    /// Returns true if an effect with an unknown outcome cannot simply be resent.
    pub fn needs_known_outcome(self) -> bool {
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

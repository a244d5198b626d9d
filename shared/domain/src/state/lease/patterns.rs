//! Sets of names in a lease.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// Names, and prefixes that end in `*`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Patterns(pub BTreeSet<String>);

impl Patterns {
    /// Returns true if it includes a name, or everything that another pattern matches.
    pub fn covers(&self, name: &str) -> bool {
        self.0.iter().any(|pattern| match pattern.strip_suffix('*') {
            Some(prefix) => name.starts_with(prefix),
            None => pattern == name,
        })
    }

    /// Returns true if it includes something that another set does not.
    pub fn is_wider_than(&self, other: &Self) -> bool {
        !self.0.iter().all(|pattern| other.covers(pattern))
    }

    /// Returns the intersection of two sets.
    #[must_use]
    pub fn within(&self, other: &Self) -> Self {
        let own = self.0.iter().filter(|pattern| other.covers(pattern));
        Self(own.chain(other.0.iter().filter(|pattern| self.covers(pattern))).cloned().collect())
    }
}

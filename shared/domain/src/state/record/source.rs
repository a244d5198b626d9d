//! The data sources that a task has read, and their announced versions.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::ids::StepId;
use crate::time::Time;

/// The number of replaced versions that an announcement remembers.
const EARLIER_VERSIONS_MAX: usize = 32;

/// The sources that the current runs of a task's steps have declared.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Sources {
    /// By name and version.
    pub used: BTreeMap<String, BTreeMap<String, SourceUse>>,
    /// By name, the announced version that an operator has chosen to ignore.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub accepted: BTreeMap<String, String>,
}

impl Sources {
    /// Iterates over the name, version and first use of each source, except those whose change an
    /// operator has accepted.
    pub fn unaccepted(&self) -> impl Iterator<Item = (&String, &String, Time)> {
        let used = self.used.iter().filter(|(name, _)| !self.accepted.contains_key(*name));
        used.flat_map(|(name, all)| all.iter().map(move |(version, it)| (name, version, it.since)))
    }
}

/// The use of one version of a source.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceUse {
    /// The number of steps that have read it; 0 if an earlier generation has.
    pub readers: u32,
    /// The first of them, until it runs again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first: Option<StepId>,
    /// When the earliest attempt that read it started.
    pub since: Time,
}

/// The current version of a source. It belongs to the installation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Announcement {
    /// The version.
    pub version: String,
    /// When it was announced.
    pub at: Time,
    /// The versions that it replaced, newest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub earlier: Vec<String>,
}

impl Announcement {
    /// Announces a version in place of `current`. Repeating the current version changes nothing.
    pub fn after(current: Option<&Self>, version: &str, at: Time) -> Self {
        if let Some(current) = current.filter(|it| it.version == version) {
            return current.clone();
        }
        let earlier =
            current.into_iter().flat_map(|it| [&it.version].into_iter().chain(&it.earlier));
        let earlier = earlier.filter(|it| *it != version).take(EARLIER_VERSIONS_MAX).cloned();
        Self { version: version.to_owned(), at, earlier: earlier.collect() }
    }

    /// Returns true if a version that was read at `since` is outdated. Versions have no order, so
    /// an unknown one that was read later is taken to be newer than its announcement.
    pub fn outdates(&self, version: &str, since: Time) -> bool {
        version != self.version && (since <= self.at || self.earlier.iter().any(|it| it == version))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_is_outdated_if_it_was_replaced_or_read_before_the_announcement() {
        let first = Announcement::after(None, "v1", Time(10));
        let second = Announcement::after(Some(&first), "v2", Time(20));
        assert_eq!(Announcement::after(Some(&second), "v2", Time(30)), second);
        for (version, since, is_outdated) in
            [("v2", 5, false), ("v0", 15, true), ("v1", 25, true), ("v3", 25, false)]
        {
            assert_eq!(second.outdates(version, Time(since)), is_outdated, "{version}");
        }
        let reverted = Announcement::after(Some(&second), "v1", Time(40));
        assert_eq!(reverted.earlier, ["v2"]);
    }
}

//! The values and labels that a task's code publishes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::ids::StepId;

/// The changes of one call. `null` removes a value or label.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Publication {
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub values: BTreeMap<String, Value>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, Option<String>>,
}

/// A task's published values. Its changed labels are in its [`Ownership`](super::Ownership).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Published {
    /// The values that it has taken over from an earlier generation or turn.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub carried: BTreeMap<String, Value>,
    /// Its own changes to those. `null` hides a carried value.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub own: BTreeMap<String, Value>,
    /// The functions that have published, the most recent last.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub functions: Vec<StepId>,
}

impl Published {
    /// Returns the current values.
    pub fn values(&self) -> BTreeMap<String, Value> {
        let mut values = self.carried.clone();
        values.extend(self.own.clone());
        values.retain(|_, value| !value.is_null());
        values
    }

    pub(crate) fn apply(&mut self, changes: &Publication) {
        self.own.extend(changes.values.clone());
        self.own.retain(|key, value| !value.is_null() || self.carried.contains_key(key));
    }
}

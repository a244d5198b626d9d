//! A counter for metrics with one label.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

/// One count per label value. The values are static strings, so the cardinality is bounded.
#[derive(Debug, Default)]
pub struct LabeledCounter(Mutex<BTreeMap<&'static str, u64>>);

impl LabeledCounter {
    /// Increments the count of a label value.
    pub fn add(&self, word: &'static str) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner).entry(word).or_default() += 1;
    }

    /// Returns a snapshot of the counts.
    pub fn read(&self) -> BTreeMap<&'static str, u64> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

//! Finds out which steps precede another.

use std::collections::{BTreeMap, BTreeSet};

use standfast_domain::ids::StepId;
use standfast_domain::plan::StepPlan;

/// Checks whether a step is upstream of another. Fast in the usual case of a direct dependency.
pub(super) struct UpstreamIndex<'a> {
    pub needs: BTreeMap<&'a str, &'a [StepId]>,
}

impl<'a> UpstreamIndex<'a> {
    pub fn new(steps: &'a [StepPlan]) -> Self {
        Self { needs: steps.iter().map(|step| (step.id.as_str(), &step.needs[..])).collect() }
    }

    pub fn reaches(&self, step: &StepPlan, name: &str) -> bool {
        let mut seen: BTreeSet<&str> = BTreeSet::new();
        let mut open: Vec<&[StepId]> = vec![&step.needs];
        while let Some(needs) = open.pop() {
            if needs.iter().any(|need| need.as_str() == name) {
                return true;
            }
            for need in needs {
                if seen.insert(need.as_str())
                    && let Some(further) = self.needs.get(need.as_str())
                {
                    open.push(further);
                }
            }
        }
        false
    }
}

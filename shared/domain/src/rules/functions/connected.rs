//! The builds of the online workers, and their order.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::ids::{Build, HandlerName, Queue};
use crate::plan::StepPlan;
use crate::time::Time;

/// What an installation remembers about a build.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BuildRecord {
    /// When its first worker connected. `None` for the unversioned build, which is the oldest.
    pub first_seen: Option<Time>,
    /// Whether it has proved incompatible with a newer build. While a newer one is connected, it
    /// then runs only the functions that need it. Otherwise it would never run out of them.
    pub has_conflict: bool,
}

/// The builds of the online workers, by queue and handler.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConnectedBuilds {
    records: BTreeMap<Build, BuildRecord>,
    serving: BTreeMap<(Queue, HandlerName), OldestFirst>,
}

type OldestFirst = BTreeSet<(Option<Time>, Build)>;

impl ConnectedBuilds {
    /// Adds a worker.
    pub fn add(
        &mut self,
        build: &Build,
        record: BuildRecord,
        queues: &[Queue],
        handlers: &[HandlerName],
    ) {
        self.records.insert(build.clone(), record);
        for queue in queues {
            for handler in handlers {
                let builds = self.serving.entry((queue.clone(), handler.clone())).or_default();
                builds.insert((record.first_seen, build.clone()));
            }
        }
    }

    /// Returns the record of a connected build.
    pub fn record(&self, build: &Build) -> Option<BuildRecord> {
        self.records.get(build).copied()
    }

    /// Returns the builds that have a handler on a queue, newest first.
    pub fn on(
        &self,
        queue: &Queue,
        handler: &HandlerName,
    ) -> impl Iterator<Item = &Build> + use<'_> {
        let builds = self.serving.get(&(queue.clone(), handler.clone()));
        builds.into_iter().flatten().rev().map(|(_, build)| build)
    }

    /// Returns the builds that have a step's handler, newest first.
    pub(super) fn serving(&self, step: &StepPlan) -> impl Iterator<Item = &Build> + use<'_> {
        step.uses.handler().map(|handler| self.on(&step.queue, handler)).into_iter().flatten()
    }

    /// Returns true if a newer build is connected for any handler of a connected build.
    pub fn has_successor(&self, build: &Build) -> bool {
        let has_newer =
            |builds: &OldestFirst| builds.iter().rev().skip(1).any(|(_, older)| older == build);
        self.serving.values().any(has_newer)
    }

    /// Returns true if the functions of a build should move, because it has left or is outdated.
    pub fn is_replaced(&self, build: &Build) -> bool {
        !self.records.contains_key(build) || self.has_successor(build)
    }
}

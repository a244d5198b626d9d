//! The builds of the online workers, and their order.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::ids::{Build, HandlerName, Queue};
use crate::plan::{FREE_HANDLERS, StepPlan};
use crate::state::record::FunctionState;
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

/// Returns true for a worker that has other handlers than the built-in ones.
pub fn is_application(handlers: &[HandlerName]) -> bool {
    handlers.iter().any(|name| !FREE_HANDLERS.contains(&name.as_str()))
}

impl ConnectedBuilds {
    /// Adds a worker. A built-in one announces no build, but is not an unversioned application.
    pub fn add(
        &mut self,
        build: &Build,
        record: BuildRecord,
        queues: &[Queue],
        handlers: &[HandlerName],
    ) {
        if is_application(handlers) {
            self.records.insert(build.clone(), record);
        }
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
    pub fn serving(&self, step: &StepPlan) -> impl Iterator<Item = &Build> + use<'_> {
        step.uses.handler().map(|handler| self.on(&step.queue, handler)).into_iter().flatten()
    }

    /// Returns the newest build that may be able to replay a function.
    pub(super) fn candidate(&self, step: &StepPlan, function: &FunctionState) -> Option<&Build> {
        self.serving(step).find(|it| !function.incompatible.contains(it))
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

//! Schedules that an app's code declares. They follow the app's newest connected build.
//!
//! A worker applies its schedules only when it starts, and cannot know that a newer build has left.
//! So a schedule that is no longer declared is withdrawn instead of erased, and returns after a
//! rollback.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Schedule, ScheduleSpec};
use crate::ids::{AppName, Build, HandlerName, Queue};
use crate::time::{Span, Time};

/// How long a withdrawn schedule is kept for a worker that is only disconnected.
const WITHDRAWN_RETENTION: Span = Span::from_secs(7 * 24 * 60 * 60);

/// The code that applies a schedule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Declarer {
    pub app: Option<AppName>,
    pub build: Option<Build>,
}

/// The stored origin of a declared schedule.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Declaration {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub app: Option<AppName>,
    /// The schedule as each build has declared it. Builds that have left are dropped.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub builds: BTreeMap<Build, ScheduleSpec>,
    /// Since when the newest build has not declared it. It then does not exist for users.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub withdrawn_at: Option<Time>,
}

/// An online worker that has announced the schedules of its app.
#[derive(Clone, Debug)]
pub struct DeclaringWorker {
    pub app: Option<AppName>,
    /// When its build was first seen, and the build. A newer one is greater.
    pub build: (Option<Time>, Build),
    pub queues: Vec<Queue>,
    pub handlers: Vec<HandlerName>,
    pub schedules: Vec<String>,
}

impl DeclaringWorker {
    fn declares(&self, schedule: &Schedule) -> bool {
        self.app.as_ref() == schedule.app() && self.schedules.contains(&schedule.name)
    }

    /// Returns true if the worker would declare a schedule if its code still had it. Unnamed
    /// programs may be unrelated, so their schedules need a worker that has the function.
    fn is_responsible_for(&self, schedule: &Schedule) -> bool {
        let target = &schedule.spec.target;
        let has_function = || self.handlers.iter().any(|it| Some(it.as_str()) == target.function());
        self.queues.iter().any(|queue| target.plan["queue"] == queue.as_str())
            && schedule.app().map_or_else(has_function, |app| self.app.as_ref() == Some(app))
    }
}

impl Schedule {
    /// Returns the name under which an app declares the schedule of a function.
    pub fn declared_name(app: Option<&AppName>, function: &str) -> String {
        app.map_or_else(|| function.to_owned(), |app| format!("{app}.{function}"))
    }

    /// Returns the named app that declares it.
    pub fn app(&self) -> Option<&AppName> {
        self.declaration.as_ref()?.app.as_ref()
    }

    pub fn is_withdrawn(&self) -> bool {
        self.declaration.as_ref().is_some_and(|it| it.withdrawn_at.is_some())
    }

    /// Records that code has applied it. `previous` is the declaration that it had.
    pub fn declare(
        &mut self,
        by: &Declarer,
        previous: Option<&Declaration>,
        workers: &[DeclaringWorker],
    ) {
        let mut builds = BTreeMap::new();
        if let Some(build) = &by.build {
            builds.extend(previous.into_iter().flat_map(|it| it.builds.clone()));
            builds.retain(|known, _| workers.iter().any(|it| it.build.1 == *known));
            builds.insert(build.clone(), self.spec.clone());
        }
        self.declaration = Some(Declaration { app: by.app.clone(), builds, withdrawn_at: None });
    }

    /// Returns the schedule as the newest connected build declares it, or `None` if its record can
    /// be erased. Without a responsible worker, it stays as it is.
    pub fn reconcile(mut self, workers: &[DeclaringWorker], now: Time) -> Option<Self> {
        let Some(mut declaration) = self.declaration.clone() else { return Some(self) };
        let declaring = workers.iter().filter(|it| it.declares(&self)).map(|it| &it.build).max();
        let responsible = workers.iter().filter(|it| it.is_responsible_for(&self));
        let before = (self.spec.timing.clone(), self.is_withdrawn());
        if responsible.map(|it| &it.build).max() > declaring {
            let since = *declaration.withdrawn_at.get_or_insert(now);
            if declaring.is_none() && since.after(WITHDRAWN_RETENTION) < now {
                return None;
            }
            self.next = None;
        } else if let Some((_, build)) = declaring {
            declaration.withdrawn_at = None;
            self.spec = declaration.builds.get(build).cloned().unwrap_or(self.spec);
            if !self.paused && before != (self.spec.timing.clone(), false) {
                self.next = self.spec.timing.calendar().ok().and_then(|it| it.after(now));
            }
        }
        self.declaration = Some(declaration);
        Some(self)
    }
}

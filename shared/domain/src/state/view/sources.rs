//! Reads the data sources of a task and its ancestors.

use std::collections::BTreeMap;

use super::View;
use crate::error::DecideError;
use crate::ids::TaskId;
use crate::state::record::{Key, Record, Sources, StepState};
use crate::time::Time;

impl View {
    /// Returns the task's sources, if a step has declared any.
    pub fn sources(&self) -> Result<Option<&Sources>, DecideError> {
        match self.get(&Key::Gate)? {
            Some(Record::Gate(gate)) if gate.has_sources => self.sources_at(&Key::Sources),
            _ => Ok(None),
        }
    }

    /// Returns the sources of the task's ancestors, which may have passed their data to it.
    pub(crate) fn ancestor_sources(&self) -> Result<Vec<(TaskId, &Sources)>, DecideError> {
        let mut found = Vec::new();
        for (task, _) in self.ancestor_gates()?.into_iter().filter(|it| it.1.has_sources) {
            let sources = self.sources_at(&Key::AncestorSources(task.clone()))?;
            found.extend(sources.map(|sources| (task, sources)));
        }
        Ok(found)
    }

    /// Returns the versions that a step has read, and since when, for a fork to inherit.
    pub(crate) fn sources_read_by(
        &self,
        state: &StepState,
    ) -> Result<BTreeMap<String, (String, Time)>, DecideError> {
        let sources = if state.sources.is_empty() { None } else { self.sources()? };
        let read = state.sources.iter().filter_map(|(name, version)| {
            let since = sources?.used.get(name)?.get(version)?.since;
            Some((name.clone(), (version.clone(), since)))
        });
        Ok(read.collect())
    }

    fn sources_at(&self, key: &Key) -> Result<Option<&Sources>, DecideError> {
        Ok(match self.get(key)? {
            Some(Record::Sources(sources)) => Some(sources),
            _ => None,
        })
    }

    /// Forgets announcements and the records of other tasks that most commits do not guard. They
    /// must be read again for the next command.
    pub fn forget_announcements(&mut self) {
        for key in std::mem::take(&mut self.volatile) {
            self.slots.remove(&key);
        }
    }
}

pub(super) fn is_announcement(key: &Key) -> bool {
    matches!(
        key,
        Key::Announcement(_)
            | Key::AncestorSources(_)
            | Key::Foreign(..)
            | Key::Matched(_)
            | Key::Rewound(_)
            | Key::Ledger(..)
    )
}

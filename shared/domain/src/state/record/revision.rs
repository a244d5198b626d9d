//! Records of how rewinds change added steps.

use serde::{Deserialize, Serialize};

use super::{Definition, Key, LIST_CHUNK, Record};
use crate::ids::StepId;

/// Withdrawn steps that one outcome added again with new definitions.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Revision {
    /// The replaced definitions. Replay and undo still need them.
    pub before: Vec<StepVersion>,
    /// The new definitions.
    pub after: Vec<StepVersion>,
}

impl Revision {
    /// Returns the version of a step that this revision replaced.
    pub fn replaced(&self, step: &StepId) -> Option<&StepVersion> {
        self.before.iter().find(|version| version.definition.plan.id == *step)
    }
}

/// Everything that defines an added step.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StepVersion {
    /// The definition, with all its dependents.
    pub definition: Definition,
    /// The steps that it needs, including the one that added it.
    pub needs: Vec<StepId>,
}

impl StepVersion {
    /// Returns the records that store this version.
    pub fn records(&self) -> Vec<(Key, Record)> {
        let id = &self.definition.plan.id;
        let definition = Record::Definition(Box::new(self.definition.clone()));
        let needs = (0..).zip(self.needs.chunks(LIST_CHUNK));
        let needs = needs.map(|(n, part)| (Key::Needs(id.clone(), n), Record::Names(part.into())));
        [(Key::Definition(id.clone()), definition)].into_iter().chain(needs).collect()
    }
}

/// What a rewind does to added steps, besides running some of them again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddedStepsReset {
    /// Steps that are withdrawn, because the step that added them runs again or is withdrawn.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub withdrawn: Vec<StepId>,
    /// Steps that notify their dependents again, each with its new count of open added steps.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub added_open: Vec<(StepId, u32)>,
    /// Added steps, each with an open need that does not list it as a dependent.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub awaits: Vec<(StepId, StepId)>,
}

impl AddedStepsReset {
    /// Returns the number of entries.
    pub fn len(&self) -> usize {
        self.withdrawn.len() + self.added_open.len() + self.awaits.len()
    }

    /// Returns true if no added step is involved.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

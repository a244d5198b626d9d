//! The handlers and functions that a plan is checked against.

use std::collections::BTreeSet;
use std::sync::Arc;

use standfast_domain::plan::definition::Definitions;

/// The handlers that workers have announced.
pub trait Announced {
    /// Returns true if a worker has ever announced the handler.
    fn has_handler(&self, name: &str) -> bool;

    /// Returns their definitions on each queue.
    fn definitions(&self) -> &Definitions;

    /// Returns true if input must fit the schemas in those definitions.
    fn checks_input(&self) -> bool {
        true
    }
}

/// The same handlers, for a submission whose input is a placeholder or is checked elsewhere.
pub(crate) struct AnyInput<'a>(pub &'a dyn Announced);

impl Announced for AnyInput<'_> {
    fn has_handler(&self, name: &str) -> bool {
        self.0.has_handler(name)
    }

    fn definitions(&self) -> &Definitions {
        self.0.definitions()
    }

    fn checks_input(&self) -> bool {
        false
    }
}

/// The handlers and functions of an installation.
#[derive(Clone, Debug, Default)]
pub struct AnnouncedHandlers {
    pub(crate) names: BTreeSet<String>,
    pub(crate) definitions: Arc<Definitions>,
}

impl Announced for AnnouncedHandlers {
    fn has_handler(&self, name: &str) -> bool {
        self.names.contains(name)
    }

    fn definitions(&self) -> &Definitions {
        &self.definitions
    }
}

/// Handler names alone, for checking a plan offline.
impl Announced for BTreeSet<String> {
    fn has_handler(&self, name: &str) -> bool {
        self.contains(name)
    }

    fn definitions(&self) -> &Definitions {
        static NONE: Definitions = Definitions::NONE;
        &NONE
    }
}

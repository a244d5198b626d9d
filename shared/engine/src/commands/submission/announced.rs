//! The handlers and functions that a plan is checked against.

use std::collections::BTreeSet;

use standfast_domain::plan::function::Functions;

/// The handlers that workers have announced.
pub trait Announced {
    /// Returns true if a worker has ever announced the handler.
    fn has_handler(&self, name: &str) -> bool;

    /// Returns those that are durable functions.
    fn functions(&self) -> &Functions;
}

/// The handlers and functions of an installation.
#[derive(Clone, Debug, Default)]
pub struct AnnouncedHandlers {
    pub(crate) names: BTreeSet<String>,
    pub(crate) functions: Functions,
}

impl Announced for AnnouncedHandlers {
    fn has_handler(&self, name: &str) -> bool {
        self.names.contains(name)
    }

    fn functions(&self) -> &Functions {
        &self.functions
    }
}

/// Handler names alone, for checking a plan offline.
impl Announced for BTreeSet<String> {
    fn has_handler(&self, name: &str) -> bool {
        self.contains(name)
    }

    fn functions(&self) -> &Functions {
        static NONE: Functions = Functions::new();
        &NONE
    }
}

//! What a function's SDK supports, and the error for a request that it must not make.

use crate::error::{CommandRejection, DecideError};
use crate::ids::{HandlerName, StepId};
use crate::state::record::Runtime;
use crate::state::view::View;

/// What the SDK that runs a function supports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SdkSupport {
    /// The latest version of the replay rules.
    pub runtime: Runtime,
    /// The app's cleanup steps. `None` if the SDK cannot run a cleanup.
    pub cleanup: Option<Vec<HandlerName>>,
    /// Whether a function that starts on this build must stay on it.
    pub pins: bool,
}

impl SdkSupport {
    /// Returns the version that applies to a function: its journal's, or the SDK's for a new one.
    pub fn runtime_of(&self, view: &View, step: &StepId) -> Result<Runtime, DecideError> {
        let function = view.function(step)?;
        let is_new = function.is_empty() && !step.is_cleanup();
        Ok(if is_new { self.runtime } else { function.runtime })
    }

    pub(super) fn can_run(&self, view: &View, step: &StepId) -> Result<bool, DecideError> {
        Ok(self.runtime_of(view, step)? <= self.runtime
            && (self.cleanup.is_some() || !step.is_cleanup()))
    }
}

pub(super) fn invalid(message: String) -> DecideError {
    CommandRejection::InvalidCall(message).into()
}

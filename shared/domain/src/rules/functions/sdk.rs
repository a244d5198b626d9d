//! What a function's SDK supports, and the error for a request that it must not make.

use crate::error::{CommandRejection, DecideError};
use crate::ids::{HandlerName, StepId};
use crate::state::record::{FunctionStart, Runtime};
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
    /// The start of this run, which applies if the function has no calls yet.
    pub start: Option<FunctionStart>,
}

impl SdkSupport {
    /// Returns the version that applies to a function: its journal's, or the SDK's for a new one.
    pub fn runtime_of(&self, view: &View, step: &StepId) -> Result<Runtime, DecideError> {
        Ok(if view.is_new_function(step)? { self.runtime } else { view.function(step)?.runtime })
    }

    pub(super) fn can_run(&self, view: &View, step: &StepId) -> Result<bool, DecideError> {
        Ok(self.runtime_of(view, step)? <= self.runtime
            && (self.cleanup.is_some() || !step.is_cleanup()))
    }
}

impl View {
    /// Returns true if a function has nothing to replay. A cleanup replays its function.
    pub(super) fn is_new_function(&self, step: &StepId) -> Result<bool, DecideError> {
        Ok(self.function(step)?.is_empty() && !step.is_cleanup())
    }

    /// Returns the start that a replay of a function must repeat.
    pub fn function_start(&self, step: &StepId) -> Result<Option<FunctionStart>, DecideError> {
        let is_new = self.is_new_function(step)?;
        Ok(self.function(step)?.start.clone().filter(|_| !is_new))
    }
}

pub(super) fn invalid(message: String) -> DecideError {
    CommandRejection::InvalidCall(message).into()
}

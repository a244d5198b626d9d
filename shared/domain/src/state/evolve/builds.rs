//! Records which builds can replay a function.

use crate::state::record::{FunctionState, Incompatibility, RepeatedCalls, StepStatus};

/// The number of incompatible builds that a function remembers. Fewer are connected at once.
const INCOMPATIBLE_MAX: usize = 32;

/// Returns true for a function that is held until a compatible build connects.
pub(super) fn is_waiting(status: &StepStatus) -> bool {
    matches!(status, StepStatus::Held { hold } if hold.call.is_some())
}

pub(super) fn add_incompatible(function: &mut FunctionState, found: &Incompatibility) {
    function.incompatible.retain(|build| *build != found.build);
    if function.incompatible.len() == INCOMPATIBLE_MAX {
        function.incompatible.remove(0);
    }
    function.incompatible.push(found.build.clone());
    (function.incompatibility, function.repeated) = (Some(Box::new(found.clone())), None);
    function.offered_to = None;
}

/// Lets every build try again, because an operator or a rewind has changed what it must replay.
pub(super) fn clear_incompatible(function: &mut FunctionState) {
    function.incompatible.clear();
    (function.incompatibility, function.offered_to) = (None, None);
}

pub(super) fn add_repeated(function: &mut FunctionState, more: &RepeatedCalls) {
    match function.repeated.as_mut().filter(|it| it.attempt == more.attempt) {
        Some(earlier) => {
            earlier.calls.extend_from_slice(&more.calls);
            earlier.deferred.extend_from_slice(&more.deferred);
        }
        None => function.repeated = Some(more.clone()),
    }
}

//! The members of the index of open functions.

use super::{FUNCTIONS, IndexEntry, SEPARATOR, parse_step_member};
use crate::ids::{Build, StepId, TaskId};
use crate::state::record::StepState;

/// Returns a step's entry in [`FUNCTIONS`]. A space ends the build, which may contain a separator.
pub fn function_entry(task: &TaskId, step: &StepId, state: &StepState) -> Option<IndexEntry> {
    let is_open = !state.is_settled() && !step.is_cleanup();
    let function = state.function.as_ref().filter(|it| is_open && !it.is_empty())?;
    let member = [function.build.as_str(), " ", task.as_str(), SEPARATOR, step.as_str()];
    Some((FUNCTIONS.to_owned(), member.concat()))
}

/// Parses a member of [`FUNCTIONS`].
pub fn parse_function_member(member: &str) -> Option<(Build, TaskId, StepId)> {
    let (build, rest) = member.split_once(' ')?;
    let (task, step) = parse_step_member(rest)?;
    Some((Build::new(build).ok()?, task, step?))
}

/// Returns the exclusive bounds of a build's members in [`FUNCTIONS`].
pub fn build_range(build: &Build) -> (String, String) {
    (format!("{build} "), format!("{build}!"))
}

//! Submitting, changing and completing a task.

pub(crate) mod amend;
pub(crate) mod hand_over;
pub(crate) mod results;
pub(crate) mod submit;
pub(crate) mod verify;

//! Follow-up work caused by a change.

use crate::ids::StepId;

/// What must follow a change, in the same commit if it has room, else found by an index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FollowUp {
    /// A step has no needs left: resolve and release it.
    Release(StepId),
    /// A settled step has more dependents to tell.
    NotifyDependents(StepId),
    /// A rewind is under way: let the next steps run again. Nothing else is done before.
    Rewind,
    /// The next chunk of steps without needs must be released.
    OpenRoots,
    /// The task has resumed: reschedule the timers that expired while it was paused.
    ResumeTimers,
    /// No step is open: check completion.
    VerifyCompletion,
    /// The task is closing: when no attempt runs any more, raise the epoch and go on.
    AdvanceEnding,
}

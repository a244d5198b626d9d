//! Follow-up work caused by a change.

use crate::ids::StepId;

/// Work that a change requires. It runs in the same commit if it fits, and is otherwise found
/// through the `work` index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FollowUp {
    /// A step has no needs left: resolve and release it.
    Release(StepId),
    /// A settled step has more dependents to notify.
    NotifyDependents(StepId),
    /// A rewind is in progress: reopen the next steps. It precedes all other follow-ups.
    Rewind,
    /// The next chunk of steps without needs must be released.
    OpenRoots,
    /// The task has resumed: reschedule the timers that expired while it was paused.
    ResumeTimers,
    /// No step is open: check completion.
    VerifyCompletion,
    /// The task is closing: once no attempt is running, raise the epoch and enter the next phase.
    AdvanceEnding,
}

//! Derives a step's status from its records.

use async_recursion::async_recursion as boxed;
use standfast_domain::flow::LimitKind;
use standfast_domain::plan::Uses;
use standfast_domain::state::hold::Hold;
use standfast_domain::state::record::{
    Definition, Header, Phase, StepGroup, StepState, StepStatus,
};

use crate::dispatch::registry::{WaitReason, WorkerInfo, WorkerRegistry, wait_reason};
use crate::{EngineError, QueueSettings};

/// The records that determine a step's reported state.
#[derive(Clone, Debug)]
pub struct StepSnapshot {
    pub header: Header,
    /// Whether it is a main, undo or `finally` step.
    pub group: StepGroup,
    pub state: StepState,
    /// Whether an attempt is running.
    pub is_claimed: bool,
}

/// Returns whether a step is ready, running, retrying or on hold.
pub(crate) fn is_active(state: &StepState) -> bool {
    match state.status {
        StepStatus::Ready { .. } | StepStatus::Retrying { .. } | StepStatus::Held { .. } => true,
        StepStatus::Pending
        | StepStatus::Succeeded { .. }
        | StepStatus::Failed { .. }
        | StepStatus::Skipped { .. } => false,
    }
}

/// Why a ready step has not started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepWait {
    QueuePaused,
    Limit(LimitKind),
    Workers(WaitReason),
}

impl StepWait {
    /// Returns the name used in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::QueuePaused => "queue_paused",
            Self::Limit(kind) => kind.as_str(),
            Self::Workers(reason) => reason.as_str(),
        }
    }
}

/// Returns why a ready step cannot start, if it cannot.
pub fn step_wait_reason(
    definition: &Definition,
    state: &StepState,
    workers: &[WorkerInfo],
    queues: &QueueSettings,
) -> Option<StepWait> {
    let (StepStatus::Ready { queue, .. }, Uses::Handler(handler)) =
        (&state.status, &definition.plan.uses)
    else {
        return None;
    };
    if let Some(limit) = state.throttled_by() {
        return Some(StepWait::Limit(limit.kind));
    }
    if definition.is_in_process() {
        return None; // it waits for its function, not for a worker
    }
    if queues.of(queue).paused {
        return Some(StepWait::QueuePaused);
    }
    let workers = workers.iter().filter(|worker| !worker.has_approved(state));
    wait_reason(workers, queue, handler).map(StepWait::Workers)
}

/// Returns a step's hold, unless the task has moved past the step.
pub fn open_hold<'a>(phase: &Phase, part: StepGroup, state: &'a StepState) -> Option<&'a Hold> {
    match &state.status {
        StepStatus::Held { hold } if !phase.is_past(part) => Some(hold),
        StepStatus::Held { .. }
        | StepStatus::Pending
        | StepStatus::Ready { .. }
        | StepStatus::Retrying { .. }
        | StepStatus::Succeeded { .. }
        | StepStatus::Failed { .. }
        | StepStatus::Skipped { .. } => None,
    }
}

/// Returns the number of the latest attempt that started, or 0.
pub fn last_attempt(definition: &Definition, state: &StepState, claimed: bool) -> u32 {
    let ran = match (&definition.plan.uses, &state.status) {
        (Uses::Handler(_), StepStatus::Succeeded { .. }) => true,
        (Uses::Handler(_), _) => claimed,
        (_, _) => return 0,
    };
    if ran { state.attempt } else { state.attempt.saturating_sub(1) }
}

/// Lists the online workers. `registry` is `None` where no worker can be running, such as in a data
/// directory that is only being inspected.
#[boxed]
pub async fn online_workers(
    registry: Option<&WorkerRegistry>,
) -> Result<Vec<WorkerInfo>, EngineError> {
    match registry {
        Some(registry) => registry.workers().await,
        None => Ok(Vec::new()),
    }
}

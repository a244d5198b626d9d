//! Liveness: from every state, the task can still end or reach an explicit wait for outside input.
//!
//! A fair run has no more faults: follow-up work is done, messages arrive, workers succeed, timers
//! fire, and the claims of dead workers expire. It applies actions until none is left. The task
//! must then have ended, or be waiting for an operator, an approver or a signal.

use standfast_domain::ids::StepId;
use standfast_domain::state::hold::HoldReason;
use standfast_domain::state::index::{TimerEntry, WORK};
use standfast_domain::state::outcome::FailureClass;
use standfast_domain::state::record::{Phase, StepStatus, TaskState};

use super::actions::{ModelAction, steps_without_message, timers};
use super::children;
use super::effects::SendStage;
use super::scenario::ModelScenario;
use super::state::{HandlerResult, ModelState, WorkerAttempt};

/// The number of actions within which a fair run must finish.
const DEEDS_MAX: usize = 300;

impl ModelScenario {
    /// Returns true if a fair run ends the task or leaves it waiting for outside input.
    pub fn reaches_rest(&self, state: &ModelState) -> bool {
        let mut trail = Vec::new();
        let mut now = state.clone();
        while trail.len() < DEEDS_MAX {
            let print = now.fingerprint();
            if now.broken.is_some() {
                return false;
            }
            if self.resting_states.lock().expect("not poisoned").contains(&print) {
                break;
            }
            trail.push(print);
            let Some(deed) = next_fair_action(self, &now) else {
                if !is_at_rest(&now) {
                    return false;
                }
                break;
            };
            now = self.apply_action(&now, &deed);
        }
        let rests = trail.len() < DEEDS_MAX;
        if rests {
            self.resting_states.lock().expect("not poisoned").extend(trail);
        }
        rests
    }
}

/// Returns the next action of a fair run: first work in progress, then due timers, then steps that
/// can start. Only then does the clock advance.
fn next_fair_action(setting: &ModelScenario, state: &ModelState) -> Option<ModelAction> {
    for (worker, run) in state.workers.iter().enumerate() {
        if let Some(run) = run {
            let effect = setting.fair_effect_action(state, worker, run);
            let effect = effect.filter(|_| run.reported.is_none());
            let said = run.reported.unwrap_or_else(|| fair_outcome(run));
            return effect.or(Some(ModelAction::ReportOutcome { worker, said, heard: true }));
        }
    }
    if let Some(message) = state.messages.first() {
        return Some(ModelAction::Deliver { worker: 0, message: message.clone(), twice: false });
    }
    if let Some((step, _)) = state.claims().next() {
        return Some(ModelAction::Expire(step.clone()));
    }
    if let Some(end) = children::fair_action(state) {
        return Some(end);
    }
    if let Some(member) = state.members(WORK).next() {
        return Some(ModelAction::Sweep { process: 1, member: member.clone() });
    }
    let timer = timers(state).min_by_key(|timer| timer.due);
    let fire = |timer: TimerEntry| ModelAction::FireTimer { step: timer.step, kind: timer.kind };
    if let Some(due) = timer.clone().filter(|timer| timer.due <= state.now) {
        return Some(fire(due));
    }
    let starts = |step: &StepId| match state.header().phase {
        Phase::Main => state.gate().holds.is_empty() && !setting.is_of_the_end(step),
        Phase::Undoing { .. } => step.undo_target().is_some(),
        Phase::Finally { .. } => setting.is_finally(step),
        Phase::Closing { .. } | Phase::Ended { .. } => false,
    };
    let unsent = steps_without_message(state).into_iter().find(starts);
    unsent.map(ModelAction::Publish).or_else(|| timer.map(fire))
}

/// Returns the outcome of an attempt that has no actions left.
fn fair_outcome(run: &WorkerAttempt) -> HandlerResult {
    match run.stage {
        SendStage::Begun | SendStage::Answered => HandlerResult::Success,
        SendStage::Intended | SendStage::Asking => HandlerResult::Failure(FailureClass::Retryable),
        SendStage::Unanswered => HandlerResult::Failure(FailureClass::Timeout),
    }
}

/// Returns true if the task has ended (as cancelled, if it was stopped) or needs outside input.
fn is_at_rest(state: &ModelState) -> bool {
    let shown = state.header().state;
    match state.gate().stop {
        Some(_) => shown == TaskState::Cancelled || is_undo_held(state),
        None => shown.is_final() || shown == TaskState::Blocked || is_asked_about(state),
    }
}

/// Returns true if a step is waiting for an approver or a signal.
fn is_asked_about(state: &ModelState) -> bool {
    state.statuses().any(|(_, status)| match status {
        StepStatus::Held { hold } => {
            matches!(hold.reason, HoldReason::Approval | HoldReason::Signal)
        }
        _ => false,
    })
}

/// Returns true if an undo is held for an operator.
fn is_undo_held(state: &ModelState) -> bool {
    let mut statuses = state.statuses();
    let undoing = matches!(state.header().phase, Phase::Undoing { .. });
    undoing
        && statuses.any(|(step, status)| match status {
            StepStatus::Held { hold } => {
                step.undo_target().is_some() && !hold.reason.answers().is_empty()
            }
            _ => false,
        })
}

//! Detects tasks that cannot progress without an operator, an approver or a signal.

use standfast_domain::state::hold::HoldReason;
use standfast_protocol::holds::{HoldClass, HoldView};
use standfast_protocol::tasks::{TaskState, TaskView};

/// Returns whether the task needs outside action, with no running step, retry or timer pending.
pub fn needs_person(task: &TaskView) -> bool {
    match task.state {
        TaskState::Waiting | TaskState::Blocked => {
            let whole =
                task.holds.iter().any(|hold| hold.step.is_none() && !ends_without_person(hold));
            let steps = &task.steps;
            let at_work = steps.running > 0 || (!whole && steps.ready + steps.retrying > 0);
            !at_work
                && !task.holds.is_empty()
                && (whole || !task.holds.iter().any(ends_without_person))
        }
        // Undo steps run in sequence, so a failed one blocks the rest. Other holds end with the
        // task.
        TaskState::Cancelling => {
            let steps = &task.steps;
            let at_work = steps.running + steps.ready + steps.retrying > 0;
            !at_work && task.holds.iter().any(|hold| hold.reason == HoldReason::UndoFailed.as_str())
        }
        TaskState::Queued
        | TaskState::Running
        | TaskState::Cancelled
        | TaskState::Completed
        | TaskState::Failed => false,
    }
}

/// Returns whether a hold resolves automatically, as timers and child tasks do.
fn ends_without_person(hold: &HoldView) -> bool {
    match HoldReason::parse(&hold.reason) {
        // The API reports it as blocked if all its child tasks need outside action.
        Some(HoldReason::Task) => hold.class == HoldClass::Waiting,
        // Signals come from outside.
        Some(HoldReason::Signal) => false,
        Some(reason) => reason.facts().ended_by.is_some(),
        None => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::show::samples;

    fn task(state: TaskState, reasons: &[&str]) -> TaskView {
        let mut task = samples::task("t07-4k9v2mq8r5x1c", state);
        let waiting = ["timer", "task", "approval", "input", "signal"];
        for reason in reasons {
            let mut hold = samples::hold("s", reason);
            if waiting.contains(reason) {
                hold.class = HoldClass::Waiting;
            }
            task.holds.push(hold);
        }
        task
    }

    #[test]
    fn what_a_person_must_answer_needs_a_person() {
        for reason in ["failures", "uncertain_effect", "verification", "worker_died"] {
            assert!(needs_person(&task(TaskState::Blocked, &[reason])), "{reason}");
        }
        for reason in ["approval", "input", "signal"] {
            assert!(needs_person(&task(TaskState::Waiting, &[reason])), "{reason}");
        }
    }

    #[test]
    fn timers_keep_waiting() {
        assert!(!needs_person(&task(TaskState::Waiting, &["timer"])));
        assert!(!needs_person(&task(TaskState::Blocked, &["failures", "timer"])));
    }

    #[test]
    fn a_wait_for_tasks_needs_a_person_only_if_they_do() {
        let mut parent = task(TaskState::Waiting, &["task"]);
        assert!(!needs_person(&parent));
        parent.holds[0].class = HoldClass::Blocked;
        assert!(needs_person(&parent));
    }

    #[test]
    fn work_under_way_keeps_waiting() {
        let mut retrying = task(TaskState::Blocked, &["failures"]);
        retrying.steps.retrying = 1;
        assert!(!needs_person(&retrying));
        for state in [TaskState::Running, TaskState::Queued, TaskState::Cancelling] {
            assert!(!needs_person(&task(state, &["failures"])), "{state}");
        }
    }

    #[test]
    fn a_stop_needs_a_person_once_an_undo_has_failed_and_nothing_runs() {
        let mut undoing = task(TaskState::Cancelling, &["failures", "undo_failed"]);
        assert!(needs_person(&undoing));
        undoing.steps.running = 1;
        assert!(!needs_person(&undoing));
    }

    #[test]
    fn a_held_task_needs_a_person_once_nothing_runs() {
        let mut paused = task(TaskState::Blocked, &["paused", "timer"]);
        paused.holds[0].step = None;
        paused.steps.ready = 2;
        assert!(needs_person(&paused));
        paused.steps.running = 1;
        assert!(!needs_person(&paused));
    }
}

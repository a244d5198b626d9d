//! Chooses the one action that `explain` leads with.

use standfast_domain::state::hold::HoldReason;
use standfast_protocol::explain::{MissingProcess, TaskExplanation};
use standfast_protocol::holds::{HoldClass, HoldView};
use standfast_protocol::steps::WaitingFor;
use standfast_protocol::tasks::TaskState;

/// A sentence, and the command that it introduces.
pub(super) struct NextAction {
    pub advice: String,
    pub command: Option<String>,
    /// The hold reason to look up in the troubleshooting guide.
    pub topic: Option<String>,
}

/// Returns `None` if the task needs nothing from the user.
pub(super) fn of(explain: &TaskExplanation) -> Option<NextAction> {
    let (task, why) = (&explain.task.id, &explain.why);
    let waiting = |reason| why.waiting.iter().find(|it| it.waiting_for == Some(reason));
    if let Some(action) = why.holds.iter().find_map(|hold| for_hold(task, hold)) {
        return Some(action);
    }
    let (advice, command) = if !explain.stop_now.to_settle.is_empty()
        && explain.stands.state.is_ended()
    {
        ("Resolve its uncertain side effects".to_owned(), Some(format!("standfast effects {task}")))
    } else if explain.stands.state == TaskState::Failed {
        ("Find the error".to_owned(), Some(format!("standfast steps {task} --stack")))
    } else if explain.stands.state.is_ended() {
        return None;
    } else if why.unattended == Some(MissingProcess::Nobody) {
        ("Start `standfast dev` with your worker".to_owned(), None)
    } else if let Some(step) = waiting(WaitingFor::QueuePaused) {
        ("Resume the queue".to_owned(), Some(format!("standfast queue resume {}", step.queue)))
    } else if why.waiting.iter().any(|it| it.is_worker_approver) {
        let command = "standfast token create --role worker --principal worker:NAME";
        ("Give the worker its own token".to_owned(), Some(command.to_owned()))
    } else if let Some(step) = waiting(WaitingFor::NoWorker) {
        (format!("Start a worker that may run `{}` on queue `{}`", step.step, step.queue), None)
    } else {
        why.unattended.map(|_| ("Start a scheduler".to_owned(), None))?
    };
    Some(NextAction { advice, command, topic: None })
}

fn for_hold(task: &str, hold: &HoldView) -> Option<NextAction> {
    let answer = |name: &str| Some(&hold.answers.iter().find(|it| it.answer == name)?.command);
    // The hold may belong to a child task, which only its commands name.
    let target = |name| answer(name)?.split(' ').nth(2);
    let everyday = |verb: &str, target: &str| Some(format!("standfast {verb} {target}"));
    let (advice, command) = match HoldReason::parse(&hold.reason) {
        // An SDK names the correction that it needs, and a retry would fail in the same way.
        Some(HoldReason::Failures) if hold.message.contains("`standfast correct ") => {
            ("Correct the result as the error below describes", None)
        }
        Some(HoldReason::Failures | HoldReason::WorkerDied) => {
            ("Fix the cause, and retry", everyday("retry", task))
        }
        Some(HoldReason::Approval) => {
            ("Review the request", everyday("approve", target("approve")?))
        }
        Some(HoldReason::Input) => ("Answer the question", answer("respond").cloned()),
        Some(HoldReason::Paused) => ("Resume the task", everyday("resume", task)),
        _ if hold.class != HoldClass::Blocked => return None,
        Some(HoldReason::Task) => ("Unblock its child tasks", everyday("children", task)),
        Some(HoldReason::UncertainEffect) => {
            ("Check whether the request arrived, and give one of the answers below", None)
        }
        Some(HoldReason::ReplayMismatch) => {
            ("Start a worker with the code that ran the task, or choose an option below", None)
        }
        _ if answer("grant").is_some() => ("To let it continue", answer("grant").cloned()),
        _ => ("Choose one of the options below", None),
    };
    Some(NextAction { advice: advice.to_owned(), command, topic: Some(hold.reason.clone()) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::show::samples;

    #[test]
    fn an_idle_wait_is_skipped_and_an_approval_names_its_own_task() {
        let waiting = |reason| HoldView { class: HoldClass::Waiting, ..samples::hold("a", reason) };
        let (mut explain, mut approval) = (samples::explain(), waiting("approval"));
        explain.why.holds = vec![waiting("signal")];
        assert!(of(&explain).is_none());
        approval.answers[0].answer = "approve".to_owned();
        approval.answers[0].command = "standfast answer child/pay approve --digest 1".to_owned();
        explain.why.holds.push(approval);
        assert_eq!(of(&explain).unwrap().command.unwrap(), "standfast approve child/pay");
    }

    #[test]
    fn a_worker_with_an_approvers_token_needs_its_own() {
        for (is_approver, advice) in [(false, "Start a worker"), (true, "Give the worker its own")]
        {
            let step = serde_json::json!({ "step": "pay", "queue": "default", "since": "",
                "waiting_for": "no_worker", "is_worker_approver": is_approver });
            let mut explain = samples::explain();
            explain.why.holds.clear();
            explain.why.waiting = vec![serde_json::from_value(step).unwrap()];
            assert!(of(&explain).unwrap().advice.starts_with(advice));
        }
    }

    #[test]
    fn no_retry_is_suggested_for_an_error_that_asks_for_a_correction() {
        let mut hold = samples::hold("main", "failures");
        assert_eq!(for_hold("t", &hold).unwrap().command.unwrap(), "standfast retry t");
        hold.message = "state them with `standfast correct t --output …`".to_owned();
        assert_eq!(for_hold("t", &hold).unwrap().command, None);
    }

    #[test]
    fn no_command_is_suggested_for_an_effect_that_may_have_happened() {
        for hold in [samples::uncertain("pay"), samples::hold("pay", "effect_changed")] {
            assert_eq!(for_hold("t", &hold).unwrap().command, None);
        }
    }
}

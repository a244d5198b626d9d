//! Added steps are ordinary steps for rewinds, corrections and forks.

use super::{Check, Oracle, last_outcome, next_round, source, was_added, with_adders};
use crate::guarantees::journal::{Event, Task, items, text};
use crate::guarantees::plans::{RESTRICTED, stem};

impl Oracle<'_> {
    pub(super) fn check_added_steps(&self) {
        for (task, rewind) in self.events("task_rewound") {
            let Some(call) = self.call(rewind).filter(|call| call.route == "rewind") else {
                continue;
            };
            let listed = |step: &str| items(&call.shown["steps"]).any(|listed| listed == step);
            // A checkpoint's number is the position of its event in the history, from 1.
            let mut history = task.events.iter().filter(|event| event.kind != "claimed");
            let to = text(&call.body["to"]);
            let checkpoint = to.parse::<usize>().ok().and_then(|number| history.nth(number - 1));
            let is_current =
                checkpoint.is_none_or(|at| next_round(task, at.moment) >= rewind.commit);
            if let Some(adder) = task.adder(checkpoint.map_or(to, |event| &event.step))
                && is_current
            {
                self.require(Check::RewindKeepsAdder, !listed(adder), task, rewind.moment, adder);
            }
            for claim in task.all("claimed").filter(|claim| claim.moment > rewind.moment) {
                if with_adders(task, &claim.step).skip(1).any(listed) {
                    let holds = was_added(task, &claim.step, rewind.moment, claim.moment);
                    let check = Check::ReplacedStepDoesNotRun;
                    self.require(check, holds, task, claim.moment, &claim.step);
                }
            }
            self.check_correction(task, rewind, text(&call.body["output"]["step"]));
        }
        for (task, failure) in self.events("attempt_failed") {
            let message = text(&failure.data["message"]);
            let fork = self.journal.root(task.index).fork_call;
            let has_ceiling = fork.is_some_and(|call| self.journal.calls[call].user == RESTRICTED);
            let holds =
                has_ceiling || !(message.contains("/then") || message.contains("invalid call"));
            self.require(Check::AddedStepsAreAccepted, holds, task, failure.moment, message);
        }
    }

    /// A task does not complete with a step that read an output before it was corrected.
    fn check_correction(&self, task: &Task, correction: &Event, corrected: &str) {
        let mut after = task.between(correction.moment, next_round(task, correction.moment));
        let Some(end) = after.find(|event| event.data["ending"] == "completed") else { return };
        let Some(replaced) = last_outcome(task, corrected, correction.moment) else { return };
        for (reader, definition) in &self.journal.jobs[task.job].steps {
            if replaced.step == corrected
                && source(definition).is_some_and(|source| stem(source) == stem(corrected))
                && let Some(outcome) = last_outcome(task, reader, end.moment)
            {
                let is_stale = (replaced.moment..correction.moment).contains(&outcome.moment);
                self.require(Check::ReaderHasLatestOutput, !is_stale, task, end.moment, reader);
            }
        }
    }
}

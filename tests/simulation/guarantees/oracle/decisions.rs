//! A decision covers the request that its user saw, a cancellation stays in force, and the commands
//! that `explain` suggests work.

use super::lineage::is_main_claim;
use super::{Check, Oracle};
use crate::guarantees::journal::{Event, Task};

impl Oracle<'_> {
    pub(super) fn check_decisions(&self) {
        for (task, answer) in self.events("hold_answered") {
            self.check_digest(task, answer);
        }
        for (task, stop) in self.events("stop_requested") {
            // After `keep`, the operator's rewind has already given the work to a replacement.
            let is_replaced = self.kept_at(task).is_some_and(|rewind| rewind < stop.moment);
            let is_direct = self.call(stop).is_some_and(|it| it.task == task.index);
            if task.parent.is_some() && is_direct && !is_replaced {
                self.check_cancelled_child(task, stop);
            }
        }
        for call in self.journal.calls.iter().filter(|call| call.is_suggested) {
            let task = &self.journal.tasks[call.task];
            let mut job = self.journal.tasks.iter().filter(|it| it.job == task.job);
            let has_changed = job.any(|it| it.between(call.began, call.ended).len() > 0);
            let holds = has_changed || !(400..500).contains(&call.status);
            self.require(Check::SuggestionWorks, holds, task, call.began, &call.route);
        }
    }

    /// An answer with a digest does not apply to a hold of a later round.
    fn check_digest(&self, task: &Task, answer: &Event) {
        let Some(call) = self.call(answer).filter(|call| call.body["digest"].is_string()) else {
            return;
        };
        let rounds = ["task_rewound", "round_opened"];
        let later = task.between(call.read, answer.commit);
        let mut later = later.skip_while(|event| !rounds.contains(&&*event.kind));
        let holds = ["step_held", "people_asked"];
        let is_stale = later.any(|it| it.step == answer.step && holds.contains(&&*it.kind));
        self.require(Check::StaleAnswerIsRefused, !is_stale, task, answer.moment, &answer.step);
    }

    /// The same work runs in another task only after a rewind that names the step which started it.
    fn check_cancelled_child(&self, cancelled: &Task, stop: &Event) {
        let is_same_work = |other: &&Task| {
            (other.job, &other.input, &other.path)
                == (cancelled.job, &cancelled.input, &cancelled.path)
                && other.parent_step == cancelled.parent_step
                && other.created() > stop.moment
                // A task that `keep` has left running is not a rerun of its replacement.
                && self.kept_at(other).is_none_or(|rewind| rewind > stop.moment)
                && self.shared_until(cancelled, other).is_some_and(|until| stop.moment < until)
        };
        for other in self.journal.tasks.iter().filter(is_same_work) {
            let is_named = self.events("task_rewound").any(|(task, rewind)| {
                task.job == cancelled.job
                    && (stop.moment..other.created()).contains(&rewind.moment)
                    && self.call(rewind).is_some_and(|it| it.body["to"] == cancelled.parent_step)
            });
            let holds = is_named || !other.events.iter().any(is_main_claim);
            self.require(Check::CancellationIsKept, holds, other, other.created(), &cancelled.id);
        }
    }
}

//! The application's generations and detached tasks are one job, under the lease of its definition.

use super::{Check, Oracle};
use crate::guarantees::app::{Attempt, Entry};
use crate::guarantees::journal::{Call, Event, Task, items};
use crate::guarantees::plans::ATTEMPT_COST;

/// Returns true for the claim of a step that is neither an undo nor a cleanup.
pub(super) fn is_main_claim(event: &Event) -> bool {
    event.kind == "claimed" && !event.step.contains('~') && !event.step.contains("_finally_")
}

fn is_sealed(event: &Event) -> bool {
    event.data["lineage"] == "sealed"
}

/// A rewound generation does not run while it waits for the tasks that it replaces.
fn is_running(task: &Task, moment: u64) -> bool {
    let ends = |it: &Event| is_sealed(it) || ["task_ended", "task_rewound"].contains(&&*it.kind);
    task.between(0, moment).rfind(|it| ends(it) || is_main_claim(it)).is_some_and(is_main_claim)
}

impl Oracle<'_> {
    pub(super) fn check_lineage(&self) {
        let app = &self.journal.app;
        for task in self.journal.tasks.iter().filter(|task| self.journal.is_app(task)) {
            if task.parent.is_none() {
                self.check_generation(task);
            }
            if task.index == self.journal.origin(task).index {
                self.check_signals(task);
                self.check_overlap(task);
            }
        }
        for attempt in app.attempts.iter().filter(|it| it.claim["handler"] == "think") {
            self.check_defined_limit(attempt);
        }
        for (task, cost, moment) in &app.costs {
            let task = &self.journal.tasks[*task];
            let own = self.thoughts().filter(|it| it.task == task.index);
            let later = own.filter(|it| it.succeeded > Some(*moment)).count() as u64;
            let paid = self.chain_thoughts(task, u64::MAX) - later;
            if paid > 0 {
                self.require(
                    Check::DeclaredCostIsCharged,
                    *cost >= paid * ATTEMPT_COST,
                    task,
                    0,
                    cost,
                );
            }
        }
    }

    /// Counts the attempts that a task and its earlier generations had paid for by a moment.
    fn chain_thoughts(&self, task: &Task, moment: u64) -> u64 {
        let own = self.thoughts().filter(|it| it.task == task.index && it.moment < moment);
        let previous = task.previous.map(|index| &self.journal.tasks[index]);
        own.count() as u64 + previous.map_or(0, |it| self.chain_thoughts(it, task.created()))
    }

    /// Returns the successful attempts of the step that declares a cost.
    fn thoughts(&self) -> impl Iterator<Item = &Attempt> {
        let attempts = self.journal.app.attempts.iter();
        attempts.filter(|it| it.claim["handler"] == "think" && it.succeeded.is_some())
    }

    /// Returns the tasks that have the same first task as this one. A fork is a first task.
    pub(super) fn relatives(&self, task: &Task) -> impl Iterator<Item = &Task> + Clone {
        let origin = self.journal.origin(task).index;
        self.journal.tasks.iter().filter(move |it| self.journal.origin(it).index == origin)
    }

    fn check_generation(&self, task: &Task) {
        let chain = self.relatives(task).filter(|it| it.parent.is_none());
        for claim in task.events.iter().filter(|event| is_main_claim(event)) {
            for other in chain.clone().filter(|it| it.index != task.index) {
                let holds = !is_running(other, claim.moment);
                self.require(Check::OneGenerationRuns, holds, task, claim.moment, &other.id);
                let mut stops = other.between(0, claim.moment);
                let holds = !stops.any(|it| it.kind == "stop_requested" && it.call.is_some());
                self.require(
                    Check::CancelledChainStaysCancelled,
                    holds,
                    task,
                    claim.moment,
                    &other.id,
                );
            }
        }
    }

    /// A schedule starts no run while the chain of an earlier one has not ended.
    fn check_overlap(&self, first: &Task) {
        if self.journal.app.entry != Some(Entry::Schedule) || first.fork_call.is_some() {
            return;
        }
        let chain = self.relatives(first).filter(|it| it.parent.is_none());
        let ends = chain.filter_map(|task| {
            let end = task.all("task_ended").next()?;
            (!task.between(0, end.moment).any(is_sealed)).then_some(end.moment)
        });
        let ended = ends.min().unwrap_or(u64::MAX);
        // A rewind of an ended generation does not take the slot again.
        let rewinds = self.relatives(first).flat_map(|task| task.all("task_rewound"));
        let ended = rewinds.map(|it| it.moment).fold(ended, u64::min);
        // If two schedulers create runs at once, the one that loses the key is cancelled unstarted.
        let superseded = format!("superseded by task {}", first.id);
        let has_lost_key = |run: &Task| {
            run.all("stop_requested").any(|it| it.data["reason"] == superseded)
                && !run.events.iter().any(is_main_claim)
        };
        let next = self.journal.tasks[first.index + 1..].iter().find(|it| {
            it.job == first.job
                && !has_lost_key(it)
                && it.fork_call.is_none()
                && self.journal.origin(it).index == it.index
        });
        // The run after one that is being cancelled is created at once, and waits for its end.
        let is_ending = |moment| {
            let mut events = self.relatives(first).flat_map(|task| task.between(0, moment));
            events.any(|it| ["stop_requested", "task_failing"].contains(&&*it.kind))
        };
        let holds = next.is_none_or(|next| {
            next.created() > ended
                || (is_ending(next.created()) && !next.between(0, ended).any(is_main_claim))
        });
        self.require(Check::ChainHoldsItsSchedule, holds, first, ended, "the next run overlaps");
    }

    /// Signals arrive in order, so one is lost if the code receives a later one instead.
    fn check_signals(&self, first: &Task) {
        let is_own = |task: usize| self.relatives(first).any(|it| it.index == task);
        let calls = self.journal.calls.iter();
        let sent = calls.filter(|it| it.route == "signals" && it.status < 300);
        let sent = Vec::from_iter(sent.filter(|it| is_own(self.journal.root(it.task).index)));
        let deliveries = self.journal.app.deliveries.iter().filter(|it| is_own(it.task));
        let delivery =
            |call: &Call| deliveries.clone().find(|it| it.cents == call.body["payload"]["cents"]);
        // A wait may take a signal and be rewound before the code has received it.
        let withdrawn = self.relatives(first).flat_map(|task| {
            let taken = task.events.iter().filter(|it| it.is_success());
            let deliveries = deliveries.clone();
            taken.filter(move |wait| {
                let mut later = task.between(wait.moment, u64::MAX);
                let end = later.find(|it| is_sealed(it) || it.kind == "task_rewound");
                let until = end.map_or(u64::MAX, |it| it.moment);
                let is_received = deliveries.clone().any(|it| {
                    (it.task, &it.step) == (task.index, &wait.step)
                        && (wait.moment..until).contains(&it.moment)
                });
                (wait.step.starts_with("signal-") && !is_received)
                    || (wait.step.starts_with("abandoned-") && !end.is_some_and(is_sealed))
            })
        });
        let withdrawn = withdrawn.count();
        for (later, received) in sent.iter().filter_map(|call| Some((call, delivery(call)?))) {
            let earlier = sent.iter().filter(|it| it.ended < later.began);
            let lost = earlier.filter(|it| it.task == self.journal.root(it.task).index);
            let holds = lost.filter(|it| delivery(it).is_none()).count() <= withdrawn;
            let task = &self.journal.tasks[received.task];
            self.require(Check::SignalIsNotLost, holds, task, received.moment, &received.cents);
            if later.ended < task.created() {
                self.trace.count("signal carried over");
            }
        }
    }

    /// The limit that the definition has applies to the whole job, however it was started.
    fn check_defined_limit(&self, attempt: &Attempt) {
        let (app, task) = (&self.journal.app, &self.journal.tasks[attempt.task]);
        let Some(limit) = app.releases[0].limit else { return };
        let is_limited = items(&attempt.claim["limited"]).any(|meter| meter == "usd");
        self.require(Check::DefinedLimitApplies, is_limited, task, attempt.moment, &attempt.step);
        if app.starts_early {
            self.trace.count("limit of an early start");
        }
        // A fork starts with the limit that its source had been granted.
        let is_granted = self.journal.tasks.iter().any(|other| {
            self.shared_until(other, task).is_some_and(|until| {
                other.between(0, until.min(attempt.moment)).any(|it| self.is_grant(it, "limit"))
            })
        });
        if !is_granted {
            let spent = self.thoughts().filter(|other| {
                other.succeeded.is_some_and(|at| at < attempt.requested)
                    && self.relatives(task).any(|it| it.index == other.task)
            });
            let holds = (spent.count() as u64) < limit;
            self.require(Check::JobKeepsItsBudget, holds, task, attempt.moment, &attempt.step);
        }
    }
}

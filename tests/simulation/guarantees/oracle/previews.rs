//! What a preview or `explain` predicts is what then happens.

use std::collections::BTreeSet;

use serde_json::Value;

use super::{Check, Oracle, next_round, was_added, with_adders};
use crate::guarantees::journal::{Call, Event, Task, items, text};
use crate::guarantees::plans::role;

impl Oracle<'_> {
    pub(super) fn check_previews(&self) {
        for task in &self.journal.tasks {
            if let Some(call) = task.fork_call {
                self.check_fork(task, &self.journal.calls[call]);
            }
            for event in &task.events {
                let Some(call) = self.call(event).filter(|call| call.task == task.index) else {
                    continue;
                };
                match event.kind.as_str() {
                    // The answer `retry` can rewind without a preview.
                    "task_rewound" if call.route == "rewind" => {
                        self.check_rewound_steps(task, event, call);
                        self.check_rewound_effects(task, event, &call.shown);
                    }
                    "stop_requested" => self.check_stop(task, event, &call.shown),
                    "hold_answered" if task.parent.is_none() => {
                        self.check_explain(task, event, call)
                    }
                    _ => {}
                }
            }
        }
    }

    fn check_rewound_steps(&self, task: &Task, rewind: &Event, call: &Call) {
        let preview = &call.shown;
        let (listed, withdrawn) = (names(&preview["steps"]), names(&preview["withdrawn"]));
        let after = task.between(rewind.moment, next_round(task, rewind.moment));
        let settled_again: BTreeSet<&str> =
            after.clone().filter(|event| event.settles()).map(|event| &*event.step).collect();
        if after.clone().any(|event| event.data["ending"] == "completed") {
            for step in listed.difference(&withdrawn).filter(|step| role(step) != "finally") {
                let holds = settled_again.contains(step);
                self.require(Check::RewindRerunsListedSteps, holds, task, rewind.moment, step);
            }
        }
        for step in settled_steps(task, rewind.moment) {
            // What a listed step adds or cancels after the preview is withdrawn too.
            let mut since = task.between(call.began, rewind.moment);
            let is_cancelled = since.any(|it| it.step == step && it.data["reason"] == "cancelled");
            let is_withdrawn = withdrawn.contains(step)
                || ((is_cancelled || was_added(task, step, call.began, rewind.moment))
                    && with_adders(task, step)
                        .chain(task.caller(step))
                        .any(|adder| listed.contains(adder)));
            if !listed.contains(step) && !is_withdrawn && role(step) != "finally" {
                let holds = !settled_again.contains(step)
                    && !after.clone().any(|event| event.kind == "claimed" && event.step == step);
                self.require(Check::RewindKeepsOtherSteps, holds, task, rewind.moment, step);
            }
        }
    }

    fn check_rewound_effects(&self, task: &Task, rewind: &Event, preview: &Value) {
        let listed = &names(&preview["steps"]) | &names(&rewind.data["withdrawn"]);
        let settled = settled_steps(task, rewind.moment);
        for (payment, run) in self.requests("pay").filter(|(_, run)| run.task == task.index) {
            if self.confirmation(payment).is_some_and(|event| event.moment < rewind.commit)
                && self.refunds(payment).all(|refund| refund.moment > rewind.moment)
                && settled.contains(run.step.as_str())
                && with_adders(task, &run.step).any(|step| listed.contains(step))
            {
                let holds = items(&preview["effects"]).any(|effect| effect["step"] == run.step);
                self.require(Check::RewindListsPayments, holds, task, rewind.moment, &run.step);
            }
        }
        for effect in items(&preview["effects"]) {
            let undo = format!("{}~", text(&effect["step"]));
            // An earlier rewind may have started the undo already.
            let mut undos = task.all("undo_added").filter(|undo| {
                undo.commit <= rewind.commit && !settled.contains(undo.step.as_str())
            });
            let holds = effect["undone"] == undos.any(|event| event.step.starts_with(&undo));
            self.require(Check::RewindUndoesAsPreviewed, holds, task, rewind.moment, effect);
        }
    }

    fn check_fork(&self, fork: &Task, call: &Call) {
        // A fork has no digest, so its preview binds only while the origin is unchanged.
        let chain = self.relatives(&self.journal.tasks[call.task]).filter(|it| it.parent.is_none());
        let mut changes = chain.flat_map(|it| it.between(call.began, fork.created()));
        if changes.any(|event| event.kind != "task_forked") {
            return;
        }
        let kept = names(&call.shown["kept"]);
        for event in fork.between(0, next_round(fork, 0)) {
            if event.settles() || event.kind == "claimed" {
                let holds = kept.contains(&*event.step) == (event.kind == "step_inherited");
                self.require(Check::ForkKeepsListedSteps, holds, fork, event.moment, &event.step);
            }
        }
    }

    fn check_stop(&self, task: &Task, stop: &Event, preview: &Value) {
        // Another command may ask for an undo that this preview could not know about.
        let calls = self.journal.calls.iter().enumerate();
        if calls.filter(|(number, _)| Some(*number) != stop.call).any(|(_, call)| {
            call.body["mode"] == "undo" && self.journal.tasks[call.task].job == task.job
        }) {
            return;
        }
        for item in items(&preview["items"]) {
            // The step of a child task has that task's ID as a prefix.
            let step = text(&item["step"]);
            let (id, step) = step.split_once('/').unwrap_or((&task.id, step));
            let mut tasks = self.journal.tasks.iter();
            let task = tasks.rfind(|it| it.id == id && it.created() < stop.moment).unwrap();
            let after = task.between(stop.moment, u64::MAX);
            let undo = format!("{step}~");
            let is_undo =
                |event: &Event| event.kind == "undo_added" && event.step.starts_with(&undo);
            let holds = match (text(&item["fate"]), role(step)) {
                ("will_not_happen", _) => {
                    !after.clone().any(|event| event.kind == "claimed" && event.step == step)
                }
                ("undone", "pay") => task.events.iter().any(is_undo),
                ("stays", "pay") => !after.clone().any(is_undo),
                ("runs", _) => after.clone().any(|event| event.step == step),
                _ => continue,
            };
            self.require(Check::StopMatchesPreview, holds, task, stop.moment, item);
        }
    }

    /// A step that is predicted to follow an answer is neither skipped nor blocked by that answer.
    fn check_explain(&self, task: &Task, answer: &Event, call: &Call) {
        if task.between(call.began, answer.moment).len() > 0 {
            return;
        }
        let after = task.between(answer.moment, u64::MAX);
        let results = after.take_while(|event| event.commit == answer.commit);
        for next in items(&call.explained["next"]["steps"]) {
            let step = text(&next["step"]);
            let need = text(&self.definition(task, step)["needs"][0]);
            if next["after"] == call.body["answer"] && !need.is_empty() && need == answer.step {
                let is_skipped =
                    results.clone().any(|it| it.step == step && it.data["reason"] == "need");
                let is_blocked = call.body["answer"] == "reject"
                    && !results.clone().any(|it| it.step == answer.step && it.settles());
                let holds = !is_skipped && !is_blocked;
                self.require(Check::ExplainPredictsAnswer, holds, task, answer.moment, next);
            }
        }
    }
}

fn names(list: &Value) -> BTreeSet<&str> {
    items(list).map(text).collect()
}

/// Returns the steps that have an outcome at a moment, and whose adders have one too.
fn settled_steps(task: &Task, moment: u64) -> BTreeSet<&str> {
    let mut settled = BTreeSet::<&str>::new();
    for event in task.between(0, moment) {
        let reopened: BTreeSet<&str> =
            event.steps().chain(names(&event.data["withdrawn"])).collect();
        if !reopened.is_empty() {
            settled.retain(|step| !with_adders(task, step).any(|step| reopened.contains(step)));
        }
        if event.settles() {
            settled.insert(event.step.as_str());
        }
    }
    settled
}

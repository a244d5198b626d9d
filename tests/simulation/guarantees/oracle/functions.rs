//! A function's journal stays consistent with its code, and its calls run once.

use serde_json::Value;

use super::{Check, Oracle};
use crate::guarantees::journal::{Event, items, text};
use crate::guarantees::plans::{role, stem};

fn withdraws(event: &Event, call: &str) -> bool {
    items(&event.data["withdrawn"]).any(|withdrawn| withdrawn == call)
}

impl Oracle<'_> {
    pub(super) fn check_cleanups(&self) {
        // The application declares no cleanup steps.
        for (task, end) in self.events("task_ended").filter(|it| !self.journal.is_app(it.0)) {
            let additions = task.between(0, end.moment).filter(|it| it.kind == "steps_added");
            for added in additions.filter(|it| role(text(&it.data["by"])) == "flow") {
                let function = text(&added.data["by"]);
                let cleanup = format!("{function}~cleanup");
                let holds = task.between(added.moment - 1, end.moment).any(|it| {
                    (it.step == function && it.is_success())
                        || (it.step.starts_with(&cleanup) && !it.step.contains('.') && it.settles())
                });
                self.require(Check::CleanupRuns, holds, task, end.moment, function);
            }
        }
        for (task, claim) in self.events("claimed").filter(|it| it.1.step.contains("~cleanup")) {
            let phases = ["finally_started", "task_ended", "task_rewound"];
            let phase = task.between(0, claim.moment).rfind(|it| phases.contains(&&*it.kind));
            let holds = phase.is_some_and(|it| it.kind == "finally_started");
            self.require(Check::CleanupRunsOnlyAtTheEnd, holds, task, claim.moment, &claim.step);
        }
        for (task, end) in self.events("attempt_failed") {
            if end.data["message"] == "interrupted by its function" {
                let declares = !self.definition(task, &end.step)["effect"].is_null();
                let mut intents = task.all("effect_intended").filter(|it| it.moment < end.moment);
                let holds = !declares && !intents.any(|it| it.step == end.step);
                self.require(Check::InterruptionSparesEffects, holds, task, end.moment, &end.step);
            }
        }
    }

    pub(super) fn check_functions(&self) {
        // Only a deployment or a replaced input can cause a mismatch.
        for (task, event) in self.events("journal_changed") {
            let has_new_input = task.fork_call.is_some()
                || task.all("input_modified").any(|modified| modified.step == event.step);
            let has_new_code = self.journal.is_app(task) && self.journal.app.releases.len() > 1;
            let holds = event.data["change"] != "mismatch" || has_new_input || has_new_code;
            self.require(Check::ReplayMatches, holds, task, event.moment, &event.data["call"]);
        }
        for (task, claim) in self.events("claimed").filter(|it| it.0.caller(&it.1.step).is_some()) {
            let earlier = task.between(0, claim.moment).rev();
            let mut current = earlier.take_while(|event| !withdraws(event, &claim.step));
            let holds = !current.any(|event| event.step == claim.step && event.settles());
            self.require(Check::SettledCallDoesNotRerun, holds, task, claim.moment, &claim.step);
        }
        for (task, rewind) in self.events("task_rewound") {
            let target = text(&rewind.data["to"]);
            let Some(function) = task.caller(target) else { continue };
            // Reopening a failed task also repeats whatever failed or was cut off.
            if task.all("task_failing").any(|failing| failing.moment < rewind.moment) {
                continue;
            }
            let stages = items(&self.definition(task, function)["args"]["stages"]);
            let is_target = |call: &Value| stem(text(&call["id"])) == stem(target);
            for stage in stages.take_while(|stage| !items(stage).any(is_target)) {
                let call = stem(text(&stage[0]["id"]));
                let mut withdrawn = items(&rewind.data["withdrawn"]);
                let holds = !withdrawn.any(|withdrawn| stem(text(withdrawn)) == call);
                self.require(Check::RewindKeepsEarlierCalls, holds, task, rewind.moment, call);
            }
        }
    }
}

//! Data is never evaluated, rounded or dropped.

use serde_json::Value;

use super::{Check, Oracle, last_outcome, source};
use crate::guarantees::journal::{Event, Task, text};
use crate::guarantees::plans::{LARGE_BYTES, role};

impl Oracle<'_> {
    pub(super) fn check_data(&self, data: &Value) {
        for run in self.main_runs() {
            self.require_of_run(Check::DataIsUnchanged, run.input["data"] == *data, run);
            if let Some(large) = run.input.get("large") {
                self.require_of_run(
                    Check::LargeDataArrives,
                    *large == "x".repeat(LARGE_BYTES),
                    run,
                );
            }
            // After a key is reused, nothing of the earlier task's plan may run.
            if let Some(job) = run.input.get("job") {
                self.require_of_run(Check::PlanIsOwn, *job == self.task(run).job, run);
            }
        }
        for (task, event) in self.events("step_held").chain(self.events("step_failed")) {
            let message = text(event.data.get("message").unwrap_or(&event.data["hold"]["message"]));
            if message.starts_with("with") {
                let holds = !self.has_values(task, event);
                self.require(Check::InputIsEvaluated, holds, task, event.moment, message);
            }
        }
    }

    /// Returns true if the values that a step reads existed when it failed.
    fn has_values(&self, task: &Task, failure: &Event) -> bool {
        let definition = self.definition(task, &failure.step);
        let Some(source) = source(definition) else { return true };
        let Some(outcome) = last_outcome(task, source, failure.moment) else { return false };
        if role(source) == "tasks" {
            let mut children = self.journal.tasks.iter().filter(|it| it.parent == Some(task.index));
            return outcome.kind == "children_joined"
                && children.all(|child| {
                    child.all("step_skipped").chain(child.all("step_answered")).next().is_none()
                });
        }
        // An operator's response has no large field.
        outcome.is_success() && (role(source) != "large" || outcome.kind != "step_answered")
    }
}

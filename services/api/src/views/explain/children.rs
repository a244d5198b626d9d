//! Adds the totals of child tasks to an explanation.

use standfast_engine::commands::children::DescendantSummary;
use standfast_protocol::explain::{TaskExplanation, TasksBelow as TasksBelowView};

use crate::views::text::count;

/// Adds the totals of a task's descendants to each section.
pub(crate) fn add_tasks_below(explanation: &mut TaskExplanation, below: DescendantSummary) {
    let DescendantSummary {
        tasks,
        open,
        attempts,
        effects_confirmed: landed,
        effects_unresolved,
        ..
    } = below;
    if tasks == 0 {
        return; // all child tasks are detached
    }

    let running = format!("{} running", count(attempts, "attempt"));
    explanation.stands.text.push(format!("child tasks: {tasks}, {open} unfinished; {running}"));
    if let Some(child) = below.blocked {
        let lines = ["a child task is blocked:".to_owned(), format!("  standfast explain {child}")];
        explanation.why.text.splice(..0, lines);
    }
    if landed > 0 {
        explanation.landed.text.push(format!("child tasks: {}", count(landed, "side effect")));
    }
    if effects_unresolved > 0 {
        let unresolved = count(effects_unresolved, "side effect");
        explanation.open.text.push(format!("child tasks: {unresolved} in flight or uncertain"));
    }
    if attempts > 0 {
        let stop = &mut explanation.stop_now;
        let place = stop.text.len() - usize::from(stop.command.is_some());
        let what = match stop.command {
            Some(_) => format!("child tasks: interrupts {}", count(attempts, "attempt")),
            None => format!("child tasks: {running}"),
        };
        stop.text.insert(place, what);
    }
    explanation.below =
        Some(TasksBelowView { tasks, open, attempts, landed, unresolved: effects_unresolved });
}

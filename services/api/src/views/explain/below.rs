//! What the answers say of the tasks below: how many run, what they have changed outside, and what
//! a stop would end.

use standfast_engine::commands::children::TasksBelow;
use standfast_protocol::explain::{TaskExplanation, TasksBelow as TasksBelowView};

use crate::views::text::count;

/// Adds to the answers about a task what holds of all tasks below it.
pub(crate) fn add_tasks_below(explanation: &mut TaskExplanation, below: TasksBelow) {
    let TasksBelow { tasks, open, attempts, effects_confirmed: landed, effects_unresolved } = below;
    if tasks == 0 {
        return; // it has only started some that go on by themselves
    }
    let runs = if attempts == 1 { "runs" } else { "run" };
    let running = format!("{} {runs}", count(attempts, "attempt"));
    explanation
        .stands
        .text
        .push(format!("below: {}, {open} open; {running}", count(tasks, "task")));
    if landed > 0 {
        let own = &mut explanation.landed;
        if own.effects.is_empty() && own.artifacts.is_empty() {
            own.text.clear(); // it says that there are none
        }
        own.text.push(format!("below: {}", count(landed, "effect")));
    }
    if effects_unresolved > 0 {
        let unresolved = count(effects_unresolved, "effect");
        explanation.open.text.push(format!("below: {unresolved} in flight or uncertain"));
    }
    if attempts > 0 {
        let stop = &mut explanation.stop_now;
        let place = stop.text.len() - usize::from(stop.command.is_some());
        let what = match stop.command {
            Some(_) => format!("below: {} told to end", count(attempts, "attempt")),
            None => format!("below: {running}"),
        };
        stop.text.insert(place, what);
    }
    explanation.below =
        Some(TasksBelowView { tasks, open, attempts, landed, unresolved: effects_unresolved });
}

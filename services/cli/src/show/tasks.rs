//! Tasks as a table.

use standfast_protocol::tasks::{TaskState, TaskView};

use super::quantities::{dollars, when, when_both};
use super::table::Table;
use crate::output::OutputStyle;

/// The width from which reasons and absolute times are shown.
const WIDE_MIN: usize = 120;

/// Lists tasks, one per line.
pub fn table(tasks: &[TaskView], look: &OutputStyle) -> Vec<String> {
    let wide = look.width >= WIDE_MIN;
    let mut columns = vec![("TASK", 17), ("STATE", 26), ("STEPS", 11)];
    let costs = tasks.iter().any(|task| cost(task).is_some());
    if costs {
        columns.push(("COST", 20));
    }
    columns.extend([("UPDATED", 34), ("DESCRIPTION", usize::MAX)]);
    let mut table = Table::new(&columns);
    for task in tasks {
        let (state, changed) = match wide {
            true => (state_and_reason(task), when_both(&task.changed_at, look)),
            false => (state(task), when(&task.changed_at, look)),
        };
        let done = task.steps.succeeded + task.steps.skipped;
        let mut row = vec![task.id.clone(), state, format!("{done}/{}", task.steps.total)];
        if costs {
            row.push(cost(task).unwrap_or_default());
        }
        row.extend([changed, title(task, ": ")]);
        table.row(row);
    }
    table.lines(look)
}

/// Formats a task's cost and budget, if it has either.
pub fn cost(task: &TaskView) -> Option<String> {
    let limit = task.limits.iter().find(|limit| limit.meter == "usd");
    let spent = dollars(task.cost_usd_micros);
    match limit.and_then(|limit| limit.limit_micros) {
        Some(most) => Some(format!("{spent} of {}", dollars(most))),
        None => (task.cost_usd_micros > 0).then_some(spent),
    }
}

/// Names a task by its kind and its goal, if it has one.
pub fn title(task: &TaskView, between: &str) -> String {
    match task.goal.is_empty() {
        true => task.kind.clone(),
        false => format!("{}{between}{}", task.kind, task.goal),
    }
}

/// Lists open holds, with their age and who can resolve them.
pub fn waiting(tasks: &[TaskView], look: &OutputStyle) -> Vec<String> {
    let columns = [("TASK", 33), ("REASON", 16), ("SINCE", 34), ("WAITING ON", 30)];
    let mut table = Table::new(&[&columns[..], &[("DETAILS", usize::MAX)]].concat());
    for task in tasks {
        for hold in &task.holds {
            let name = match &hold.step {
                Some(step) => format!("{}/{step}", task.id),
                None => task.id.clone(),
            };
            let (since, by) = (when(&hold.since, look), hold.ends_by.join(", "));
            table.row(vec![name, hold.reason.clone(), since, by, hold.message.clone()]);
        }
    }
    table.lines(look)
}

/// Formats the state, with the reason if the task is stalled or cannot start.
fn state(task: &TaskView) -> String {
    match (task.stalled, task.waiting_for) {
        (true, _) => format!("{}, stalled", task.state),
        (false, Some(reason)) => format!("{}, {}", task.state, reason.as_str()),
        (false, None) => task.state.to_string(),
    }
}

/// Writes the state with its reason, such as `blocked: failures`.
pub fn state_and_reason(task: &TaskView) -> String {
    let held = matches!(task.state, TaskState::Waiting | TaskState::Blocked);
    match task.holds.first().filter(|_| held) {
        Some(hold) => format!("{}: {}", task.state, hold.reason),
        None => state(task),
    }
}

#[cfg(test)]
mod tests {
    use standfast_protocol::steps::WaitingFor;

    use super::*;
    use crate::output::samples::{pipe, terminal};
    use crate::show::samples;
    use crate::text;

    fn tasks() -> Vec<TaskView> {
        let mut stalled = samples::task("t07-4k9v2mq8r5x1c", TaskState::Running);
        stalled.stalled = true;
        stalled.goal = "日本語の目標 with an \u{1b}[31mescape and many words that go on".to_owned();
        let mut blocked = samples::task("t2c-81hx0q0000000", TaskState::Blocked);
        blocked.holds = vec![samples::hold("pay", "uncertain_effect")];
        let mut lonely = samples::task("t11-5x0c7wn2k9d4e", TaskState::Queued);
        lonely.waiting_for = Some(WaitingFor::NoWorker);
        vec![stalled, lonely, blocked, samples::task("t00-0000000000000", TaskState::Completed)]
    }

    #[test]
    fn a_list_fits_eighty_columns() {
        let lines = table(&tasks(), &terminal(80));
        assert!(lines.iter().all(|line| text::width(line) <= 80));
        insta::assert_snapshot!(lines.join("\n"));
    }

    #[test]
    fn a_task_without_a_goal_is_named_by_its_kind() {
        let mut task = samples::task("t00-0000000000000", TaskState::Running);
        (task.kind, task.goal) = ("import".to_owned(), String::new());
        assert_eq!(title(&task, ": "), "import");
    }

    #[test]
    fn holds_show_their_reason_and_operator() {
        let lines = waiting(&tasks(), &pipe());
        assert_eq!(lines.len(), 2, "{lines:#?}");
        assert!(lines[1].starts_with("t2c-81hx0q0000000/pay"), "{lines:#?}");
        assert!(lines[1].contains("uncertain_effect") && lines[1].contains("user:ana"));
    }

    #[test]
    fn a_list_grows_with_the_terminal() {
        insta::assert_snapshot!(table(&tasks(), &terminal(140)).join("\n"));
    }

    #[test]
    fn a_list_in_a_pipe_is_whole_and_exact() {
        insta::assert_snapshot!(table(&tasks(), &pipe()).join("\n"));
    }
}

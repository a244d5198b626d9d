//! Child tasks as a table.

use standfast_protocol::children::ChildView;

use super::steps::output_summary;
use super::table::Table;
use crate::output::OutputStyle;
use crate::text;

/// Lists the tasks of each step, one per line.
pub fn lines(steps: &[(Vec<ChildView>, String)], look: &OutputStyle) -> Vec<String> {
    if steps.iter().all(|(children, _)| children.is_empty()) {
        return vec!["no child tasks".to_owned()];
    }
    let columns = [("STEP", 28), ("NUMBER", 7), ("TASK", 17), ("STATE", 10)];
    let mut table = Table::new(&[&columns[..], &[("RESULT", usize::MAX)]].concat());
    for (children, step) in steps {
        for child in children {
            let error = child.error.as_deref().map(text::plain);
            let what = error.or_else(|| output_summary(child.output.as_ref()?));
            table.row(vec![
                step.clone(),
                (child.index + 1).to_string(),
                child.id.clone(),
                child.state.to_string(),
                what.unwrap_or_default(),
            ]);
        }
    }
    table.lines(look)
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use standfast_protocol::tasks::TaskState;

    use super::*;
    use crate::output::samples::terminal;

    #[test]
    fn children_are_listed_in_item_order() {
        let child = |index, state, output, error: Option<&str>| ChildView {
            id: format!("t07-4k9v2mq8r5x{index:02}"),
            index,
            state,
            output,
            error: error.map(str::to_owned),
        };
        let children = vec![
            child(0, TaskState::Completed, Some(json!({ "stdout": "3 pages" })), None),
            child(1, TaskState::Failed, None, Some("step `read` failed: no such page\u{1b}[2J")),
            child(2, TaskState::Running, None, None),
        ];
        let steps = [(children, "research".to_owned())];
        insta::assert_snapshot!(lines(&steps, &terminal(100)).join("\n"));
        assert_eq!(lines(&[], &terminal(100)).len(), 1);
    }
}

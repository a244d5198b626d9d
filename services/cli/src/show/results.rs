//! Task results and stack traces.

use standfast_protocol::results::{ErrorDetails, ResultStatus, TaskResult};

use crate::text;

/// Columns of a result below a run's summary, so that it does not scroll the steps away.
const OUTPUT_WIDTH_MAX: usize = 1_000;

/// Returns a task's ID, status and result or error on one line.
pub fn line(result: &TaskResult) -> String {
    let detail = result.error.as_ref().map_or(text::json(&result.output), |it| it.message.clone());
    text::plain(&format!("{}  {}  {detail}", result.task, status(result.status)))
}

/// The lines that a summary shows from each end of a stack trace.
const TRACE_END_LINES: usize = 12;

/// Returns the name of a status.
pub fn status(status: ResultStatus) -> &'static str {
    match status {
        ResultStatus::Completed => "completed",
        ResultStatus::Failed => "failed",
        ResultStatus::Cancelled => "cancelled",
        ResultStatus::Blocked => "blocked",
        _ => "pending",
    }
}

/// Shows the result or stack trace below a summary. `server` is appended to suggested commands.
pub fn lines(result: &TaskResult, server: &str) -> Vec<String> {
    if result.output.is_null() {
        return short_trace(result).iter().map(|line| format!("  {line}")).collect();
    }
    let output = text::json(&result.output);
    let mut lines = vec![format!("  result    {}", text::fit(&output, OUTPUT_WIDTH_MAX))];
    if text::width(&output) > OUTPUT_WIDTH_MAX {
        lines.push(format!("            in full: standfast result {}{server}", result.task));
    }
    lines
}

/// Shows the stack trace of a task's error, under the name of the step that raised it.
pub fn trace(result: &TaskResult) -> Vec<String> {
    let Some(error) = &result.error else { return Vec::new() };
    let mut lines = stack(&error.details, 2);
    if let (Some(step), false) = (&error.step, lines.is_empty()) {
        let task = error.task.as_ref().unwrap_or(&result.task);
        lines.insert(0, text::plain(&format!("stack trace of {task}/{step}:")));
    }
    lines
}

/// Shows both ends of a stack trace. Python puts the error last, and JavaScript first.
pub fn short_trace(result: &TaskResult) -> Vec<String> {
    let mut lines = trace(result);
    if let omitted @ 2.. = lines.len().saturating_sub(2 * TRACE_END_LINES) {
        let note = format!("  … {omitted} more lines: standfast steps {} --stack", result.task);
        lines.splice(TRACE_END_LINES..TRACE_END_LINES + omitted, [note]);
    }
    lines
}

/// Shows a stack trace, or only the cause if there is none.
pub fn stack(details: &ErrorDetails, indent: usize) -> Vec<String> {
    let cause = details.cause.as_ref().map(|cause| format!("Caused by: {cause}"));
    let stack = details.stack.clone().or(cause).unwrap_or_default().replace('\t', "    ");
    stack.lines().map(|line| format!("{:indent$}{}", "", text::plain(line))).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn a_trace_names_the_child_task_and_cannot_control_the_terminal() {
        let stack = "Error\r\n\tat \u{1b}[2Jf\n";
        let error = json!({ "message": "m", "task": "child", "step": "pay", "stack": stack });
        let result = json!({ "task": "t", "state": "failed", "status": "failed", "error": error });
        assert_eq!(
            trace(&from_value(result).unwrap()),
            ["stack trace of child/pay:", "  Error", "      at ␛[2Jf"]
        );
    }

    #[test]
    fn invisible_characters_are_escaped() {
        let mut result = json!({ "task": "t", "state": "completed", "status": "completed" });
        result["output"] = "ü\u{200d}\u{e0041}".into();
        assert_eq!(line(&from_value(result).unwrap()), r#"t  completed  "ü\u200d\udb40\udc41""#);
    }

    #[test]
    fn a_long_result_is_shortened() {
        let mut result = json!({ "task": "t", "state": "completed", "status": "completed" });
        result["output"] = "x".repeat(5_000).into();
        let lines = lines(&from_value(result).unwrap(), " --data d");
        assert!(lines[0].ends_with("x…") && lines[1].ends_with("standfast result t --data d"));
    }

    #[test]
    fn a_summary_shows_both_ends_of_a_long_stack_trace() {
        let stack: Vec<String> = (1..=100).map(|line| line.to_string()).collect();
        let error = json!({ "message": "m", "stack": stack.join("\n") });
        let result = json!({ "task": "t", "state": "failed", "status": "failed", "error": error });
        let lines = short_trace(&from_value(result).unwrap());
        assert_eq!(lines[11..14], ["  12", "  … 76 more lines: standfast steps t --stack", "  89"]);
    }
}

//! Command errors: a message, suggested fixes and an exit code.

use std::io;

use standfast_protocol::problem::{Problem, ProblemKind};
use standfast_sdk::Error;

use crate::exit::Exit;
use crate::text;

/// Errors to list. A generated plan may repeat one mistake in every step.
const FAULTS_SHOWN_MAX: usize = 100;

/// An error that is printed to standard error.
#[derive(Debug, PartialEq, Eq)]
pub struct CliError {
    /// The exit code.
    pub exit: Exit,
    /// The message; empty for a silent exit.
    pub message: String,
    /// Details and hints, one per line.
    pub lines: Vec<String>,
}

impl CliError {
    /// Creates an error with exit code 1.
    pub fn new(message: impl Into<String>) -> Self {
        Self { exit: Exit::Error, message: message.into(), lines: Vec::new() }
    }

    /// Creates a usage error.
    pub fn usage(message: impl Into<String>) -> Self {
        Self { exit: Exit::Usage, ..Self::new(message) }
    }

    /// Exits without a message.
    pub fn silent(exit: Exit) -> Self {
        Self { exit, ..Self::new("") }
    }

    /// Prefixes the message with its subject.
    pub fn about(self, subject: &str) -> Self {
        Self { message: format!("{subject}: {}", self.message), ..self }
    }

    /// Adds a detail or hint.
    pub fn and(mut self, line: impl Into<String>) -> Self {
        self.lines.push(line.into());
        self
    }

    /// Adds validation errors as `pointer: message` lines.
    pub fn with_faults(self, faults: impl IntoIterator<Item = (String, String)>) -> Self {
        self.with_fault_lines(faults.into_iter().map(|(pointer, message)| {
            let place = if pointer.is_empty() { "/".to_owned() } else { pointer };
            format!("{place}: {message}")
        }))
    }

    /// Adds the first of these lines, and how many more there are.
    pub fn with_fault_lines(mut self, lines: impl IntoIterator<Item = String>) -> Self {
        let mut lines = lines.into_iter();
        self.lines.extend(lines.by_ref().take(FAULTS_SHOWN_MAX));
        match lines.count() {
            0 => self,
            more => self.and(format!("and {more} more; fix these first")),
        }
    }

    /// Returns the lines for stderr, free of control characters.
    pub fn to_lines(&self) -> Vec<String> {
        if self.message.is_empty() && self.lines.is_empty() {
            return Vec::new();
        }
        let head = format!("standfast: {}", text::plain(&self.message));
        let rest = self.lines.iter().map(|line| format!("  {}", text::plain(line)));
        std::iter::once(head).chain(rest).collect()
    }
}

/// Write errors fail the command, except for a closed pipe.
impl From<io::Error> for CliError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::BrokenPipe => Self::silent(Exit::Completed),
            _ => Self::new(format!("failed to write the output: {error}")),
        }
    }
}

impl From<Error> for CliError {
    fn from(error: Error) -> Self {
        match error {
            Error::Problem(problem) => of_problem(*problem),
            other => Self::new(format!("failed to {other}")),
        }
    }
}

fn of_problem(problem: Problem) -> CliError {
    let advice = match problem.detail.strip_prefix("failed to find ") {
        Some(it) if it.starts_with("schedule ") => Some("see: standfast schedule list"),
        Some(it) if it.starts_with("trigger ") => Some("see: standfast trigger list"),
        Some(_) | None => advice(problem.known()),
    };
    let sentence = if problem.detail.is_empty() { problem.title } else { problem.detail };
    let plan = problem.stop_plan.map(|plan| plan.text).unwrap_or_default();
    let faults = problem.errors.into_iter().map(|fault| (fault.pointer, fault.message));
    // Skip a detail that repeats the message.
    let faults = faults.filter(|(pointer, message)| sentence != format!("{pointer}: {message}"));
    let faults: Vec<(String, String)> = faults.collect();
    let failure = CliError::new(sentence).with_faults(faults);
    let failure = plan.into_iter().fold(failure, CliError::and);
    match advice {
        Some(advice) => failure.and(advice),
        None => failure,
    }
}

/// Returns a CLI-specific hint for an API problem.
fn advice(kind: Option<ProblemKind>) -> Option<&'static str> {
    match kind? {
        ProblemKind::Unauthorized => Some("set STANDFAST_TOKEN to a valid token"),
        ProblemKind::NotFound => Some("to list your tasks: standfast list"),
        ProblemKind::Unavailable => Some("to diagnose: standfast doctor"),
        ProblemKind::QueueFull => Some("to see the backlog: standfast queues"),
        ProblemKind::Forbidden | ProblemKind::KeyReused | ProblemKind::TooMany => {
            Some("see: standfast help troubleshooting")
        }
        ProblemKind::InvalidPlan
        | ProblemKind::AlreadyRunning
        | ProblemKind::InvalidJson
        | ProblemKind::InvalidRequest
        | ProblemKind::BadCursor
        | ProblemKind::ProtocolMismatch
        | ProblemKind::MethodNotAllowed
        | ProblemKind::Fenced
        | ProblemKind::NotApplicable
        | ProblemKind::Gone
        | ProblemKind::PlanMoved
        | ProblemKind::LimitReached
        | ProblemKind::TooLarge
        | ProblemKind::UnsupportedMediaType
        | ProblemKind::BadHost
        | ProblemKind::Internal => None,
    }
}

#[cfg(test)]
mod tests {
    use standfast_protocol::problem::Fault;

    use super::*;

    #[test]
    fn plan_errors_are_listed_one_per_line() {
        let fault = |pointer: &str, message: &str| Fault {
            pointer: pointer.into(),
            message: message.into(),
        };
        let problem = Problem::new(ProblemKind::InvalidPlan, "the plan has 2 errors")
            .with_errors(vec![fault("/steps/0/id", "missing"), fault("", "too \u{1b}[2Jlong")]);
        let failure = CliError::from(Error::Problem(Box::new(problem)));
        assert_eq!(failure.exit, Exit::Error);
        assert_eq!(
            failure.to_lines(),
            ["standfast: the plan has 2 errors", "  /steps/0/id: missing", "  /: too ␛[2Jlong"]
        );
    }

    #[test]
    fn long_error_lists_are_truncated() {
        let faults = (0..250).map(|step| (format!("/steps/{step}"), "missing".to_owned()));
        let lines = CliError::new("bad").with_faults(faults).to_lines();
        assert_eq!(lines.len(), 102);
        assert_eq!(lines[100..], ["  /steps/99: missing", "  and 150 more; fix these first"]);
    }

    #[test]
    fn a_missing_token_says_where_to_put_it() {
        let problem = Problem::new(ProblemKind::Unauthorized, "a valid token is needed");
        let lines = CliError::from(Error::Problem(Box::new(problem))).to_lines();
        assert_eq!(lines[1], "  set STANDFAST_TOKEN to a valid token");
    }

    #[test]
    fn a_closed_pipe_is_not_an_error() {
        let failure = CliError::from(io::Error::from(io::ErrorKind::BrokenPipe));
        assert_eq!((failure.exit, failure.to_lines().len()), (Exit::Completed, 0));
    }
}

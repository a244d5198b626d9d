//! Writes to standard output and error, and detects terminal width and colour support.

use std::io::{self, IsTerminal, Write};
use std::time::{SystemTime, UNIX_EPOCH};

use serde::Serialize;
use standfast_domain::time::Time;

use crate::failure::CliError;

/// The width without a terminal or `COLUMNS`: lines are not truncated.
const WIDTH_UNLIMITED: usize = usize::MAX;
/// The minimum width at which tables are still readable.
const WIDTH_MIN: usize = 40;

/// The capabilities of standard output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutputStyle {
    /// Whether output is a terminal, which enables redrawing and relative times.
    pub terminal: bool,
    /// Whether to use colours. They never carry information alone.
    pub colour: bool,
    /// The width in columns; unlimited for a file or pipe.
    pub width: usize,
    /// The current time, for relative times.
    pub now: Time,
}

/// The meaning of a colour.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tone {
    /// Success.
    Good,
    /// Failure.
    Bad,
    /// Needs attention.
    Warning,
    /// Secondary text.
    Dim,
    /// A heading.
    Strong,
}

impl OutputStyle {
    /// Detects the style from standard output and the environment.
    pub fn for_stdout() -> Self {
        let terminal = io::stdout().is_terminal();
        let set = |name: &str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
        let dumb = std::env::var_os("TERM").is_some_and(|term| term == "dumb");
        Self {
            terminal: terminal && !dumb,
            colour: terminal && !dumb && !set("NO_COLOR"),
            width: columns(terminal),
            now: now(),
        }
    }

    /// Colours text, if colours are enabled.
    pub fn paint(&self, tone: Tone, text: &str) -> String {
        if !self.colour {
            return text.to_owned();
        }
        let code = match tone {
            Tone::Good => "32",
            Tone::Bad => "31",
            Tone::Warning => "33",
            Tone::Dim => "2",
            Tone::Strong => "1",
        };
        format!("\u{1b}[{code}m{text}\u{1b}[0m")
    }
}

/// Returns the local time, in milliseconds.
pub fn now() -> Time {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Time(i64::try_from(since.as_millis()).unwrap_or(i64::MAX))
}

fn columns(terminal: bool) -> usize {
    let configured = std::env::var("COLUMNS").ok().and_then(|text| text.parse().ok());
    let seen = || terminal.then(window_columns).flatten();
    configured.or_else(seen).map_or(WIDTH_UNLIMITED, |width: usize| width.max(WIDTH_MIN))
}

fn window_columns() -> Option<usize> {
    let size = rustix::termios::tcgetwinsize(io::stdout()).ok()?;
    (size.ws_col > 0).then(|| usize::from(size.ws_col))
}

/// Writes a line to standard output.
pub fn line(text: &str) -> Result<(), CliError> {
    Ok(writeln!(io::stdout().lock(), "{text}")?)
}

/// Writes lines to standard output.
pub fn lines(texts: impl IntoIterator<Item = String>) -> Result<(), CliError> {
    let mut out = io::BufWriter::new(io::stdout().lock());
    for text in texts {
        writeln!(out, "{text}")?;
    }
    Ok(out.flush()?)
}

/// Writes a value as indented JSON.
pub fn json(value: &impl Serialize) -> Result<(), CliError> {
    line(&to_json(value, true)?)
}

/// Writes a value as JSON on one line.
pub fn json_line(value: &impl Serialize) -> Result<(), CliError> {
    line(&to_json(value, false)?)
}

fn to_json(value: &impl Serialize, indented: bool) -> Result<String, CliError> {
    let text =
        if indented { serde_json::to_string_pretty(value) } else { serde_json::to_string(value) };
    text.map_err(|error| CliError::new(format!("failed to write JSON: {error}")))
}

/// Writes a line to standard error, ignoring write errors.
pub fn note(text: &str) {
    let _ = writeln!(io::stderr().lock(), "{text}");
}

/// Cuts a list to `--limit`, and says if it is empty or incomplete.
pub fn limit<T>(items: &mut Vec<T>, limit: usize, what: &str) {
    if items.is_empty() {
        note(&format!("no {what}"));
    } else if items.len() > limit {
        items.truncate(limit);
        note(&format!("there are more {what}; raise --limit"));
    }
}

#[cfg(test)]
pub mod samples {
    use super::*;

    /// A terminal of a width at 2026-11-29T14:14:11Z, without colours.
    pub fn terminal(width: usize) -> OutputStyle {
        OutputStyle { terminal: true, colour: false, width, now: at("2026-11-29T14:14:11Z") }
    }

    /// A pipe at the same time.
    pub fn pipe() -> OutputStyle {
        OutputStyle { terminal: false, width: WIDTH_UNLIMITED, ..terminal(80) }
    }

    /// Reads a time.
    pub fn at(text: &str) -> Time {
        Time::parse_rfc3339(text).unwrap()
    }

    #[test]
    fn without_colours_nothing_is_added() {
        assert_eq!(terminal(80).paint(Tone::Bad, "failed"), "failed");
        let look = OutputStyle { colour: true, ..terminal(80) };
        assert_eq!(look.paint(Tone::Bad, "failed"), "\u{1b}[31mfailed\u{1b}[0m");
    }
}

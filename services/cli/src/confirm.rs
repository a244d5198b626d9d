//! Interactive yes/no confirmation.

use std::io::{self, BufRead, IsTerminal, Write};

use crate::failure::CliError;

/// Asks a yes/no question. Without a terminal, fails with the hint `instead`.
pub fn ask(question: &str, instead: impl Into<String>) -> Result<bool, CliError> {
    if !io::stdin().is_terminal() {
        return Err(CliError::usage("confirmation required, but standard input is not a terminal")
            .and(instead));
    }
    let mut out = io::stderr().lock();
    write!(out, "{question} [y/N] ")?;
    out.flush()?;
    let mut said = String::new();
    io::stdin().lock().read_line(&mut said)?;
    Ok(matches!(said.trim().to_lowercase().as_str(), "y" | "yes"))
}
